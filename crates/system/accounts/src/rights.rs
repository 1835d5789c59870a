//! The needs of a request, which the rules of a user meet or not.

use slipring_model::BucketId;

/// The use of a key by a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyUse {
    /// The response depends on the value.
    pub reads: bool,
    /// The value changes.
    pub writes: bool,
}

impl KeyUse {
    /// Reads and writes.
    pub const BOTH: Self = Self { reads: true, writes: true };
    /// Reads only.
    pub const READS: Self = Self { reads: true, writes: false };
    /// Writes only.
    pub const WRITES: Self = Self { reads: false, writes: true };

    pub(crate) fn covers(self, other: Self) -> bool {
        (self.reads || !other.reads) && (self.writes || !other.writes)
    }
}

/// A command as rules name it.
#[derive(Clone, Copy, Debug)]
pub struct Command<'d> {
    /// The name in lower case. A subcommand is `config|get`.
    pub name: &'d str,
    /// Its categories, without `@`.
    pub categories: &'d [&'d str],
    /// Its first argument, if there is one.
    pub first: Option<&'d [u8]>,
}

impl Command<'_> {
    /// Whether the word of a rule, such as `get`, `config|get` or `@read`, means this command.
    pub(crate) fn is_meant(&self, word: &str) -> bool {
        if let Some(category) = word.strip_prefix('@') {
            return self.categories.contains(&category);
        }
        let is_family =
            |family: &str| self.name.strip_prefix(family).is_some_and(|rest| rest.starts_with('|'));
        let is_first = |(name, first): (&str, &str)| {
            self.name == name && self.first.is_some_and(|own| own.eq_ignore_ascii_case(first.as_bytes()))
        };
        self.name == word || is_family(word) || word.split_once('|').is_some_and(is_first)
    }
}

/// The needs of one request.
#[derive(Clone, Copy, Debug)]
pub struct Demand<'d> {
    /// The command.
    pub command: Command<'d>,
    /// The bucket, if the request uses one.
    pub bucket: Option<BucketId>,
    /// The keys that it names.
    pub keys: &'d [(&'d [u8], KeyUse)],
    /// The channels that it names. `true` marks a pattern for channels.
    pub channels: &'d [(&'d [u8], bool)],
}

/// The need that the rules of a user do not meet. Later ones are closer to success.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command.
    Command,
    /// The bucket.
    Bucket,
    /// A key.
    Key(Vec<u8>),
    /// A channel.
    Channel(Vec<u8>),
}

/// A kind of request on the HTTP port and from programs. A user has the right if the rules allow the Redis commands
/// with the same effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Read a value: `GET`.
    Read,
    /// Write or delete a value: `SET` and `DEL`.
    Write,
    /// List keys: `SCAN`.
    List,
    /// Delete all keys of a bucket: `FLUSHDB`.
    Clear,
    /// Publish a message: `PUBLISH`.
    Publish,
    /// Receive messages: `SUBSCRIBE`.
    Subscribe,
    /// See the state of the cluster: `INFO`.
    Observe,
    /// Change the cluster and its buckets: `CONFIG SET`.
    Manage,
    /// See and change users: `ACL SETUSER`.
    Govern,
}

/// The name and the categories of a command.
pub(crate) type Known = (&'static str, &'static [&'static str]);

impl Right {
    pub(crate) fn commands(self) -> &'static [Known] {
        match self {
            Self::Read => &[("get", &["read", "string", "fast"])],
            Self::Write => &[("set", &["write", "string", "slow"]), ("del", &["keyspace", "write", "slow"])],
            Self::List => &[("scan", &["keyspace", "read", "slow"])],
            Self::Clear => &[("flushdb", &["keyspace", "write", "slow", "dangerous"])],
            Self::Publish => &[("publish", &["pubsub", "fast"])],
            Self::Subscribe => &[("subscribe", &["pubsub", "slow"])],
            Self::Observe => &[("info", &["slow", "dangerous"])],
            Self::Manage => &[("config|set", &["admin", "slow", "dangerous"])],
            Self::Govern => &[("acl|setuser", &["admin", "slow", "dangerous"])],
        }
    }

    /// The right in an error message.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Read => "read this key",
            Self::Write => "write this key",
            Self::List => "list the keys of this bucket",
            Self::Clear => "delete all keys of this bucket",
            Self::Publish => "publish to this channel",
            Self::Subscribe => "subscribe to these channels",
            Self::Observe => "see the state of the cluster",
            Self::Manage => "change the cluster or its buckets",
            Self::Govern => "see or change users",
        }
    }
}
