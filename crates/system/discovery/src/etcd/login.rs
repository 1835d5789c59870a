//! The user with which a node logs in to etcd.
//!
//! Each connection reads the password again, so a changed file needs no restart.
//!
//! Invariant: no error contains the password.

use std::path::PathBuf;

use slipring_security::read_small_text;

use super::messages::AuthenticateRequest;
use crate::location::{InvalidLocation, Location};

/// The largest file with a password.
const FILE_BYTES_MAX: usize = 4096;

/// A user, and the place of its password.
pub(super) struct Login {
    user: String,
    place: Place,
}

enum Place {
    File(PathBuf),
    Variable(String),
}

impl Login {
    /// Reads the options `user`, `password-file` and `password-env`, and checks that there is a password.
    pub(super) fn of(location: &Location) -> Result<Option<Self>, InvalidLocation> {
        let places = (location.option("password-file"), location.option("password-env"));
        let (user, place) = match (location.option("user"), places) {
            (None, (None, None)) => return Ok(None),
            (Some(user), (Some(path), None)) => (user, Place::File(path.into())),
            (Some(user), (None, Some(name))) => (user, Place::Variable(name.to_owned())),
            _ => {
                return Err(
                    location.invalid("a login needs user=, and either password-file= or password-env=")
                );
            }
        };
        let login = Self { user: user.to_owned(), place };
        login.request().map_err(|reason| location.invalid(reason))?;
        Ok(Some(login))
    }

    /// The request for a token, or the reason why there is no password.
    pub(super) fn request(&self) -> Result<AuthenticateRequest, String> {
        let (place, text) = match &self.place {
            Place::File(path) => (
                format!("the file {}", path.display()),
                read_small_text(path, FILE_BYTES_MAX).map_err(|error| error.to_string()),
            ),
            // The error of a variable would show its value.
            Place::Variable(name) => (
                format!("the variable {name}"),
                std::env::var(name).map_err(|_| "it is not set, or is not text".to_owned()),
            ),
        };
        let text = text.map_err(|reason| format!("cannot read the password from {place}: {reason}"))?;
        match slipring_input::text::first_line(&text) {
            None => Err(format!("{place} has no password")),
            Some(password) => {
                Ok(AuthenticateRequest { name: self.user.clone(), password: password.to_owned() })
            }
        }
    }
}
