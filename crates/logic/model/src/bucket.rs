//! A named key space and the promises of its copies.

mod fields;

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::copies::{self, ON_ALL_NODES};
use crate::{InvalidQuorum, Quorum, Versions, limits};
use fields::Fields;

/// The first protocol version with strong buckets.
const STRONG_LEVEL: u8 = 12;
/// A strong policy has `read_acks` of zero, which no quorum has, and its shards with this bit as `write_acks`. A new field or
/// variant would break programs that write a policy out, or match on it.
const SHARDS_MARK: u8 = 0x80;
/// The first protocol version with global buckets, and with `on_conflict = merge`.
const MARKS_LEVEL: u8 = 12;
/// For the same reason, a policy that does not evict keeps further choices in `max_bytes`, which it has no use for: these bits, and
/// one for each choice.
const MARKS: u64 = !0xff;
const GLOBAL: u64 = 1;
const MERGES: u64 = 2;
const ACKS_RANGE: &str = "read_acks and write_acks must lie in 1..=replicas";
const NEEDS_EVICTION: &str = "max_bytes needs on_full = evict";

/// A bucket's number, given once and never used again. `SELECT n` on the Redis port means bucket `n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BucketId(pub u32);

/// A bucket's name: 1 to 64 characters out of `a-z`, `0-9`, `-` and `_`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BucketName(String);

/// A text that cannot name a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidName;

impl fmt::Display for InvalidName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a bucket name has 1 to 64 characters out of a-z, 0-9, '-' and '_'")
    }
}

impl std::error::Error for InvalidName {}

impl FromStr for BucketName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        let fits = (1..=limits::BUCKET_NAME_BYTES_MAX).contains(&text.len());
        if fits && text.bytes().all(allowed) { Ok(Self(text.to_owned())) } else { Err(InvalidName) }
    }
}

impl TryFrom<String> for BucketName {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<Self, InvalidName> {
        text.parse()
    }
}

impl From<BucketName> for String {
    fn from(name: BucketName) -> Self {
        name.0
    }
}

impl fmt::Display for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Where a bucket keeps its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// On disk; survives restarts.
    #[default]
    Disk,
    /// In memory. A node loses these records when it restarts, and its peers fill it again.
    Memory,
}

/// The durability that one replica's acknowledgement promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// In memory only.
    None,
    /// Handed to the operating system: survives the death of the process, not the loss of power.
    #[default]
    Buffered,
    /// Forced to the disk: survives the loss of power.
    Fsync,
}

/// How concurrent writes to one key are settled on reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnConflict {
    /// The latest by hybrid logical clock wins among truly concurrent values.
    #[default]
    Latest,
    /// The client receives all of them and resolves.
    Siblings,
}

/// The behaviour of a bucket in memory when its memory is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFull {
    /// The node refuses writes that need more memory.
    #[default]
    Refuse,
    /// The node removes the keys that were used least.
    Evict,
}

/// The promises of a bucket. Only the number of copies and `max_bytes` change during the life of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Fields", into = "Fields")]
pub struct BucketPolicy {
    /// The service that runs on this bucket.
    pub service: String,
    /// Copies of each key, `1..=7`; a smaller cluster holds as many as it has nodes. [`copies::ON_ALL_NODES`] is one on each
    /// node.
    pub replicas: u8,
    /// Answers a read waits for; a majority when absent. A strong bucket keeps a mark here: see [`Self::acks`].
    pub read_acks: Option<u8>,
    /// Acknowledgements a write waits for; a majority when absent. A strong bucket keeps a mark here too.
    pub write_acks: Option<u8>,
    /// How concurrent writes are settled.
    pub on_conflict: OnConflict,
    /// Where the bucket keeps its records.
    pub engine: EngineKind,
    /// The durability that an acknowledgement promises.
    pub durability: Durability,
    /// Milliseconds until a value expires if its write sets no expiry.
    pub ttl_ms: Option<NonZeroU64>,
    /// The behaviour when the memory is full.
    pub on_full: OnFull,
    /// The memory for this bucket on each node in bytes, if it evicts. Absent: all memory for buckets of the node. Some
    /// other policies keep a mark here: see [`Self::cache_bytes`].
    pub max_bytes: Option<NonZeroU64>,
}

