//! The queues of a bucket, page by page.

use slipring_model::{BucketId, Cursor, Error, ErrorKind};
use slipring_node::{Internals, Node};
use slipring_queue::{QUEUES, Request, Response, Stats};
use slipring_tasks::try_join_all;

use crate::target::Target;

/// The number of keys that are examined for one page.
const PAGE_KEYS: usize = 256;

/// The names and the counters of the queues among the keys from `cursor` on, and the next cursor. 0 is the first and the last.
pub(super) async fn page(
    node: &Node,
    bucket: BucketId,
    cursor: u64,
) -> Result<(Vec<(String, Stats)>, u64), Error> {
    let invalid = || Error::new(ErrorKind::Invalid, "cursor must be 0 or the cursor of an earlier response");
    let page = node.scan(bucket, Cursor::new(cursor).ok_or_else(invalid)?, PAGE_KEYS).await?;
    // A Redis client can write the empty key, which names no queue.
    let may_have_collections = Internals::of(node).is_strong_bucket_of(bucket, "kv");
    let described = page.keys.into_iter().filter(|key| !key.is_empty()).map(|key| async move {
        let name = String::from_utf8_lossy(&key).into_owned();
        match Target::new(node, bucket, key).call(&QUEUES, Request::Stats).await {
            // A queue that was deleted after the scan has sent nothing.
            Ok(Response::Stats(stats)) if stats.sent > 0 => Ok(Some((name, stats))),
            // The bucket suits queues, so the key is at fault: it is a collection.
            Err(error) if error.kind == ErrorKind::Invalid && may_have_collections => Ok(None),
            // A user may see the name of a key without the right to read it.
            Err(error) if error.kind != ErrorKind::Forbidden => Err(error),
            _ => Ok(None),
        }
    });
    Ok((try_join_all(described).await?.into_iter().flatten().collect(), page.cursor.number()))
}
