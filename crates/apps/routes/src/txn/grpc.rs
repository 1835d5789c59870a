//! The gRPC service `slipring.v1.Transactions`.

mod generated;

use slipring_coordination::txn::{
    Action, Condition, Operation, Refusal, Reply, Request as TxnRequest, TXN, Test, Txn,
};
use slipring_http::grpc::{
    Call, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, Services, invalid, refused, services_of,
};
use slipring_node::Node;
use tonic::{Code, Request, Response, Status};

use generated::v1;

/// The service, with its descriptors.
pub(super) fn services(node: &Node) -> Services {
    let transactions = v1::TransactionsService::into_table(Transactions(node.clone()))
        .request_bytes_max(REQUEST_BYTES_MAX)
        .response_bytes_max(RESPONSE_BYTES_MAX);
    services_of(generated::DESCRIPTORS, vec![transactions])
}

struct Transactions(Node);

#[tonic::async_trait]
impl v1::TransactionsService for Transactions {
    async fn run(&self, request: Request<v1::TxnRequest>) -> Result<Response<v1::TxnResponse>, Status> {
        let (metadata, _, asked) = request.into_parts();
        let txn = Txn {
            conditions: asked.conditions.into_iter().map(condition).collect::<Result<_, _>>()?,
            then: asked.then.into_iter().map(operation).collect::<Result<_, _>>()?,
            otherwise: asked.otherwise.into_iter().map(operation).collect::<Result<_, _>>()?,
        };
        let (key, request) = TxnRequest::of(txn).map_err(status)?;
        let call = Call::new(&self.0, &metadata, (&asked.bucket, key), asked.options)?;
        let outcome = call.run(&self.0, &TXN, request).await?.map_err(status)?;
        // The transaction has run, so a lack of memory must not turn its response into a refusal. The port counts the bytes.
        Ok(Response::new(v1::TxnResponse {
            succeeded: outcome.succeeded,
            revision: outcome.revision,
            results: outcome.results.into_iter().map(result).collect(),
        }))
    }
}

fn condition(v1::TxnCondition { key, test }: v1::TxnCondition) -> Result<Condition, Status> {
    use v1::txn_condition::Test as Asked;
    let test = match test.ok_or_else(|| invalid("each condition needs value, exists or revision"))? {
        Asked::Value(value) => Test::Equals(value),
        Asked::Exists(true) => Test::Exists,
        Asked::Exists(false) => Test::Absent,
        Asked::Revision(revision) => Test::Revision(revision),
    };
    Ok(Condition { key, test })
}

fn operation(v1::TxnOperation { key, action }: v1::TxnOperation) -> Result<Operation, Status> {
    use v1::txn_operation::{Action as Asked, Put};
    let action = match action.ok_or_else(|| invalid("each operation needs get, put, delete or add"))? {
        Asked::Get(_) => Action::Get,
        Asked::Put(Put { value, ttl_ms }) => Action::Put { value, ttl_ms },
        Asked::Delete(_) => Action::Delete,
        Asked::Add(delta) => Action::Add(delta),
    };
    Ok(Operation { key, action })
}

fn result(reply: Reply) -> v1::TxnResult {
    let empty = v1::TxnResult::default();
    match reply {
        Reply::Value(Some(found)) => v1::TxnResult {
            value: Some(found.value),
            revision: found.revision,
            expires_at_ms: found.expires_at,
            ..empty
        },
        Reply::Value(None) => v1::TxnResult { revision: Some(0), ..empty },
        Reply::Deleted(deleted) => v1::TxnResult { deleted: Some(deleted), ..empty },
        Reply::Sum(sum) => v1::TxnResult { sum: Some(sum), ..empty },
        // `Stored` has no data.
        _ => empty,
    }
}

/// The codes for additions are those of `Kv/Increment`.
fn status(refusal: Refusal) -> Status {
    let code = match refusal {
        Refusal::NotANumber(_) => Code::FailedPrecondition,
        Refusal::Overflow(_) => Code::OutOfRange,
        _ => Code::InvalidArgument,
    };
    refused(code, refusal.to_string())
}
