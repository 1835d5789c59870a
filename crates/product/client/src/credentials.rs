//! The user for which the client commands act.

use std::io::{self, BufRead, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use slipring_accounts::DEFAULT_USER;
use slipring_input::text;
use slipring_local::secrets::SECRET_BYTES_MAX;

use crate::grammar::FILE;
use crate::output::note;

/// Enough for a secret that is too long, in any encoding. So no secret is cut short.
const INPUT_BYTES_MAX: u64 = 8 * SECRET_BYTES_MAX as u64;

/// Options for the login of all client commands.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Options {
    /// The user for client commands. The password comes from --password-file, from SLIPRING_PASSWORD, or from a prompt.
    #[arg(long, global = true, env = "SLIPRING_USER", value_name = "NAME")]
    user: Option<String>,
    /// A file with the password of --user, or else of the user default.
    #[arg(long, global = true, env = "SLIPRING_PASSWORD_FILE", value_name = "FILE", value_parser = FILE)]
    password_file: Option<PathBuf>,
    /// A file with a token of a user (`slipring user token`). Used if there is no --user.
    #[arg(long, global = true, env = "SLIPRING_USER_TOKEN_FILE", value_name = "FILE", value_parser = FILE)]
    user_token_file: Option<PathBuf>,
}

/// A login.
enum Credentials {
    Password { name: String, password: String },
    Token(String),
}

/// The login of this process, from its command line.
static OWN: OnceLock<Credentials> = OnceLock::new();

impl Options {
    /// Uses these options for all later requests of the process.
    pub fn apply(&self) -> anyhow::Result<()> {
        let credentials = match (&self.user, &self.user_token_file) {
            (Some(name), _) => Credentials::Password { name: name.clone(), password: self.password(name)? },
            (None, Some(path)) => Credentials::Token(read_secret(path)?.trim().to_owned()),
            (None, None) if self.password_file.is_some() => Credentials::Password {
                name: DEFAULT_USER.to_owned(),
                password: self.password(DEFAULT_USER)?,
            },
            (None, None) => return Ok(()),
        };
        // Only the first call has an effect, and there is no other.
        let _ = OWN.set(credentials);
        Ok(())
    }

    fn password(&self, name: &str) -> anyhow::Result<String> {
        if let Some(path) = &self.password_file {
            return read_secret(path);
        }
        match std::env::var("SLIPRING_PASSWORD") {
            Ok(password) => Ok(password),
            Err(_) if io::stdin().is_terminal() => prompt(&format!("Password of {name}: ")),
            Err(_) => bail!("the password of {name} is missing; use --password-file or SLIPRING_PASSWORD"),
        }
    }
}

/// Whether the command line has a login.
pub fn has_login() -> bool {
    OWN.get().is_some()
}

/// The value of the header `Authorization`, if the process has a login.
pub fn authorization() -> Option<String> {
    Some(match OWN.get()? {
        Credentials::Password { name, password } => {
            let pair = base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}"));
            format!("Basic {pair}")
        }
        Credentials::Token(token) => format!("Bearer {token}"),
    })
}

/// The command that logs a Redis connection in, if the process has a login.
pub fn auth_command() -> Option<[String; 3]> {
    let (name, password) = match OWN.get()? {
        Credentials::Password { name, password } => (name.as_str(), password),
        Credentials::Token(token) => ("default", token),
    };
    Some(["AUTH".to_owned(), name.to_owned(), password.clone()])
}

/// Reads the first line of a file that is not blank.
pub fn read_secret(path: &Path) -> anyhow::Result<String> {
    slipring_local::secrets::read_secret(path, &|text| note!("slipring: {text}"))
}

fn first_line(text: &str) -> Option<String> {
    text::first_line(text).map(str::to_owned)
}

/// The password for a new login: from a file, from a prompt, or from the first line of the input.
pub fn new_password(name: &str, path: Option<&Path>) -> anyhow::Result<String> {
    if let Some(path) = path {
        return read_secret(path);
    }
    if !io::stdin().is_terminal() {
        return password_in(io::stdin().lock()).context("cannot read the new password from the input");
    }
    let password = prompt(&format!("New password of {name}: "))?;
    if password != prompt("Repeat it: ")? {
        bail!("the two passwords differ; nothing was changed");
    }
    first_line(&password).context("the password is empty; nothing was changed")
}

/// The first line that is not blank. The writer may keep its pipe open, so this reads no further.
fn password_in(input: impl BufRead) -> anyhow::Result<String> {
    let mut read = String::new();
    for line in text::lines(input.take(INPUT_BYTES_MAX))? {
        let line = text::read(&line?).map_err(|problem| anyhow!("it {problem}"))?;
        read.extend([&line, "\n"]);
        ensure!(read.len() <= SECRET_BYTES_MAX, "it has more than {SECRET_BYTES_MAX} bytes");
        if !line.trim().is_empty() {
            break;
        }
    }
    let password = first_line(&read).context("it is empty; its first line must be the new password")?;
    slipring_local::secrets::check_characters(&password)?;
    Ok(password)
}

/// Reads a line from the terminal without showing it.
fn prompt(text: &str) -> anyhow::Result<String> {
    let input = io::stdin();
    let before = tcgetattr(&input)?;
    let mut silent = before.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    note!("{text}");
    tcsetattr(&input, OptionalActions::Flush, &silent)?;
    let mut line = String::new();
    let read = input.lock().read_line(&mut line);
    tcsetattr(&input, OptionalActions::Flush, &before)?;
    read?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
