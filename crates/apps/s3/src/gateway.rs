//! The way of each request: its limits, its login, its operation, and its response.
//!
//! A signed request runs for the user of its access key. One without a signature runs for the user `default` if that needs no
//! password, and if no web page can have sent it.

use std::sync::Arc;

use axum::body::Body;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request};
use slipring_blobs::Blobs;
use slipring_http::{Client, Protocol};
use slipring_node::Node;
use slipring_node::accounts::{Caller, KeyError, with_caller};

use crate::call::{Access, Call};
use crate::error::{Code, Result};
use crate::metrics::{self, Metrics};
use crate::operation::Operation;
use crate::request_body::RequestBody;
use crate::response::Response;
use crate::signature::{ChunkSigner, Signature};
use crate::target::Target;
use crate::{buckets, deletion, download, listing, multipart, upload};

struct Gateway {
    node: Node,
    metrics: Metrics,
}

/// The protocol of S3 on the blobs of a node, for a [`slipring_http::SidePort`]. Call this at most once for a node, because it
/// adds the metrics of the port.
#[must_use]
pub fn protocol(node: &Node) -> Arc<dyn Protocol> {
    Arc::new(Gateway { node: node.clone(), metrics: Metrics::register(node) })
}

impl Protocol for Gateway {
    fn answer(
        self: Arc<Self>,
        request: Request<Body>,
        client: Client,
    ) -> BoxFuture<'static, http::Response<Body>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let (method, address, mut body) =
                (head.method.clone(), client.address, RequestBody::new(body, &head.headers));
            let response = self.serve(head, &mut body, client).await.unwrap_or_else(|error| {
                metrics::note(&error, format_args!("{method} from {address}"));
                Response::from(&error)
            });
            // After an unread body, the begin of the next request is unknown.
            if body.discard().await { response.0 } else { response.with("connection", "close").0 }
        })
    }
}

impl Gateway {
    async fn serve(&self, mut head: Parts, body: &mut RequestBody, mut client: Client) -> Result<Response> {
        let node = &self.node;
        client.overload.take().map_or(Ok(()), Err)?;
        if !matches!(head.method, Method::GET | Method::HEAD) {
            node.check_not_stalled(node.stalls())?;
        }
        let target = Target::read(head.uri.path(), head.uri.query().unwrap_or_default())?;
        // The revision is read first, so that a change during the login leads to another check.
        let revision = node.accounts().revision();
        let (caller, signer) = self.log_in(&mut head, &target, &client)?;
        let seat = node.quotas().map(|quotas| quotas.seat(caller.name())).transpose()?;
        seat.as_ref().map_or(Ok(()), |seat| seat.count_request())?;
        let operation = Operation::of(&head.method, &target, &head.headers)?;
        self.metrics.count(operation);
        let access = Access { node: node.clone(), caller: caller.clone(), revision, seat };
        let call = Call { blobs: Blobs::of(node)?, access, target, headers: head.headers, body, signer };
        with_caller(caller, run(operation, call)).await
    }

    fn log_in(
        &self,
        head: &mut Parts,
        target: &Target,
        client: &Client,
    ) -> Result<(Caller, Option<ChunkSigner>)> {
        let (accounts, now_ms, address) =
            (self.node.accounts(), self.node.wall_ms(), client.address.to_string());
        let Some(signature) = Signature::read(head, target, now_ms / 1_000)? else {
            let unsigned = || {
                Code::AccessDenied
                    .because("this node needs a signed request; `slipring user key` creates a key")
            };
            let caller = accounts.anonymous(&address).ok_or_else(unsigned)?;
            return client
                .suspicion
                .map_or(Ok((caller, None)), |reason| Err(Code::AccessDenied.because(reason)));
        };
        let mut proof = None;
        let accepted = accounts.accept_access_key(signature.key_id(), now_ms, &address, |seed| {
            proof =
                self.node.access_key_secret(seed).and_then(|secret| signature.check(&secret, head, target));
            proof.is_some()
        });
        match accepted {
            Ok(caller) => Ok((caller, proof.and_then(|proof| proof.chunks))),
            Err(KeyError::Unknown) => Err(Code::InvalidAccessKeyId
                .because("the access key is unknown or has ended, or its user is disabled; `slipring user key` creates one")),
            Err(KeyError::Unproven) => Err(Code::SignatureDoesNotMatch
                .because("the signature is wrong; check the secret of the key, and that no proxy changes the host or the path")),
        }
    }
}

async fn run(operation: Operation, call: Call<'_>) -> Result<Response> {
    match operation {
        Operation::ListBuckets => buckets::list(&call),
        Operation::CreateBucket => buckets::create(&call).await,
        Operation::HeadBucket => buckets::head(&call),
        Operation::DeleteBucket => buckets::delete(&call).await,
        Operation::GetBucketLocation => buckets::setting(&call, "LocationConstraint"),
        Operation::GetBucketVersioning => buckets::setting(&call, "VersioningConfiguration"),
        Operation::ListObjects => listing::objects(call, false).await,
        Operation::ListObjectsV2 => listing::objects(call, true).await,
        Operation::DeleteObjects => deletion::many(call).await,
        Operation::PutObject => upload::put(call).await,
        Operation::CopyObject => upload::copy(call).await,
        Operation::GetObject => download::get(call, true).await,
        Operation::HeadObject => download::get(call, false).await,
        Operation::GetObjectTagging => download::tags(call).await,
        Operation::DeleteObject => deletion::one(call).await,
        Operation::CreateMultipartUpload => multipart::create(call).await,
        Operation::UploadPart => multipart::put_part(call).await,
        Operation::UploadPartCopy => multipart::copy_part(call).await,
        Operation::ListParts => multipart::list_parts(call).await,
        Operation::ListMultipartUploads => listing::uploads(call).await,
        Operation::CompleteMultipartUpload => multipart::complete(call).await,
        Operation::AbortMultipartUpload => multipart::abort(call).await,
    }
}
