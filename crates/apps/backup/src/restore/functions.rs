//! Restores the Lua functions of a bucket. They are in its own record, a cell without a key: a version, and the libraries.

use slipring_formats::rdb::{self, StoredLibrary};
use slipring_model::{BucketId, Position, record_name};
use slipring_node::backup::{LogMark, Step};
use slipring_service::keyspace::OWN_RECORD_KEY;
use slipring_service::{SavedRecord, SavedWrite};

use crate::cluster::Session;
use crate::error::Error;

pub(super) fn is_own_record(record: &SavedRecord) -> bool {
    record_name::split(&record.name).0 == OWN_RECORD_KEY
}

/// Returns the reason if the bucket cannot take the functions.
pub(super) fn restore(
    session: &mut Session<'_>,
    bucket: BucketId,
    shards: u8,
    saved: SavedRecord,
) -> Result<Option<&'static str>, Error> {
    let position = Position::of(&saved.name);
    let shard = position.shard(shards);
    let (mark, _): (LogMark, u64) = session.ask(&Step::Mark(bucket, shard))?;
    let (page, _) = session.shard_page(bucket, shard, position, mark.index)?;
    let (version, present) = decode(&page.records.into_iter().find(is_own_record).unwrap_or_default())?;
    let (_, libraries) = decode(&saved)?;
    if libraries.iter().all(|library| present.iter().any(|known| known.code == library.code)) {
        return Ok(None);
    } else if !present.is_empty() {
        return Ok(Some(
            "it has other functions; restore it under another name with --as, and use FUNCTION DUMP there",
        ));
    }
    // Nodes cache the libraries by their version, so it must be one that this bucket has never had.
    let value = [&(version + 1).to_be_bytes()[..], &rdb::dump_stored_libraries(libraries)].concat();
    let writes = vec![SavedWrite { value: Some(value.into()), expires_at: None, kind: 0 }];
    session.ask::<()>(&Step::Load(bucket, vec![SavedRecord { writes, ..saved }], 0))?;
    Ok(None)
}

/// The version, and the libraries.
fn decode(record: &SavedRecord) -> Result<(u64, Vec<StoredLibrary>), Error> {
    slipring_snapshot::libraries_in(record).ok_or_else(|| {
        Error::Refused(
            "the functions of the bucket are invalid; choose another backup with --backup".to_owned(),
        )
    })
}
