//! Whether a bucket can store a key, or run a command.

use bytes::Bytes;
use slipring_formats::rdb::{Attribute, Piece, Skip, Value};
use slipring_model::Slot;
use slipring_model::limits::{COMMAND_ARGUMENTS_MAX, KEY_BYTES_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};

use crate::command::name_of;
use crate::native::{Content, Native};
use crate::writes::keys;

/// The commands that all buckets run, those that need collections, and those that need a strong bucket.
const FOR_STRINGS: &str = "append bitfield bitop copy decr decrby del expire getdel getset incr incrby incrbyfloat \
    persist pexpire pexpireat psetex rename renamenx restore set setbit setex setnx setrange flushdb";
const FOR_COLLECTIONS: &str = "eval geoadd georadius georadiusbymember geosearchstore hdel hincrby hincrbyfloat hmset \
    hpersist hpexpireat hset hsetnx pfadd pfcount pfmerge sadd sdiffstore sinterstore smove srem sunionstore zadd \
    zdiffstore zincrby zinterstore zpopmax zpopmin zrangestore zrem zremrangebylex zremrangebyrank zremrangebyscore \
    zunionstore";
const FOR_STRONG: &str = "function linsert lmove lpop lpush lpushx lrem lset ltrim rpop rpoplpush rpush rpushx sort \
    xack xadd xclaim xdel xgroup xsetid xtrim";

/// The facts about a bucket that decide which data fits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// The name.
    pub name: String,
    /// The number for SELECT.
    pub number: u32,
    /// The id in the layout.
    pub id: u32,
    /// The number of shards, if the bucket is strong.
    pub shards: Option<u8>,
    /// Whether it keeps concurrent values, which rules out collections.
    pub has_siblings: bool,
    /// The TTL of keys that are written without one.
    pub ttl_ms: Option<u64>,
}

/// The reason why a key or a command cannot be imported or exported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Misfit {
    /// The database with this number has no bucket.
    #[error("database {0} has no bucket; add --bucket {0}=NAME, or choose databases with --databases")]
    NoBucket(u32),
    /// This type or command needs a strong bucket.
    #[error("{0} needs a strong bucket; run `slipring bucket convert NAME --preset strong`")]
    NeedsStrong(String),
    /// The bucket has no collections.
    #[error("a bucket with on_conflict=siblings has only strings")]
    Siblings,
    /// The key is too long.
    #[error("the key has more than {} KiB", KEY_BYTES_MAX >> 10)]
    KeyTooLong,
    /// A string, an element or a command is too large.
    #[error("a string or an element has more than {} MiB, or a command is too large", VALUE_BYTES_MAX >> 20)]
    TooLarge,
    /// Slipring lacks this type.
    #[error("Slipring does not have the type {0}")]
    Type(String),
    /// Slipring lets only keys and the fields of hashes expire.
    #[error(
        "the members of a set cannot expire in Slipring; run SPERSIST on them, or store them as fields of a hash"
    )]
    ExpiringMembers,
    /// The key is imported, but BLESS protects it only in the source.
    #[error(
        "a key arrives without the protection of BLESS; give its bucket a policy that does not evict it, and add --skip-unfit"
    )]
    NoEviction,
    /// The key is imported without the metadata of a module.
    #[error(
        "a key arrives without the metadata that a module has attached to it; add --skip-unfit to accept that"
    )]
    ModuleMetadata,
    /// Slipring lacks this command, or one of its options.
    #[error("Slipring cannot replay this form of {0}; import an RDB file or the running server")]
    Command(String),
    /// The keys of this command are in several slots of a quorum bucket.
    #[error(
        "{0} has keys of several hash tags; get a strong bucket from `slipring bucket convert`, or import an RDB file"
    )]
    Apart(String),
    /// The bucket stores only the latest sibling.
    #[error("the older siblings of a key need a bucket with on_conflict=siblings")]
    NeedsSiblings,
    /// The formats and the protocol of Redis have no form for this data.
    #[error("{0} travel only in JSON lines; export their bucket in that format")]
    NeedsJson(&'static str),
    /// A custom service has stored cells under the key, or a string has replaced only the header of a queue.
    #[error(
        "the cells of a custom service or of an overwritten queue travel only in backups; use `slipring backup`"
    )]
    NeedsBackup,
    /// The user may not read the key.
    #[error("the user may not read some keys; use another --user")]
    Forbidden,
    /// Clients wrote to a strong bucket while it was read key by key.
    #[error(
        "strong buckets that may have only a part of a transaction, because a snapshot needs a user who may read all keys; use \
         such a user, or stop the writers"
    )]
    NoMoment,
    /// The target of an export lacks `HPEXPIREAT`.
    #[error("hashes with fields that expire need a target with Redis 7.4, Valkey 9 or later")]
    ExpiringFields,
    /// The target of an export keeps its cursor under this name.
    #[error("the export keeps its cursor under this name; rename the key")]
    ReservedName,
    /// The node cannot list the keys that only other replicas store.
    #[error(
        "buckets that may have more keys, because only one replica was scanned for the user's keys; use a user who may \
         read all keys, or `slipring export` as an administrator"
    )]
    OneReplica,
}

