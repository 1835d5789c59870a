//! A scan over the keys of a bucket, as a stream of pages.
//!
//! The node looks up a page only after the client has received the previous one. So a slow client occupies no memory
//! but a cursor.

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt, try_unfold};
use slipring_http::grpc::{Deadline, UNCHANGED, bucket_of, failed, invalid};
use slipring_model::{BucketId, Cursor, limits};
use slipring_node::Node;
use tonic::Status;

use super::generated::v1::{ScanRequest, ScanResponse};

/// The default number of keys that are examined for one page.
const PAGE_KEYS: usize = 256;

/// The responses of one scan.
pub(super) type Pages = BoxStream<'static, Result<ScanResponse, Status>>;

/// The state of a scan.
struct Scan {
    node: Node,
    bucket: BucketId,
    prefix: Bytes,
    page_keys: usize,
    deadline: Deadline,
    cursor: Cursor,
}

/// Starts a scan at the cursor of the request.
pub(super) fn pages(node: &Node, deadline: Deadline, request: ScanRequest) -> Result<Pages, Status> {
    let bucket = bucket_of(node, &request.bucket)?;
    let page_keys = match request.page_keys as usize {
        0 => PAGE_KEYS,
        asked @ 1..=limits::PAGE_RECORDS_MAX => asked,
        _ => return Err(invalid(format!("page_keys must be 1 to {}", limits::PAGE_RECORDS_MAX))),
    };
    let ScanRequest { prefix, cursor, .. } = request;
    let cursor = Cursor::new(cursor).ok_or_else(|| {
        invalid(
            "cursor must be 0 or the cursor of an earlier response; all cursors are below 2^53".to_owned(),
        )
    })?;
    let scan = Scan { node: node.clone(), bucket, prefix, page_keys, deadline, cursor };
    Ok(try_unfold(Some(scan), |scan| async {
        let Some(mut scan) = scan else { return Ok(None) };
        let page = scan.next().await?;
        let rest = if page.cursor == 0 { None } else { Some(scan) };
        Ok(Some((page, rest)))
    })
    .boxed())
}

impl Scan {
    /// The next page with a matching key, or the last page, which may be empty.
    async fn next(&mut self) -> Result<ScanResponse, Status> {
        loop {
            let looking = self.node.scan(self.bucket, self.cursor, self.page_keys);
            let late = "the deadline of the call passed; continue the scan from the last cursor";
            let page = self.deadline.within(looking, UNCHANGED, late).await?.map_err(failed)?;
            self.cursor = page.cursor;
            let keys: Vec<Bytes> =
                page.keys.into_iter().filter(|key| key.starts_with(&self.prefix)).collect();
            if !keys.is_empty() || page.cursor.is_start() {
                return Ok(ScanResponse { keys, cursor: page.cursor.number() });
            }
        }
    }
}
