//! Stored passwords: hashes of Argon2id, or of SHA-256 as Redis has them.
//!
//! Redis removes a password by its SHA-256 hash, which would be cheap to attack if it was stored. So the second half of a salt is
//! the Argon2id hash of that SHA-256 hash, with the first half as its salt.

use std::fmt;
use std::sync::LazyLock;

use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Argon2, Params};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};

/// The most KiB of memory and the most passes that a hash may ask for.
const MEMORY_MAX: u32 = 64 * 1024;
const PASSES_MAX: u32 = 8;
const SHA256_DIGITS: usize = 64;
/// The bytes of each half of a salt.
const HALF_BYTES: usize = 16;

/// The hash of a password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Password {
    /// The hexadecimal digits of the SHA-256 hash. Tests of many guesses are cheap.
    Sha256(String),
    /// The hash in the PHC string format. Each test takes much memory and time.
    Argon2(String),
}

/// A hash that no password is compared with for its result, only for the time that this takes.
static DECOY: LazyLock<Option<Password>> = LazyLock::new(|| Password::hash("").ok());

/// Random hexadecimal digits, two for each of the `BYTES`.
pub(crate) fn random<const BYTES: usize>() -> Result<String, &'static str> {
    let mut bytes = [0; BYTES];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| "The system returned no random bytes")?;
    Ok(hex::encode(bytes))
}

pub(crate) fn sha256(text: &[u8]) -> String {
    hex::encode(digest(&SHA256, text))
}

/// Whether two texts are equal. The time does not depend on the place of the first difference.
pub(crate) fn is_equal(one: &str, other: &str) -> bool {
    verify_slices_are_equal(one.as_bytes(), other.as_bytes()).is_ok()
}

impl Password {
    /// Hashes a password. Takes long.
    pub(crate) fn hash(password: &str) -> Result<Self, &'static str> {
        let hash = || {
            let mut first = [0; HALF_BYTES];
            aws_lc_rs::rand::fill(&mut first).ok()?;
            let salt = [first, second_half(&sha256(password.as_bytes()), &first)?].concat();
            Argon2::default().hash_password_with_salt(password.as_bytes(), &salt).ok()
        };
        hash().map(|hash| Self::Argon2(hash.to_string())).ok_or("The password cannot be hashed")
    }

    /// Reads a hash.
    pub(crate) fn read(text: &str) -> Result<Self, &'static str> {
        if text.starts_with('$') {
            let parsed = PasswordHash::new(text).ok().filter(|hash| hash.algorithm.to_string() == "argon2id");
            let params = parsed.as_ref().and_then(|hash| Params::try_from(hash).ok());
            let is_fit =
                params.is_some_and(|params| params.m_cost() <= MEMORY_MAX && params.t_cost() <= PASSES_MAX);
            return if is_fit {
                Ok(Self::Argon2(text.to_owned()))
            } else {
                Err("This is no hash of Argon2id")
            };
        }
        let is_hash = text.len() == SHA256_DIGITS
            && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        match is_hash {
            true => Ok(Self::Sha256(text.to_owned())),
            false => {
                Err("The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
                          characters")
            }
        }
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Sha256(text) | Self::Argon2(text) => text,
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        matches!(self, Self::Argon2(_))
    }

    /// Whether this is the hash of a password.
    pub(crate) fn is_of(&self, password: &[u8]) -> bool {
        match self {
            Self::Sha256(hash) => is_equal(&sha256(password), hash),
            Self::Argon2(hash) => PasswordHash::new(hash)
                .is_ok_and(|hash| Argon2::default().verify_password(password, &hash).is_ok()),
        }
    }

    /// Whether this is the hash of a password, with or without a byte order mark before it.
    ///
    /// Release 0.1.1 took the mark of a file as part of the password, and later releases drop it. The hash and the
    /// client may each come from either release.
    pub(crate) fn accepts(&self, password: &[u8]) -> bool {
        const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
        if self.is_of(password) {
            return true;
        }
        match password.strip_prefix(BYTE_ORDER_MARK) {
            Some(unmarked) => self.is_of(unmarked),
            None => self.is_of(&[BYTE_ORDER_MARK, password].concat()),
        }
    }

    /// Whether this is the given hash, or belongs to the password with that SHA-256 hash. May take long.
    pub(crate) fn is_named_by(&self, hash: &str) -> bool {
        let by_salt = || {
            let salt = PasswordHash::new(self.text()).ok()?.salt?;
            let (first, second) = salt.split_at_checked(HALF_BYTES)?;
            Some(second_half(hash, first)? == second)
        };
        self.text() == hash || hash.len() == SHA256_DIGITS && by_salt() == Some(true)
    }

    /// Takes as long as a test, so that the time does not tell whether a user exists.
    pub(crate) fn pretend(password: &[u8]) {
        if let Some(hash) = &*DECOY {
            hash.accepts(password);
        }
    }
}

fn second_half(sha256: &str, first: &[u8]) -> Option<[u8; HALF_BYTES]> {
    let mut second = [0; HALF_BYTES];
    Argon2::default().hash_password_into(sha256.as_bytes(), first, &mut second).ok().map(|()| second)
}

impl fmt::Debug for Password {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("(hash)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_known_by_either_hash() {
        let own = Password::hash("secret").expect("hashed");
        let redis = Password::read("2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b")
            .expect("a hash");
        for password in [&own, &redis] {
            assert!(password.is_of(b"secret") && !password.is_of(b"Secret"));
            assert_eq!(Password::read(password.text()).as_ref(), Ok(password));
        }
        assert_ne!(own, Password::hash("secret").expect("hashed"), "each hash has its own salt");
    }

    #[test]
    fn hash_that_would_cost_too_much_is_refused() {
        let hash = "$argon2id$v=19$m=19456,t=2,p=1$E1TDDApI5jJxkCOzFmEF4Q$PE7sio5CPljvRUvjwlm5Jp5g6fcsvRnYGRKYv/zBaAo";
        assert!(Password::read(hash).is_ok());
        for wrong in [
            hash.replace("m=19456", "m=4000000"),
            hash.replace("t=2", "t=99"),
            hash.replace("2id", "2i"),
            "12".into(),
            "$".into(),
        ] {
            assert!(Password::read(&wrong).is_err(), "{wrong}");
        }
    }
}