impl From<Skip> for Misfit {
    fn from(skip: Skip) -> Self {
        match skip {
            Skip::Type(name) if name == "queue" => Self::NeedsJson("queues"),
            Skip::Type(name) => Self::Type(name),
            Skip::TooLong(_) => Self::TooLarge,
            Skip::ExpiringMembers => Self::ExpiringMembers,
        }
    }
}

impl From<Attribute> for Misfit {
    fn from(attribute: Attribute) -> Self {
        match attribute {
            Attribute::NoEviction => Self::NoEviction,
            Attribute::ModuleMetadata => Self::ModuleMetadata,
        }
    }
}

impl Bucket {
    /// Checks a key, or a piece of one.
    pub fn check_piece(&self, piece: &Piece) -> Result<(), Misfit> {
        let fits = |text: &Bytes| text.len() <= VALUE_BYTES_MAX;
        let is_small = match &piece.value {
            _ if piece.key.len() > KEY_BYTES_MAX => return Err(Misfit::KeyTooLong),
            Value::String(text) => fits(text),
            Value::List(_) | Value::Stream(_) if self.shards.is_none() => {
                return Err(Misfit::NeedsStrong(format!("a {}", piece.value.type_name())));
            }
            _ if self.has_siblings => return Err(Misfit::Siblings),
            Value::List(elements) | Value::Set(elements) => elements.iter().all(fits),
            Value::SortedSet(members) => members.iter().all(|(member, _)| fits(member)),
            Value::Hash(fields) => fields.iter().all(|field| fits(&field.name) && fits(&field.value)),
            Value::Stream(stream) => stream.entries.iter().all(|(_, words)| {
                words.len() + 3 <= COMMAND_ARGUMENTS_MAX
                    && words.iter().map(Bytes::len).sum::<usize>() <= VALUE_BYTES_MAX
            }),
        };
        if is_small { Ok(()) } else { Err(Misfit::TooLarge) }
    }

    /// Checks siblings, or a piece of a queue.
    pub fn check_native(&self, native: &Native) -> Result<(), Misfit> {
        match &native.content {
            _ if native.key.len() > KEY_BYTES_MAX => Err(Misfit::KeyTooLong),
            Content::Queue { .. } if self.shards.is_none() => Err(Misfit::NeedsStrong("a queue".to_owned())),
            Content::Queue { .. } => Ok(()),
            Content::Siblings(_) if !self.has_siblings => Err(Misfit::NeedsSiblings),
            Content::Siblings(siblings) => {
                let sizes = || siblings.iter().flat_map(|sibling| &sibling.value).map(Bytes::len);
                let fits = sizes().all(|size| size <= VALUE_BYTES_MAX)
                    && sizes().sum::<usize>() <= TRANSACTION_BYTES_MAX;
                if fits { Ok(()) } else { Err(Misfit::TooLarge) }
            }
        }
    }

    /// Checks a command of [`replay`](crate::replay).
    pub fn check_command(&self, words: &[Bytes]) -> Result<(), Misfit> {
        let name = name_of(words);
        let is_in = |names: &str| names.split(' ').any(|known| known == name);
        match (is_in(FOR_STRINGS), is_in(FOR_COLLECTIONS), is_in(FOR_STRONG)) {
            (false, false, false) => return Err(Misfit::Command(name.to_uppercase())),
            (.., true) if self.shards.is_none() => return Err(Misfit::NeedsStrong(name.to_uppercase())),
            (_, true, _) if self.has_siblings => return Err(Misfit::Siblings),
            _ => {}
        }
        let keys = keys(&name, words);
        if keys.iter().any(|key| key.len() > KEY_BYTES_MAX) {
            Err(Misfit::KeyTooLong)
        } else if words.len() > COMMAND_ARGUMENTS_MAX || words.iter().any(|word| word.len() > VALUE_BYTES_MAX)
        {
            Err(Misfit::TooLarge)
        } else if self.shards.is_none() && !keys.is_sorted_by(|left, right| Slot::of(left) == Slot::of(right))
        {
            Err(Misfit::Apart(name.to_uppercase()))
        } else {
            Ok(())
        }
    }
}
