//! The way of each request: its limits, its login, its operation, and its response.

use std::sync::Arc;

use axum::body::Body;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, Method, Request};
use slipring_blobs::{BlobBucket, Blobs};
use slipring_http::{Client, Protocol};
use slipring_node::accounts::with_caller;
use slipring_node::{Internals, Node};

use crate::addressing::Addressing;
use crate::call::{Access, Call};
use crate::cors::Admission;
use crate::error::{Code, Result};
use crate::form::Form;
use crate::login::Login;
use crate::metrics::{self, Metrics};
use crate::operation::Operation;
use crate::request_body::RequestBody;
use crate::response::Response;
use crate::text::header;
use crate::{acl, attributes, buckets, deletion, download, listing, multipart, settings, upload};

const PREFLIGHT_VARY: &str = "Origin, Access-Control-Request-Method, Access-Control-Request-Headers";

struct Gateway {
    node: Node,
    addressing: Addressing,
    metrics: Metrics,
}

/// The protocol of S3 on the blobs of a node, for a [`slipring_http::SidePort`]. Call this at most once for a node, because it
/// adds the metrics of the port.
#[must_use]
pub fn protocol(node: &Node, addressing: Addressing) -> Arc<dyn Protocol> {
    Arc::new(Gateway { node: node.clone(), addressing, metrics: Metrics::register(node) })
}

impl Protocol for Gateway {
    fn answer(
        self: Arc<Self>,
        request: Request<Body>,
        client: Client,
    ) -> BoxFuture<'static, http::Response<Body>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let method = head.method.clone();
            let address = client.address;
            let id = hex::encode(self.node.random::<8>()).to_ascii_uppercase();
            let mut body = RequestBody::new(body, &head.headers);
            let mut admission = None;
            let response =
                self.serve(head, &mut body, client, &mut admission).await.unwrap_or_else(|error| {
                    metrics::note(&error, format_args!("{method} from {address}, request {id}"));
                    Response::of_error(&error, &id)
                });
            // Without `Vary`, a cache would give a script the copy that an image got without the CORS headers.
            let response = response
                .sandboxed()
                .with_all(admission.unwrap_or_default())
                .with("vary", if method == Method::OPTIONS { PREFLIGHT_VARY } else { "Origin" })
                .with("x-amz-request-id", id);
            // After an unread body, the begin of the next request is unknown.
            if body.discard().await { response.0 } else { response.with("connection", "close").0 }
        })
    }
}

impl Gateway {
    /// Sets `admission` early, because a page needs the CORS headers to read an error too.
    async fn serve(
        &self,
        mut head: Parts,
        body: &mut RequestBody,
        mut client: Client,
        admission: &mut Option<Admission>,
    ) -> Result<Response> {
        let node = &self.node;
        let internals = Internals::of(node);
        client.overload.take().map_or(Ok(()), Err)?;
        if !matches!(head.method, Method::GET | Method::HEAD) {
            internals.check_not_stalled(internals.stalls().count())?;
        }
        let blobs = Blobs::of(node)?;
        let target = self.addressing.target(&head)?;
        let bucket = blobs.bucket(&target.bucket);
        if head.method == Method::OPTIONS {
            *admission = Some(preflight(bucket.as_ref(), &head.headers).await?);
            return Ok(Response::ok());
        }
        if let Some((bucket, origin)) = bucket.as_ref().zip(header(&head.headers, "origin")) {
            *admission = settings::cors(bucket).await?.admit(origin, head.method.as_str(), "");
        }
        // The revision is read first, so that a change during the login leads to another check.
        let revision = internals.accounts().revision();
        let login = Login { node, client: &client, target: &target, bucket: bucket.as_ref() };
        let (mut signed, signer) = login.by_signature(&mut head)?;
        let operation = Operation::of(&head.method, &target, &head.headers)?;
        let mut form = None;
        if operation == Operation::PostObject {
            if signed.is_some() {
                return Err(Code::InvalidArgument
                    .because("a form has its signature in its fields, not in a header or the URL"));
            }
            let begun = Form::begin(&head.headers, body).await?;
            signed = login.by_form(&begun.fields)?;
            form = Some(begun);
        }
        let caller = login.caller(signed, operation).await?;
        let seat = internals.quotas().map(|quotas| quotas.seat(caller.name())).transpose()?;
        seat.as_ref().map_or(Ok(()), |seat| seat.count_request())?;
        self.metrics.count(operation);
        let access = Access { node: node.clone(), caller: caller.clone(), revision, seat };
        let call = Call { blobs, access, target, headers: head.headers, body, signer, is_tls: client.is_tls };
        with_caller(caller, run(operation, call, form)).await
    }
}

/// Answers a browser that asks whether a page may send a request. It has no login, so it does not learn whether the bucket exists.
async fn preflight(bucket: Option<&BlobBucket>, headers: &HeaderMap) -> Result<Admission> {
    let Some((origin, method)) =
        header(headers, "origin").zip(header(headers, "access-control-request-method"))
    else {
        return Err(Code::InvalidRequest
            .because("OPTIONS needs the headers Origin and Access-Control-Request-Method"));
    };
    let asked = header(headers, "access-control-request-headers").unwrap_or_default();
    let admission = match bucket {
        Some(bucket) => settings::cors(bucket).await?.admit(origin, method, asked),
        None => None,
    };
    admission.ok_or_else(|| {
        Code::AccessForbidden.because(format!(
            "no CORS rule of the bucket allows {method:.10} from the origin {origin:.200} with the headers [{asked:.200}]; \
             PutBucketCors adds one"
        ))
    })
}

async fn run(operation: Operation, call: Call<'_>, form: Option<Form>) -> Result<Response> {
    match operation {
        Operation::ListBuckets => buckets::list(&call),
        Operation::CreateBucket => buckets::create(call).await,
        Operation::HeadBucket => buckets::head(&call),
        Operation::DeleteBucket => buckets::delete(&call).await,
        Operation::GetBucketAcl => acl::of_bucket(&call),
        Operation::GetBucketLocation => buckets::setting(&call, "LocationConstraint"),
        Operation::GetBucketVersioning => buckets::setting(&call, "VersioningConfiguration"),
        Operation::GetBucketPolicyStatus => settings::policy_status(call).await,
        Operation::GetBucketSetting(setting) => settings::get(call, setting).await,
        Operation::PutBucketSetting(setting) => settings::put(call, setting).await,
        Operation::DeleteBucketSetting(setting) => settings::delete(call, setting).await,
        Operation::ListObjectVersions => listing::versions(call).await,
        Operation::ListObjects => listing::objects(call, false).await,
        Operation::ListObjectsV2 => listing::objects(call, true).await,
        Operation::DeleteObjects => deletion::many(call).await,
        Operation::PutObject => upload::put(call).await,
        Operation::PostObject => form.expect("the login has begun the form").upload(call).await,
        Operation::CopyObject => upload::copy(call).await,
        Operation::GetObject => download::get(call, true).await,
        Operation::HeadObject => download::get(call, false).await,
        Operation::GetObjectTagging => attributes::get_tags(call).await,
        Operation::PutObjectTagging => attributes::put_tags(call).await,
        Operation::DeleteObjectTagging => attributes::delete_tags(call).await,
        Operation::GetObjectAcl => acl::of_object(call).await,
        Operation::GetObjectAttributes => attributes::get(call).await,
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
