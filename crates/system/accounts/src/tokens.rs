//! Tokens: secrets for programs that act for a user, with fewer permissions.
//!
//! A token is `sl1_ID_SECRET`. The rules of its user contain the id and the SHA-256 hash of the whole token. The secret
//! has 256 random bits, so a fast hash is enough.
//!
//! An access key of the S3 port is stored as a token, so every release can read its user. In place of the hash it has a
//! **seed**: a mark and random bytes. Nothing stores its secret: a node derives it from the seed and a key of the cluster.

use std::fmt;

use slipring_model::BucketId;

use crate::passwords::{is_equal, random, sha256};
use crate::rights::{Demand, Denied};

const VERSION: &str = "sl1";
const ID_BYTES: usize = 6;
const SECRET_BYTES: usize = 32;
/// The begin of the id of an access key. The id of its token follows, in capitals.
const ACCESS_KEY: &str = "SLAK";
/// The random bytes of a seed. With them, a stolen key of the cluster reveals no access key that is created later.
const SALT_BYTES: usize = 16;

/// A stored token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The public part, which names the token in commands.
    pub id: String,
    digest: String,
    /// The limits on the permissions of its user.
    pub limits: Limits,
}

/// Limits on the permissions of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The end of the token, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The only bucket.
    pub bucket: Option<String>,
    /// The begin of all keys.
    pub prefix: String,
    /// Whether nothing may change.
    pub is_read_only: bool,
    /// Whether the only allowed change is a blob under a name that has none.
    pub is_add_only: bool,
    /// The number of the bucket, if it exists.
    pub(crate) bucket_id: Option<BucketId>,
}

/// Whether a text has the form of a token. Clients can send one in place of a password.
#[must_use]
pub fn is_token(text: &str) -> bool {
    Token::id_in(text).is_some()
}

impl Token {
    /// Creates a token. Returns it with its secret text, which nothing stores.
    ///
    /// # Errors
    /// The limits cannot be written as a rule, or the system returns no random bytes.
    pub(crate) fn create(limits: Limits) -> Result<(Self, String), &'static str> {
        limits.check_form()?;
        let id = random::<ID_BYTES>()?;
        let text = format!("{VERSION}_{id}_{}", random::<SECRET_BYTES>()?);
        Ok((Self { id, digest: sha256(text.as_bytes()), limits }, text))
    }

    /// Creates an access key. Returns it with its id and its seed.
    pub(crate) fn create_access_key(limits: Limits) -> Result<(Self, (String, String)), &'static str> {
        limits.check_form()?;
        let id = random::<ID_BYTES>()?;
        let key_id = key_id_of(&id);
        let seed = format!("{}{}", mark_of(&key_id), random::<SALT_BYTES>()?);
        Ok((Self { id, digest: seed.clone(), limits }, (key_id, seed)))
    }

    /// The id by which S3 clients name this token, if it is an access key.
    #[must_use]
    pub fn access_key_id(&self) -> Option<String> {
        Some(key_id_of(&self.id)).filter(|key_id| self.digest.starts_with(&mark_of(key_id)))
    }

    /// Whether this is the access key with an id.
    #[must_use]
    pub fn is_access_key(&self, key_id: &str) -> bool {
        // The first test saves a hash for each other token.
        key_id.strip_prefix(ACCESS_KEY).is_some_and(|id| id.eq_ignore_ascii_case(&self.id))
            && self.access_key_id().as_deref() == Some(key_id)
    }

    /// The seed of an access key.
    pub(crate) fn seed(&self) -> &str {
        &self.digest
    }

    /// The id in the text of a token.
    pub(crate) fn id_in(text: &str) -> Option<&str> {
        let (version, rest) = text.split_once('_')?;
        let (id, _) = rest.split_once('_')?;
        (version == VERSION).then_some(id)
    }

    pub(crate) fn is_of(&self, text: &str) -> bool {
        is_equal(&sha256(text.as_bytes()), &self.digest)
    }

    /// Reads the text of a rule after `token=`.
    pub(crate) fn read(text: &str) -> Option<Self> {
        if text.contains(char::is_whitespace) {
            return None;
        }
        let (text, prefix) = text.split_once(",prefix=").unwrap_or((text, ""));
        let mut parts = text.split(',');
        let (id, digest) = (parts.next()?.to_owned(), parts.next()?.to_owned());
        let mut limits = Limits { prefix: prefix.to_owned(), ..Limits::default() };
        for part in parts {
            match part.split_once('=') {
                Some(("until", at_ms)) => limits.expires_at_ms = Some(at_ms.parse().ok()?),
                Some(("bucket", name)) => limits.bucket = Some(name.to_owned()),
                None if part == "read-only" => limits.is_read_only = true,
                None if part == "add-only" => limits.is_add_only = true,
                _ => return None,
            }
        }
        let is_hex =
            |text: &str, digits| text.len() == digits && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        (is_hex(&id, 2 * ID_BYTES) && is_hex(&digest, 64)).then_some(Self { id, digest, limits })
    }
}

