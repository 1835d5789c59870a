//! Turns of one request, for callers that have a task for each request.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error};
use slipring_service::Service;

use super::turn::{Address, Turn};
use crate::call::CallOptions;
use crate::requests::Requests;

/// As [`call`](crate::call()), but in one batch with the requests of other tasks that are ready now. The request starts when
/// this is awaited, and then continues even if the call is dropped.
///
/// # Errors
/// Those of the request.
pub async fn call_shared<S: Service>(
    requests: &Arc<Requests>,
    service: &'static S,
    (bucket, key): (BucketId, Bytes),
    request: S::Request,
    options: CallOptions,
) -> Result<S::Response, Error> {
    let mut turn = Turn::new(Arc::clone(requests));
    let delivery = {
        let arrival = &turn.arrival();
        let address = Address { arrival, bucket, key: &key, position: None, options: &options };
        turn.call(service, address, &request, Ok)
    };
    // The turn has a clone, which must not wait for the answer beside this one.
    drop(request);
    turn.run_shared().await;
    delivery.wait(turn.mailbox()).await
}
