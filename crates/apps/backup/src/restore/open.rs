//! Reads the buckets of keys of a backup into a snapshot, for an export without a cluster. It chooses the moment as a restore does.

use slipring_model::{BucketId, BucketPolicy};
use slipring_node::backup::Catalogue;
use slipring_snapshot::Snapshot;

use super::choose::{Chosen, choose};
use super::cut::{Cut, cut};
use super::{Selection, check_files, plan, timeline_for};
use crate::archive::Archive;
use crate::cluster::{Progress, share};
use crate::error::Error;
use crate::omissions::Omissions;

/// The bytes of records that go to the snapshot at once.
const BATCH_BYTES: usize = 1024 * 1024;

/// The keys of a backup.
pub struct Opened {
    /// The id of the backup.
    pub backup: String,
    /// The records of the buckets.
    pub snapshot: Snapshot,
    /// The buckets.
    pub buckets: Vec<OpenedBucket>,
    /// The state that was not read.
    pub omissions: Omissions,
}

/// One bucket of keys in a backup.
pub struct OpenedBucket {
    /// Its id in the snapshot.
    pub id: BucketId,
    /// Its name.
    pub name: String,
    /// Its number for Redis clients.
    pub database: u32,
    /// Its policy.
    pub policy: BucketPolicy,
}

/// Reads the chosen buckets. Without a choice, these are the reserved databases, or all buckets of keys if the cluster had none.
///
/// # Errors
/// The user must choose a moment, a chosen bucket has another service, or the backup is damaged.
pub fn open(archive: &Archive, selection: &Selection, progress: &mut dyn Progress) -> Result<Opened, Error> {
    let no_cluster = Catalogue { level: u8::MAX, ..Catalogue::default() };
    let timeline = timeline_for(archive, selection, progress)?;
    let Chosen { manifest, moment, mut omissions } =
        choose(archive, &timeline, &no_cluster, selection, progress)?;
    let content = &manifest.content;
    let mut names = Vec::new();
    for saved in selection.of(&manifest) {
        let reserved = content.databases.count();
        match (saved.policy.service == "kv", selection.buckets.is_empty()) {
            (true, true) if reserved > 0 && content.database_of(saved) >= reserved => {
                omissions.skipped.push(format!(
                    "the bucket {}, which is no reserved database; choose it with --bucket",
                    saved.name
                ));
            }
            (true, _) => names.push(saved.name.to_string()),
            (false, true) => {
                omissions.skipped.push(format!("the bucket {}, which belongs to a service", saved.name))
            }
            (false, false) => {
                let (name, service) = (&saved.name, &saved.policy.service);
                return Err(Error::Refused(format!(
                    "the bucket {name} belongs to the service {service}, not to kv; only `slipring backup restore` reads it"
                )));
            }
        }
    }
    if names.is_empty() && selection.buckets.is_empty() {
        return Err(Error::Refused(
            "the backup has no database; choose a bucket of keys with --bucket".to_owned(),
        ));
    }
    let buckets = if selection.buckets.is_empty() { names } else { selection.buckets.clone() };
    let selection = Selection { moment, buckets, ..selection.clone() };
    let plan = plan(archive, &timeline, &manifest, &selection, &no_cluster, &mut omissions)?;
    check_files(plan.iter().map(|(_, planned)| planned))?;
    let mut snapshot = Snapshot::new(None);
    let mut buckets = Vec::new();
    for (saved, planned) in &plan {
        let (id, name) = (BucketId(saved.number), saved.name.to_string());
        let work = format!("reading {name}");
        for part in cut(&planned.sources, planned.restoring.at_ms)? {
            load(&part, &mut snapshot, id, &mut |share| progress.show(&work, share))?;
        }
        buckets.push(OpenedBucket {
            id,
            name,
            database: content.database_of(saved),
            policy: saved.policy.clone(),
        });
    }
    Ok(Opened { backup: manifest.summary.id.clone(), snapshot, buckets, omissions })
}

fn load(
    part: &Cut<'_>,
    snapshot: &mut Snapshot,
    bucket: BucketId,
    show: &mut dyn FnMut(f64),
) -> Result<(), Error> {
    let mut state = part.open()?;
    loop {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        while bytes < BATCH_BYTES {
            let next_cell = state.cells.peek().map(|(position, _)| *position);
            let (position, record) =
                match state.headers.next_if(|(at, _)| next_cell.is_none_or(|cell| *at <= cell))? {
                    Some((position, header)) if part.is_flushed(position, &header) => continue,
                    Some(header) => header,
                    None if let Some(cell) = state.cells.next_if(|_| true)? => cell,
                    None => break,
                };
            bytes += record.bytes();
            records.push(record);
            last = Some(position);
        }
        let Some(last) = last else { return Ok(()) };
        show(share(last));
        snapshot.load(bucket, &records).map_err(|error| Error::Target(error.to_string()))?;
    }
}