fn key_id_of(id: &str) -> String {
    format!("{ACCESS_KEY}{}", id.to_ascii_uppercase())
}

/// The begin of a seed, which tells it from the hash of a token.
fn mark_of(key_id: &str) -> String {
    format!("{:.32}", sha256(key_id.as_bytes()))
}

impl fmt::Display for Token {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Limits { expires_at_ms, bucket, prefix, is_read_only, is_add_only, .. } = &self.limits;
        write!(to, "token={},{}", self.id, self.digest)?;
        if let Some(at_ms) = expires_at_ms {
            write!(to, ",until={at_ms}")?;
        }
        if let Some(bucket) = bucket {
            write!(to, ",bucket={bucket}")?;
        }
        if *is_read_only {
            to.write_str(",read-only")?;
        }
        if *is_add_only {
            to.write_str(",add-only")?;
        }
        if prefix.is_empty() { Ok(()) } else { write!(to, ",prefix={prefix}") }
    }
}

impl Limits {
    /// Limits of a new token.
    #[must_use]
    pub fn new(
        expires_at_ms: Option<u64>,
        bucket: Option<String>,
        prefix: String,
        is_read_only: bool,
    ) -> Self {
        Self { expires_at_ms, bucket, prefix, is_read_only, is_add_only: false, bucket_id: None }
    }