impl BucketPolicy {
    /// The default: three copies on disk, majorities.
    #[must_use]
    pub fn durable() -> Self {
        Self {
            service: "kv".to_owned(),
            replicas: 3,
            read_acks: None,
            write_acks: None,
            on_conflict: OnConflict::Latest,
            engine: EngineKind::Disk,
            durability: Durability::Buffered,
            ttl_ms: None,
            on_full: OnFull::Refuse,
            max_bytes: None,
        }
    }

    /// Two copies in memory, one acknowledgement: fast, but acknowledged writes can be lost. Full memory keeps the keys
    /// in use.
    #[must_use]
    pub fn cache() -> Self {
        Self {
            replicas: 2,
            read_acks: Some(1),
            write_acks: Some(1),
            engine: EngineKind::Memory,
            durability: Durability::None,
            on_full: OnFull::Evict,
            ..Self::durable()
        }
    }

    /// The first protocol version with these settings.
    #[must_use]
    pub fn level(&self) -> u8 {
        if self.is_strong() {
            return STRONG_LEVEL;
        }
        if self.marks() != 0 {
            return MARKS_LEVEL;
        }
        let is_new = self.on_full == OnFull::Evict || self.replicas == ON_ALL_NODES;
        if is_new { copies::LEVEL } else { Versions::UNANNOUNCED.newest }
    }

    /// A copy on each node, on disk. Each node reads its own copy, and accepts writes without the others.
    #[must_use]
    pub fn everywhere() -> Self {
        Self { replicas: ON_ALL_NODES, read_acks: Some(1), write_acks: Some(1), ..Self::durable() }
    }

    /// Three copies that agree on each write and force it to disk. Requests are linearizable, and a transaction may use any keys.
    #[must_use]
    pub fn strong() -> Self {
        Self { durability: Durability::Fsync, ..Self::durable() }.with_shards(1)
    }

    /// The same policy for a strong bucket with so many shards. Each has a leader of its own, and a transaction stays in one.
    #[must_use]
    pub fn with_shards(self, shards: u8) -> Self {
        Self { read_acks: Some(0), write_acks: Some(SHARDS_MARK | shards.min(!SHARDS_MARK)), ..self }
    }

