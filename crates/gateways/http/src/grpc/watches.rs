//! The changes of keys, as a stream.

use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use slipring_node::Changed;
use tonic::{Request, Response, Status};

use super::bucket_of;
use super::deadline::Deadline;
use super::failure::{UNCHANGED, failed};
use super::generated::v1;
use crate::watch_pages::{Asked, Page, WatchPages};

/// The service `slipring.v1.Watches`.
pub(super) struct Watches(pub(super) WatchPages);

#[tonic::async_trait]
impl v1::WatchesService for Watches {
    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<BoxStream<'static, Result<v1::WatchResponse, Status>>>, Status> {
        let (deadline, memory) = (Deadline::of(request.metadata())?, request.extensions().get().cloned());
        let v1::WatchRequest { bucket, key, prefix: is_prefix, after, shard, cursor } = request.into_inner();
        let asked =
            Asked { bucket: bucket_of(&self.0.node, &bucket)?, key, is_prefix, after, shard, cursor, memory };
        let late = "the deadline of the call passed before the watch began; call again without a deadline";
        let pages = deadline.within(self.0.clone().open(asked), UNCHANGED, late).await?.map_err(failed)?;
        Ok(Response::new(pages.map_ok(response).map_err(failed).boxed()))
    }
}

fn response(page: Page) -> v1::WatchResponse {
    let change = |Changed { key, value, expires_at, revision, .. }| v1::KeyChange {
        key,
        value,
        expires_at_ms: expires_at,
        revision,
    };
    v1::WatchResponse {
        changes: page.changes.into_iter().map(change).collect(),
        revision: page.revision,
        shard: page.place.as_ref().map_or(0, |place| place.shard.into()),
        cursor: page.place.map(|place| place.cursor.to_string()).unwrap_or_default(),
    }
}
