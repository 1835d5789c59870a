//! crustyring's gRPC service `dht.DhtNode`, over the bucket `default`.
//!
//! Its clients expect a missing key or value in the field `error` of a successful call. All other failures are statuses.

mod generated;

use bytes::Bytes;
use futures::stream::BoxStream;
use slipring_http::grpc::{
    self, Call, MethodTable, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, failed, invalid, refused, wrong_response,
};
use slipring_model::limits::VALUE_BYTES_MAX;
use slipring_node::accounts::{Right, check};
use slipring_node::{Internals, Node};
use tonic::{Code, Request, Response, Status};

use super::without_queue;
use crate::kv::strings::of_string;
use crate::kv::{Condition, Expiry, KV, Precondition, Request as KvRequest, Response as KvResponse};
pub(super) use generated::DESCRIPTORS;
use generated::dht::{
    DhtNodeService, EncodedQuery, KeyValueEntry, NeighborRegisterInfo, NodeId, OperationType,
    PreviousNeighbors, Query, QueryResult,
};

const BUCKET: &str = "default";
/// The errors have no codes, so clients can tell them apart only by these texts.
const NO_KEY: &str = "Key not present in database.";
const NO_VALUE: &str = "Value not provided.";

pub(super) fn table(node: &Node) -> MethodTable {
    Dht(node.clone()).into_table().request_bytes_max(REQUEST_BYTES_MAX).response_bytes_max(RESPONSE_BYTES_MAX)
}

struct Dht(Node);

#[tonic::async_trait]
impl DhtNodeService for Dht {
    async fn query_dht(&self, request: Request<Query>) -> Result<Response<QueryResult>, Status> {
        let (metadata, _, Query { ty, key, value }) = request.into_parts();
        let operation = OperationType::try_from(ty)
            .map_err(|_| invalid(format!("there is no operation {ty}: use Get, Delete or Set")))?;
        let expiry = Expiry::Default;
        let request = match (operation, value) {
            (OperationType::Get, _) => KvRequest::Get,
            (OperationType::Delete, _) => {
                let only = Precondition { matches: None, matches_none: None };
                KvRequest::Replace { value: None, expiry, only }
            }
            (OperationType::Set, Some(value)) => KvRequest::Set {
                value,
                expiry,
                condition: Condition::Always,
                returns_previous: true,
                seen: None,
            },
            (OperationType::Set, None) => return Ok(failure(NO_VALUE)),
        };
        let response = Call::new(&self.0, &metadata, (BUCKET, key), None)?.run(&self.0, &KV, request).await?;
        let value = match without_queue(&self.0, BUCKET, response).and_then(of_string).map_err(failed)? {
            KvResponse::Value(found) => found.map(|found| found.value),
            KvResponse::Written { previous, .. } => previous,
            KvResponse::TooLarge => {
                return Err(invalid(format!(
                    "the value is larger than {VALUE_BYTES_MAX} bytes; nothing was written"
                )));
            }
            _ => return Err(wrong_response()),
        };
        if value.is_none() && operation != OperationType::Set {
            return Ok(failure(NO_KEY));
        }
        let result = QueryResult { error: None, value };
        // A write has happened, so a lack of memory for its reply must not look like a rejection.
        if operation != OperationType::Get {
            return Ok(Response::new(result));
        }
        let bytes = result.value.as_ref().map_or(0, Bytes::len);
        grpc::response(result, bytes, Internals::of(&self.0).client_memory())
    }

    async fn forward_query(&self, _: Request<EncodedQuery>) -> Result<Response<QueryResult>, Status> {
        Err(only_between_nodes("ForwardQuery"))
    }

    async fn register_as_neighbor(
        &self,
        _: Request<NeighborRegisterInfo>,
    ) -> Result<Response<PreviousNeighbors>, Status> {
        Err(only_between_nodes("RegisterAsNeighbor"))
    }

    async fn transfer_keys(
        &self,
        _: Request<NodeId>,
    ) -> Result<Response<BoxStream<'static, Result<KeyValueEntry, Status>>>, Status> {
        Err(only_between_nodes("TransferKeys"))
    }
}

fn failure(text: &str) -> Response<QueryResult> {
    Response::new(QueryResult { error: Some(text.to_owned()), value: None })
}

pub(super) fn only_between_nodes(method: &str) -> Status {
    // These calls would change the ring or bypass the rights to keys, so they count as administration.
    if let Err(error) = check(Right::Manage, None, &[], &[]) {
        return failed(error);
    }
    let message = format!(
        "{method} is a call between crustyring's nodes, which cannot join a Slipring cluster; clients use QueryDht"
    );
    refused(Code::Unimplemented, message)
}