    fn check_form(&self) -> Result<(), &'static str> {
        if self.is_read_only && self.is_add_only {
            return Err("A token is either read-only or add-only");
        }
        let has_space = self.prefix.contains(|letter: char| letter.is_whitespace() || letter.is_control());
        if has_space { Err("The prefix must not contain spaces") } else { Ok(()) }
    }

    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|end| end <= now_ms)
    }

    /// Whether these limits allow the same requests as others, for as long as both last.
    pub(crate) fn allows_same(&self, other: &Self) -> bool {
        *self == Self { expires_at_ms: self.expires_at_ms, ..other.clone() }
    }

    /// Whether the token allows less than its user may do.
    pub(crate) fn restricts(&self) -> bool {
        !self.allows_same(&Self::default())
    }

    pub(crate) fn check(&self, demand: &Demand<'_>) -> Result<(), Denied> {
        // All clients of all buckets share the script cache, and no category of Redis marks this command as a change.
        if demand.command.name == "script|flush" && self.restricts() {
            return Err(Denied::Command);
        }
        let is_in = |category: &str| demand.command.categories.contains(&category);
        let publishes = matches!(demand.command.name, "publish" | "spublish");
        let changes = is_in("write") || is_in("admin") || demand.keys.iter().any(|(_, used)| used.writes);
        // An add-only token fails every ordinary check of a write. Only code that calls `check_add` lets it add.
        if (self.is_read_only || self.is_add_only) && (changes || publishes) {
            return Err(Denied::Command);
        }
        if self.bucket.is_none() && self.prefix.is_empty() {
            return Ok(());
        }
        // A token for some keys is for these alone.
        // Functions run for all clients of their bucket.
        let changes_functions = is_in("scripting") && is_in("write") && !self.prefix.is_empty();
        if is_in("admin") || is_in("dangerous") || changes_functions || !demand.channels.is_empty() {
            return Err(Denied::Command);
        }
        if self.bucket.is_some() && demand.bucket.is_some() && demand.bucket != self.bucket_id {
            return Err(Denied::Bucket);
        }
        let outside = demand.keys.iter().find(|(key, _)| !key.starts_with(self.prefix.as_bytes()));
        outside.map_or(Ok(()), |(key, _)| Err(Denied::Key(key.to_vec())))
    }

    pub(crate) fn sees(&self, bucket: BucketId, key: &[u8]) -> bool {
        (self.bucket.is_none() || self.bucket_id == Some(bucket)) && key.starts_with(self.prefix.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rights::{Command, KeyUse};

    #[test]
    fn token_is_stored_without_its_secret() {
        let limits = Limits {
            expires_at_ms: Some(9),
            prefix: "a,b".to_owned(),
            is_read_only: true,
            ..Limits::default()
        };
        let (token, text) = Token::create(limits).expect("created");
        assert!(token.is_of(&text) && !token.is_of("sl1_x_y") && Token::id_in(&text) == Some(&token.id));
        let rule = token.to_string();
        assert_eq!(rule.strip_prefix("token=").and_then(Token::read), Some(token));
        assert!(!rule.contains(text.rsplit('_').next().expect("a secret")));
        let spaced = Limits { prefix: "a b".to_owned(), ..Limits::default() };
        assert!(Token::create(spaced).is_err());
    }

    #[test]
    fn read_only_token_does_not_publish() {
        let limits = Limits { is_read_only: true, ..Limits::default() };
        let check = |name| {
            let command = Command { name, categories: &["pubsub"], first: None };
            limits.check(&Demand { command, bucket: None, keys: &[], channels: &[(b"c", false)] })
        };
        assert_eq!((check("subscribe"), check("publish")), (Ok(()), Err(Denied::Command)));
    }

    #[test]
    fn only_an_unrestricted_token_flushes_scripts() {
        let check = |limits: Limits| {
            let command = Command { name: "script|flush", categories: &["scripting", "slow"], first: None };
            limits.check(&Demand { command, bucket: None, keys: &[], channels: &[] })
        };
        for limits in [
            Limits { is_read_only: true, ..Limits::default() },
            Limits { is_add_only: true, ..Limits::default() },
            Limits { prefix: "app:".to_owned(), ..Limits::default() },
            Limits { bucket: Some("orders".to_owned()), ..Limits::default() },
        ] {
            assert_eq!(check(limits.clone()), Err(Denied::Command), "{limits:?}");
        }
        assert_eq!(check(Limits { expires_at_ms: Some(9), ..Limits::default() }), Ok(()));
    }

    #[test]
    fn limits_reduce_the_permissions() {
        let limits = Limits {
            bucket: Some("b".to_owned()),
            bucket_id: Some(BucketId(3)),
            prefix: "app:".to_owned(),
            is_read_only: true,
            ..Limits::default()
        };
        let check = |categories: &[&str], bucket, key: &[u8], used| {
            let command = Command { name: "x", categories, first: None };
            limits.check(&Demand {
                command,
                bucket: Some(BucketId(bucket)),
                keys: &[(key, used)],
                channels: &[],
            })
        };
        assert_eq!(check(&["read"], 3, b"app:1", KeyUse::READS), Ok(()));
        assert_eq!(check(&["read"], 2, b"app:1", KeyUse::READS), Err(Denied::Bucket));
        assert_eq!(check(&["read"], 3, b"other", KeyUse::READS), Err(Denied::Key(b"other".to_vec())));
        assert_eq!(check(&["write"], 3, b"app:1", KeyUse::WRITES), Err(Denied::Command));
        assert_eq!(check(&["read", "dangerous"], 3, b"app:1", KeyUse::READS), Err(Denied::Command));
        assert!(limits.sees(BucketId(3), b"app:1") && !limits.sees(BucketId(3), b"x"));
    }
}
