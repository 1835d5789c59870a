//! The gRPC service `slipring.v1.Kv`. Each call becomes one request for the application.

mod generated;
mod scan;

use bytes::Bytes;
use slipring_http::grpc::{
    self, Call, Deadline, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, Services, invalid, refused, services_of,
    wrong_response,
};
use slipring_model::limits;
use slipring_node::{Internals, Node};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

use super::KV;
use generated::v1;
use scan::Pages;
use slipring_kv::{Condition, Expiry, Precondition, Request as KvRequest, Response as KvResponse, Tags};

use super::ttl::Ttl;

/// The service, with its descriptors.
pub(super) fn services(node: &Node) -> Services {
    let kv = v1::KvService::into_table(Kv(node.clone()))
        .request_bytes_max(REQUEST_BYTES_MAX)
        .response_bytes_max(RESPONSE_BYTES_MAX);
    services_of(generated::DESCRIPTORS, vec![kv])
}

struct Kv(Node);

#[tonic::async_trait]
impl v1::KvService for Kv {
    async fn get(&self, request: Request<v1::GetRequest>) -> Result<Response<v1::GetResponse>, Status> {
        let (metadata, _, v1::GetRequest { bucket, key, options }) = request.into_parts();
        match self.call(&metadata, (&bucket, key), options, KvRequest::GetAll).await? {
            KvResponse::All { values, context, expires_at } => {
                let bytes = values.iter().map(Bytes::len).sum();
                let message = v1::GetResponse { values, context, expires_at_ms: expires_at };
                grpc::response(message, bytes, Internals::of(&self.0).client_memory())
            }
            _ => Err(wrong_response()),
        }
    }

    async fn put(&self, request: Request<v1::PutRequest>) -> Result<Response<v1::PutResponse>, Status> {
        let (metadata, _, put) = request.into_parts();
        let condition = condition_of(put.condition)?;
        if put.ttl_ms == Some(0) {
            return Err(invalid("ttl_ms must be above 0; omit it to use the bucket's own"));
        }
        let Ttl { expiry, start_ms } = Ttl::start(&self.0, put.ttl_ms);
        let (value, seen) = (put.value, put.context);
        let request =
            KvRequest::Set { value, expiry, condition, returns_previous: put.return_previous, seen };
        let call = Call::new(&self.0, &metadata, (&put.bucket, put.key), put.options)?;
        let response = call.with_ttl_start(start_ms).run(&self.0, &KV, request).await?;
        match super::strings::of_string(response).map_err(|error| invalid(error.message))? {
            KvResponse::Written { done: true, previous } => Ok(Response::new(v1::PutResponse { previous })),
            KvResponse::Written { done: false, .. } => Err(unmet(put.condition)),
            KvResponse::Conflict => Err(overtaken()),
            KvResponse::TooLarge => Err(too_large()),
            _ => Err(wrong_response()),
        }
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::DeleteResponse>, Status> {
        let (metadata, _, message) = request.into_parts();
        let v1::DeleteRequest { bucket, key, context, options, return_previous } = message;
        let request = if return_previous {
            let matches = context.map(|context| Tags::These(vec![context]));
            let only = Precondition { matches, matches_none: None };
            KvRequest::Replace { value: None, expiry: Expiry::Default, only }
        } else {
            KvRequest::Delete { seen: context }
        };
        match self.call(&metadata, (&bucket, key), options, request).await? {
            KvResponse::Written { done, previous } => {
                Ok(Response::new(v1::DeleteResponse { deleted: done, previous }))
            }
            KvResponse::Conflict => Err(overtaken()),
            _ => Err(wrong_response()),
        }
    }

    async fn increment(
        &self,
        request: Request<v1::IncrementRequest>,
    ) -> Result<Response<v1::IncrementResponse>, Status> {
        let (metadata, _, message) = request.into_parts();
        let v1::IncrementRequest { bucket, key, delta, options } = message;
        match self.call(&metadata, (&bucket, key), options, KvRequest::Add { delta }).await? {
            KvResponse::Integer(value) => Ok(Response::new(v1::IncrementResponse { value })),
            KvResponse::NotANumber => Err(refused(
                Code::FailedPrecondition,
                "the value is not a 64-bit integer; write an integer or delete the key, then retry",
            )),
            KvResponse::Overflow => {
                Err(refused(Code::OutOfRange, "the sum exceeds 64 bits; nothing was changed"))
            }
            _ => Err(wrong_response()),
        }
    }

    async fn scan(&self, request: Request<v1::ScanRequest>) -> Result<Response<Pages>, Status> {
        let deadline = Deadline::of(request.metadata())?;
        scan::pages(&self.0, deadline, request.into_inner()).map(Response::new)
    }
}

impl Kv {
    async fn call(
        &self,
        metadata: &MetadataMap,
        at: (&str, Bytes),
        options: Option<grpc::Options>,
        request: KvRequest,
    ) -> Result<KvResponse, Status> {
        let response = Call::new(&self.0, metadata, at, options)?.run(&self.0, &KV, request).await?;
        super::strings::of_string(response).map_err(|error| invalid(error.message))
    }
}

fn condition_of(condition: i32) -> Result<Condition, Status> {
    match v1::Condition::try_from(condition) {
        Ok(v1::Condition::Unspecified) => Ok(Condition::Always),
        Ok(v1::Condition::IfAbsent) => Ok(Condition::IfAbsent),
        Ok(v1::Condition::IfPresent) => Ok(Condition::IfPresent),
        Err(_) => Err(invalid(format!("this node does not know condition {condition}"))),
    }
}

fn unmet(condition: i32) -> Status {
    let found =
        if condition == v1::Condition::IfAbsent as i32 { "already has a value" } else { "has no value" };
    refused(Code::FailedPrecondition, format!("the key {found}; nothing was written"))
}

fn overtaken() -> Status {
    refused(Code::Aborted, "another client wrote the key after the context was read; read the key again")
}

fn too_large() -> Status {
    invalid(format!("the value is larger than {} bytes; nothing was written", limits::VALUE_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_condition_is_refused() {
        assert!(condition_of(3).is_err() && condition_of(-1).is_err());
    }
}
