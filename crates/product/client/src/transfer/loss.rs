//! Notices a source that has lost its data, before the import deletes the only other copy.
//!
//! A source that restarts from a snapshot, or fails over, loses its last writes, and the import follows it. A larger loss needs the
//! decision of a person.

use std::collections::BTreeMap;

use anyhow::ensure;

use crate::transfer::compare::Mirror;
use crate::transfer::fetch::Scan;
use crate::transfer::server::Server;

/// The share of a bucket's keys, and of their elements, that a source may lose.
const LOST_PERCENT_MAX: u64 = 10;
const ADVICE: &str = "so the import has stopped; switch the clients to the cluster, or repair the source and import with --replace";

/// The process of a source and its replication history. While both stay the same, only clients remove data.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Incarnation {
    run_id: Option<String>,
    history: Option<String>,
    /// Whether the process is known to have received no key from a file or from a primary.
    began_empty: bool,
}

pub(crate) type Incarnations = BTreeMap<String, Incarnation>;

/// The keys or the elements of a bucket, and those among them that the source lacks.
#[derive(Default)]
struct Share {
    stored: u64,
    lost: u64,
}

impl Incarnation {
    /// The incarnation of each shard, by its address.
    pub(crate) fn of_shards(source: &mut Server) -> anyhow::Result<Incarnations> {
        source.shards().iter_mut().map(|shard| Ok((shard.address().to_owned(), Self::of(shard)?))).collect()
    }

    fn of(source: &mut Server) -> anyhow::Result<Self> {
        let mut info = BTreeMap::from_iter(source.info("default")?);
        let is = |name: &str, value: &str| info.get(name).is_some_and(|own| own == value);
        let began_empty = is("rdb_last_load_keys_loaded", "0")
            && is("aof_enabled", "0")
            && is("role", "master")
            && is("second_repl_offset", "-1")
            && !info.contains_key("slipring_version");
        Ok(Self { run_id: info.remove("run_id"), history: info.remove("master_replid"), began_empty })
    }

    /// Whether the source tells its incarnation.
    pub(crate) fn is_known(&self) -> bool {
        self.run_id.is_some()
    }
}

/// Fails if the source, which has turned from `earlier` into `current`, lacks much of the data in the buckets.
pub(crate) fn check(
    mirror: &mut Mirror,
    earlier: &Incarnations,
    current: &Incarnations,
) -> anyhow::Result<()> {
    // Its clients may already have written the same keys again, so their number proves nothing.
    let has_restarted_empty = current.iter().any(|(address, shard)| {
        shard.began_empty && earlier.get(address).is_some_and(|earlier| earlier.run_id != shard.run_id)
    });
    let subject = if current.len() > 1 { "a master of the source" } else { "the source" };
    for (database, bucket) in mirror.buckets.all() {
        let mut keys = Share::default();
        let mut elements = Share::default();
        let mut scan = Scan::new();
        while let Some(page) = scan.next(&mut mirror.target.server, bucket.number)? {
            ensure!(
                page.is_empty() || !has_restarted_empty,
                "{subject} has returned without any key, {ADVICE}"
            );
            // The source comes first, so that a key which expires between the two reads does not count as lost.
            let kept = mirror.source.measure(database, &page)?;
            let stored = mirror.target.measure(bucket.number, &page)?;
            for (kept, stored) in kept.iter().zip(&stored) {
                keys.add(stored.elements().min(1), kept.elements());
                elements.add(stored.elements(), kept.elements());
            }
        }
        for (Share { stored, lost }, unit) in [(keys, "keys"), (elements, "elements")] {
            ensure!(
                lost * 100 <= stored * LOST_PERCENT_MAX,
                "the source has returned without {lost} of the {stored} {unit} in bucket \"{}\", {ADVICE}",
                bucket.name
            );
        }
    }
    Ok(())
}

impl Share {
    fn add(&mut self, stored: u64, kept: u64) {
        self.stored += stored;
        self.lost += stored.saturating_sub(kept);
    }
}