    /// Completes a policy with the acknowledgements that a user has written. With shards it becomes strong.
    ///
    /// # Errors
    /// The acknowledgements do not fit the kind of bucket.
    pub fn with_consistency(self, shards: Option<u8>) -> Result<Self, &'static str> {
        match shards {
            None if self.is_strong() => Err(ACKS_RANGE),
            None => Ok(self),
            Some(_) if self.read_acks.or(self.write_acks).is_some() => {
                Err("a strong bucket always uses a majority: remove read_acks and write_acks")
            }
            Some(shards) => Ok(self.with_shards(shards)),
        }
    }

    /// The acknowledgements of reads and of writes as a user would write them. A strong bucket has none, for majorities.
    #[must_use]
    #[inline]
    pub fn acks(&self) -> (Option<u8>, Option<u8>) {
        if self.is_strong() { (None, None) } else { (self.read_acks, self.write_acks) }
    }

    /// The number of shards of a strong bucket. `None` for a quorum bucket.
    #[must_use]
    #[inline]
    pub fn shards(&self) -> Option<u8> {
        self.write_acks.filter(|_| self.read_acks == Some(0))?.checked_sub(SHARDS_MARK)
    }

    /// Whether requests are linearizable.
    #[must_use]
    #[inline]
    pub fn is_strong(&self) -> bool {
        self.shards().is_some()
    }

    /// The same policy for a bucket that all clusters of a federation have. Each reads and writes its own copies, and all converge.
    ///
    /// ```
    /// let policy = slipring_model::BucketPolicy::durable().global();
    /// assert!(policy.is_global() && policy.validate().is_ok());
    /// ```
    #[must_use]
    pub fn global(self) -> Self {
        self.marked(GLOBAL)
    }

    /// The same policy with `on_conflict = merge`: the service merges concurrent values. If it has no result, the latest wins.
    #[must_use]
    pub fn merging(self) -> Self {
        Self { on_conflict: OnConflict::Latest, ..self.marked(MERGES) }
    }

    /// Completes a policy with the scope and the choice of `merge` that a user has written.
    ///
    /// # Errors
    /// The policy has a limit on its memory.
    #[doc(hidden)]
    pub fn with_choices(self, is_global: bool, merges: bool) -> Result<Self, &'static str> {
        let has_choice = is_global || merges;
        if self.max_bytes.is_some() && self.on_full == OnFull::Refuse && (has_choice || self.marks() != 0) {
            return Err(NEEDS_EVICTION);
        }
        let policy = if is_global { self.global() } else { self };
        Ok(if merges { policy.merging() } else { policy })
    }

    /// Whether all clusters of a federation have the bucket.
    #[must_use]
    #[inline]
    pub fn is_global(&self) -> bool {
        self.marks() & GLOBAL != 0
    }

    /// Whether `on_conflict` is `merge`.
    #[must_use]
    pub fn merges(&self) -> bool {
        self.marks() & MERGES != 0
    }

    /// `max_bytes` as a user would write it.
    #[must_use]
    pub fn cache_bytes(&self) -> Option<NonZeroU64> {
        self.max_bytes.filter(|_| self.marks() == 0)
    }

    #[inline]
    fn marks(&self) -> u64 {
        let marks = self.max_bytes.and_then(|bytes| bytes.get().checked_sub(MARKS));
        marks.filter(|marks| *marks <= GLOBAL | MERGES).unwrap_or(0)
    }

    fn marked(self, mark: u64) -> Self {
        Self { max_bytes: NonZeroU64::new(MARKS | self.marks() | mark), ..self }
    }

    /// The preset with this name: `durable`, `cache`, `everywhere` or `strong`.
    #[must_use]
    pub fn preset(name: &str) -> Option<Self> {
        match name {
            "durable" => Some(Self::durable()),
            "cache" => Some(Self::cache()),
            "everywhere" => Some(Self::everywhere()),
            "strong" => Some(Self::strong()),
            _ => None,
        }
    }

    /// The quorum in a replica set of `n` nodes, which may be smaller than `replicas`.
    ///
    /// Acknowledgement counts are clamped to the size of that set.
    #[must_use]
    pub fn quorum(&self, n: u8) -> Quorum {
        let acks = |asked: Option<u8>| asked.unwrap_or(Quorum::majority(n)).clamp(1, n.max(1));
        let (read_acks, write_acks) = self.acks();
        Quorum { n, r: acks(read_acks), w: acks(write_acks) }
    }

    /// Checks every field against its range and against the others.
    ///
    /// # Errors
    /// A sentence that names the field and its range.
    pub fn validate(&self) -> Result<(), String> {
        self.shards().map_or(Ok(()), |shards| self.validate_strong(shards))?;
        if !(1..=limits::REPLICAS_MAX).contains(&self.replicas) && self.replicas != ON_ALL_NODES {
            return Err(format!("replicas must lie in 1..={}, or be all", limits::REPLICAS_MAX));
        }
        if self.replicas == ON_ALL_NODES && (self.read_acks.is_none() || self.write_acks.is_none()) {
            return Err(
                "a bucket with a copy on each node needs read_acks and write_acks, such as 1".to_owned()
            );
        }
        let acks = |asked: Option<u8>| asked.unwrap_or(Quorum::majority(self.replicas));
        let (read_acks, write_acks) = self.acks();
        Quorum::new(self.replicas, acks(read_acks), acks(write_acks)).map_err(|InvalidQuorum| ACKS_RANGE)?;
        if self.on_full == OnFull::Evict && self.engine == EngineKind::Disk {
            return Err("only a memory bucket can evict keys: use engine = memory".to_owned());
        }
        self.validate_choices()?;
        match self.cache_bytes().map(NonZeroU64::get) {
            Some(_) if self.on_full == OnFull::Refuse => return Err(NEEDS_EVICTION.to_owned()),
            Some(bytes) if bytes < limits::CACHE_BYTES_MIN => {
                return Err(format!("max_bytes must be at least {}", limits::CACHE_BYTES_MIN));
            }
            _ => {}
        }
        match (self.engine, self.durability) {
            (EngineKind::Memory, Durability::Buffered | Durability::Fsync) => {
                Err("a memory bucket cannot promise durability: use durability = none".to_owned())
            }
            (EngineKind::Disk, Durability::None) => {
                Err("a disk bucket is at least buffered: use durability = buffered or fsync".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn validate_choices(&self) -> Result<(), &'static str> {
        let is_cache = self.on_full == OnFull::Evict;
        match (self.is_global(), self.merges()) {
            (true, _) if self.is_strong() => {
                Err("a strong bucket has one leader, so it cannot be global: begin with the preset durable")
            }
            (true, _) if is_cache => Err("a global bucket cannot evict keys: use on_full = refuse"),
            (_, true) if is_cache => Err(
                "a cache cannot have on_conflict = merge: use latest, which also follows the service's rule",
            ),
            (_, true) if self.on_conflict == OnConflict::Siblings => {
                Err("on_conflict is either merge or siblings")
            }
            _ => Ok(()),
        }
    }

    fn validate_strong(&self, shards: u8) -> Result<(), String> {
        let problem = if !shards.is_power_of_two() || shards > limits::BUCKET_SHARDS_MAX {
            "shards must be 1, 2, 4, 8, 16, 32 or 64"
        } else if (self.engine, self.durability) != (EngineKind::Disk, Durability::Fsync) {
            "a strong bucket needs engine = disk and durability = fsync: begin with the preset strong"
        } else if self.on_conflict == OnConflict::Siblings || self.merges() {
            "a strong bucket has no concurrent values: remove on_conflict"
        } else if self.replicas == ON_ALL_NODES {
            "a strong bucket needs a number of replicas, such as 3 or 5"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn presets_are_valid() {
        for name in ["durable", "cache", "everywhere", "strong"] {
            assert_eq!(BucketPolicy::preset(name).map(|policy| policy.validate()), Some(Ok(())));
        }
    }

    #[test]
    fn small_clusters_use_the_majority_of_their_nodes() {
        let policy = BucketPolicy::durable();
        assert_eq!(policy.quorum(1), Quorum { n: 1, r: 1, w: 1 });
        assert_eq!(policy.quorum(2), Quorum { n: 2, r: 2, w: 2 });
        assert_eq!(policy.quorum(3), Quorum { n: 3, r: 2, w: 2 });
    }

    #[test]
    fn names_are_checked() {
        assert!("users-2_x".parse::<BucketName>().is_ok());
        for bad in ["", "Users", "a/b", &"x".repeat(65)] {
            assert_eq!(bad.parse::<BucketName>(), Err(InvalidName));
        }
        let name: BucketName = "users".parse().expect("a name");
        assert_eq!((name.to_string(), String::from(name)), ("users".to_owned(), "users".to_owned()));
        assert!(InvalidName.to_string().contains("64"), "the error names the limit");
    }

    #[test]
    fn impossible_policies_are_refused() {
        let durable = BucketPolicy::durable;
        let impossible = [
            BucketPolicy { replicas: 0, ..durable() },
            BucketPolicy { replicas: limits::REPLICAS_MAX + 1, ..durable() },
            BucketPolicy { read_acks: Some(4), ..durable() },
            BucketPolicy { write_acks: Some(0), ..durable() },
            BucketPolicy { engine: EngineKind::Memory, ..durable() },
            BucketPolicy { durability: Durability::None, ..durable() },
            BucketPolicy { on_full: OnFull::Evict, ..durable() },
            BucketPolicy { replicas: ON_ALL_NODES, ..durable() },
            BucketPolicy { max_bytes: NonZeroU64::new(1 << 30), ..durable() },
            BucketPolicy { max_bytes: NonZeroU64::new(limits::CACHE_BYTES_MIN - 1), ..BucketPolicy::cache() },
        ];
        for policy in impossible {
            assert!(policy.validate().is_err(), "{policy:?}");
        }
        let most =
            BucketPolicy { replicas: limits::REPLICAS_MAX, durability: Durability::Fsync, ..durable() };
        assert_eq!(most.validate(), Ok(()));
    }

    #[test]
    fn mark_of_a_strong_policy_stays_inside() {
        let strong = BucketPolicy::strong().with_shards(8);
        assert_eq!((strong.shards(), strong.quorum(3)), (Some(8), Quorum { n: 3, r: 2, w: 2 }));
        let mut shown = serde_json::to_value(&strong).expect("plain data");
        assert!(
            shown["read_acks"].is_null() && shown["write_acks"].is_null() && shown["shards"] == 8,
            "{shown}"
        );
        assert_eq!(serde_json::from_value(shown.clone()).ok(), Some(strong.clone()));

        let changed = [
            BucketPolicy { read_acks: Some(1), ..strong.clone() },
            BucketPolicy { write_acks: Some(2), ..strong.clone() },
            BucketPolicy { write_acks: None, ..strong.clone() },
            strong.clone().with_shards(129),
        ];
        assert!(changed.iter().all(|policy| policy.validate().is_err()));

        (shown["consistency"], shown["shards"]) = ("quorum".into(), serde_json::Value::Null);
        (shown["read_acks"], shown["write_acks"]) = (strong.read_acks.into(), strong.write_acks.into());
        assert!(serde_json::from_value::<BucketPolicy>(shown).is_err());
    }

    #[test]
    fn marks_of_scope_and_merge_stay_inside() {
        let policy = BucketPolicy::durable().global().merging();
        let mut shown = serde_json::to_value(&policy).expect("plain data");
        assert!(
            shown["scope"] == "global" && shown["on_conflict"] == "merge" && shown["max_bytes"].is_null()
        );
        assert_eq!(serde_json::from_value(shown.clone()).ok(), Some(policy.clone()));
        (shown["scope"], shown["on_conflict"]) = ("local".into(), "latest".into());
        assert_eq!(serde_json::from_value(shown.clone()).ok(), Some(BucketPolicy::durable()));
        shown["max_bytes"] = policy.max_bytes.map(NonZeroU64::get).into();
        assert!(serde_json::from_value::<BucketPolicy>(shown).is_err());
        for base in [BucketPolicy::cache(), BucketPolicy::strong()] {
            assert!(base.clone().global().validate().is_err() && base.merging().validate().is_err());
        }
        let largest = BucketPolicy { max_bytes: Some(NonZeroU64::MAX), ..BucketPolicy::cache() };
        assert_eq!((largest.validate(), largest.cache_bytes()), (Ok(()), largest.max_bytes));
    }

    #[test]
    fn number_of_copies_is_a_number_or_all() {
        let everywhere = serde_json::to_value(BucketPolicy::everywhere()).expect("plain data");
        assert_eq!(everywhere["replicas"], "all");
        assert_eq!(serde_json::from_value(everywhere.clone()).ok(), Some(BucketPolicy::everywhere()));
        for (replicas, expected) in [("5", true), ("\"all\"", true), ("300", false), ("\"some\"", false)] {
            let text = everywhere.to_string().replace("\"all\"", replicas);
            assert_eq!(serde_json::from_str::<BucketPolicy>(&text).is_ok(), expected, "{replicas}");
        }
    }

    #[test]
    fn caches_wait_for_one_replica_of_two() {
        let cache = BucketPolicy::cache();
        assert_eq!((cache.replicas, cache.quorum(2)), (2, Quorum { n: 2, r: 1, w: 1 }));
    }
}
