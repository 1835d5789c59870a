//! Names and policies: their rules, and their stored bytes.

use std::num::NonZeroU64;

use proptest::prelude::*;
use proptest::sample::select;
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::copies::ON_ALL_NODES;
use crate::{Error, ErrorKind, Quorum};

/// Each kind of policy as 0.1.4 writes it: its JSON, the hash of its MessagePack, and its protocol version.
#[test]
fn stored_bytes_never_change() {
    let buffered = |policy: BucketPolicy| policy.with_durability(Durability::Buffered);
    let stored = [
        (
            buffered(BucketPolicy::durable()),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"buffered","ttl_ms":null}"#,
            0x48a3_19ba_250a_df98,
            2,
        ),
        (
            BucketPolicy::cache(),
            r#"{"service":"kv","replicas":2,"read_acks":1,"write_acks":1,"on_conflict":"latest","engine":"memory","durability":"none","ttl_ms":null,"on_full":"evict"}"#,
            0x6c5c_8d07_7ff8_963b,
            10,
        ),
        (
            buffered(BucketPolicy::everywhere()),
            r#"{"service":"kv","replicas":"all","read_acks":1,"write_acks":1,"on_conflict":"latest","engine":"disk","durability":"buffered","ttl_ms":null}"#,
            0xbbad_7d1b_8ac9_8ef8,
            10,
        ),
        (
            BucketPolicy::strong(),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"fsync","ttl_ms":null,"consistency":"strong","shards":1}"#,
            0xffc5_6d94_7d95_2f4c,
            12,
        ),
        (
            BucketPolicy::strong().with_shards(64),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"fsync","ttl_ms":null,"consistency":"strong","shards":64}"#,
            0xdb19_0a4f_b035_662b,
            12,
        ),
        (
            buffered(BucketPolicy::durable()).global(),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"buffered","ttl_ms":null,"scope":"global"}"#,
            0x2781_791c_c5fa_5956,
            12,
        ),
        (
            buffered(BucketPolicy::durable()).global().merging(),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"merge","engine":"disk","durability":"buffered","ttl_ms":null,"scope":"global"}"#,
            0x43ce_b650_150c_c6f2,
            12,
        ),
        (
            BucketPolicy {
                on_conflict: OnConflict::Siblings,
                read_acks: Some(1),
                write_acks: Some(3),
                ..buffered(BucketPolicy::durable())
            },
            r#"{"service":"kv","replicas":3,"read_acks":1,"write_acks":3,"on_conflict":"siblings","engine":"disk","durability":"buffered","ttl_ms":null}"#,
            0x55b7_3282_1ec5_6e82,
            2,
        ),
        (
            BucketPolicy {
                service: "queue".to_owned(),
                replicas: 5,
                ttl_ms: NonZeroU64::new(60_000),
                ..BucketPolicy::strong()
            },
            r#"{"service":"queue","replicas":5,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"fsync","ttl_ms":60000,"consistency":"strong","shards":1}"#,
            0x8c98_83e2_b2e5_7c09,
            12,
        ),
        (
            BucketPolicy { max_bytes: NonZeroU64::new(1 << 30), ..BucketPolicy::cache() },
            r#"{"service":"kv","replicas":2,"read_acks":1,"write_acks":1,"on_conflict":"latest","engine":"memory","durability":"none","ttl_ms":null,"on_full":"evict","max_bytes":1073741824}"#,
            0x778c_12c6_048b_04f2,
            10,
        ),
        (
            buffered(BucketPolicy::durable()).with_quorum_mode(QuorumMode::Sloppy),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"buffered","ttl_ms":null,"quorum":"sloppy"}"#,
            0xd9d7_a2ba_c635_f358,
            13,
        ),
        (
            BucketPolicy::strong().with_reads(ReadMode::Lease),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"fsync","ttl_ms":null,"consistency":"strong","shards":1,"reads":"lease"}"#,
            0xc573_a95f_e290_5ee7,
            14,
        ),
        (
            BucketPolicy::strong().with_max_bytes(NonZeroU64::new(1 << 30)),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"fsync","ttl_ms":null,"max_bytes":1073741824,"consistency":"strong","shards":1}"#,
            0xc717_4029_3dfa_ba77,
            14,
        ),
        (
            BucketPolicy::strong()
                .with_reads(ReadMode::Lease)
                .with_max_bytes(NonZeroU64::new(1 << 30))
                .with_eviction(Eviction::VolatileTtl)
                .with_limit_scope(LimitScope::Shared),
            r#"{"service":"kv","replicas":3,"read_acks":null,"write_acks":null,"on_conflict":"latest","engine":"disk","durability":"fsync","ttl_ms":null,"max_bytes":1073741824,"consistency":"strong","shards":1,"reads":"lease","eviction":"volatile-ttl","limit_scope":"shared"}"#,
            0x0117_6756_fe7c_115f,
            14,
        ),
    ];
    for (policy, json, hash, level) in stored {
        assert_eq!(serde_json::to_string(&policy).expect("plain data"), json);
        assert_eq!(serde_json::from_str::<BucketPolicy>(json).expect("a policy"), policy);
        let packed = rmp_serde::to_vec_named(&policy).expect("plain data");
        assert_eq!(xxh3_64(&packed), hash, "{json}");
        assert_eq!(rmp_serde::from_slice::<BucketPolicy>(&packed).expect("a policy"), policy);
        assert_eq!(policy.level(), level, "{json}");
        assert_eq!(policy.validate(), Ok(()));
    }
}

/// A preset with some changed settings.
fn policies() -> impl Strategy<Value = BucketPolicy> {
    let number = || select(vec![0, 1, 2, 3, 8, 64, 129, ON_ALL_NODES]);
    let changes = prop::collection::vec((0..12, number()), 0..5);
    (select(vec!["durable", "cache", "everywhere", "strong"]), changes).prop_map(|(name, changes)| {
        let mut policy = BucketPolicy::preset(name).expect("a preset");
        for (setting, number) in changes {
            match setting {
                0 => policy.replicas = number,
                1 => policy.shards = Some(number),
                2 => policy.read_acks = Some(number),
                3 => policy.write_acks = Some(number),
                4 => policy.scope = BucketScope::Global,
                5 => policy.on_conflict = OnConflict::Merge,
                6 => policy.quorum_mode = QuorumMode::Sloppy,
                7 => policy.reads = ReadMode::Lease,
                8 => policy.max_bytes = NonZeroU64::new(u64::MAX >> (number % 64)),
                9 => policy.eviction = Eviction::ALL[usize::from(number) % Eviction::ALL.len()],
                10 => policy.limit_scope = LimitScope::Shared,
                _ => policy.on_conflict = OnConflict::Siblings,
            }
        }
        policy
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4096))]

    #[test]
    fn policy_is_rejected_or_stored_unchanged(policy in policies()) {
        let stored = serde_json::to_string(&policy).expect("plain data");
        match serde_json::from_str::<BucketPolicy>(&stored) {
            Ok(read) => prop_assert_eq!(read, policy),
            Err(_) => prop_assert!(policy.validate().is_err()),
        }
    }
}

#[test]
fn limit_changes_no_other_setting() {
    let max_bytes = NonZeroU64::new(1 << 30);
    let global = BucketPolicy { max_bytes, ..BucketPolicy::durable().global().merging() };
    assert!(global.is_global() && global.on_conflict == OnConflict::Merge);
    assert_eq!(global, BucketPolicy { max_bytes, ..BucketPolicy::durable() }.merging().global());

    let evicting = BucketPolicy::strong().with_reads(ReadMode::Lease).with_eviction(Eviction::AllkeysLru);
    let limited = BucketPolicy { max_bytes, ..evicting };
    assert_eq!(limited.reads, ReadMode::Lease);
    assert_eq!(limited.eviction, Eviction::AllkeysLru);
    assert_eq!(limited.validate(), Ok(()));
}

#[test]
fn invalid_policy_names_its_field() {
    let durable = BucketPolicy::durable;
    let strong = BucketPolicy::strong;
    let cache = BucketPolicy::cache;
    let max_bytes = NonZeroU64::new(1 << 30);
    let invalid = [
        (BucketPolicy { replicas: 0, ..durable() }, "replicas must lie in 1..=7"),
        (BucketPolicy { replicas: limits::REPLICAS_MAX + 1, ..durable() }, "replicas must lie in 1..=7"),
        (cache().with_replicas(ReplicaCount::Fixed(ON_ALL_NODES)), "replicas must lie in 1..=7"),
        (durable().with_replicas(ReplicaCount::AllNodes), "needs read_acks and write_acks"),
        (BucketPolicy { read_acks: Some(4), ..durable() }, "read_acks must lie in"),
        (BucketPolicy { write_acks: Some(0), ..durable() }, "write_acks must lie in"),
        (BucketPolicy { write_acks: Some(2), ..strong() }, "remove read_acks and write_acks"),
        (strong().with_shards(129), "shards must be"),
        (strong().global(), "remove scope"),
        (strong().merging(), "remove on_conflict"),
        (cache().global(), "use on_full = refuse"),
        (cache().merging(), "on_conflict = merge"),
        (durable().with_engine(EngineKind::Memory), "use durability = none"),
        (durable().with_durability(Durability::None), "use durability = buffered"),
        (durable().with_on_full(OnFull::Evict), "use engine = memory"),
        (durable().with_reads(ReadMode::Lease), "use reads = quorum"),
        (durable().with_eviction(Eviction::AllkeysLru), "eviction and limit_scope"),
        (BucketPolicy { max_bytes, ..durable() }, "max_bytes needs on_full = evict"),
        (BucketPolicy { max_bytes, ..durable().global() }, "remove max_bytes or scope"),
        (BucketPolicy { max_bytes, ..strong().with_service("queue") }, "remove max_bytes"),
        (strong().with_max_bytes(NonZeroU64::new(SizeLimit::BYTES_MAX + 1)), "max_bytes is too large"),
        (cache().with_max_bytes(NonZeroU64::new(u64::MAX - 254)), "max_bytes is too large"),
        (cache().with_max_bytes(NonZeroU64::new(limits::CACHE_BYTES_MIN - 1)), "max_bytes must be at least"),
    ];
    for (policy, words) in invalid {
        let error = policy.validate().expect_err(words);
        assert!(error.kind == ErrorKind::Invalid && error.message.contains(words), "{policy:?}: {error}");
    }
    assert_eq!(BucketPolicy { replicas: limits::REPLICAS_MAX, ..durable() }.validate(), Ok(()));
    assert_eq!(cache().with_max_bytes(Some(NonZeroU64::MAX)).validate(), Ok(()));
}

#[test]
#[allow(clippy::useless_conversion, reason = "programs write it")]
fn spec_is_a_policy() -> Result<(), Error> {
    let spec =
        BucketSpec::everywhere().with_replicas(ReplicaCount::Fixed(3)).with_durability(Durability::Fsync);
    let policy: BucketPolicy = spec.with_replication(Replication::Raft { shards: 4 }).try_into()?;
    assert_eq!(policy, BucketPolicy::strong().with_shards(4));
    assert_eq!(
        BucketSpec::durable().with_resolution(ConflictResolution::Merge),
        BucketPolicy::durable().merging()
    );
    Ok(())
}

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
