//! The methods of a gRPC service, without the types of their messages.
//!
//! tonic frames the messages and enforces their limits. Its generated servers compile that code again for each method,
//! and a table shares one copy. `cargo xtask fix` generates the table of each service from its proto.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request as HttpRequest;
use axum::response::{IntoResponse, Response as HttpResponse};
use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use prost::Message;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tower::service_fn;

type Responding<'a, R> = BoxFuture<'a, Result<Response<R>, Status>>;
type Messages<R> = BoxStream<'static, Result<R, Status>>;
type Handler<R> = Box<dyn Fn(Request<Bytes>) -> Responding<'static, R> + Send + Sync>;
type AnyMessage = Box<dyn Encode>;

/// One gRPC service.
pub struct MethodTable {
    pub(super) name: &'static str,
    methods: Vec<(&'static str, Method)>,
    request_bytes_max: Option<usize>,
    response_bytes_max: Option<usize>,
}

enum Method {
    Unary(Handler<AnyMessage>),
    Streaming(Handler<Messages<AnyMessage>>),
}

impl MethodTable {
    /// A service with a full name such as `slipring.v1.Kv`, and no methods yet.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        Self { name, methods: Vec::new(), request_bytes_max: None, response_bytes_max: None }
    }

    /// Limits request messages. tonic's default is 4 MiB.
    #[must_use]
    pub fn request_bytes_max(self, bytes: usize) -> Self {
        Self { request_bytes_max: Some(bytes), ..self }
    }

    /// Limits response messages, which have no limit by default.
    #[must_use]
    pub fn response_bytes_max(self, bytes: usize) -> Self {
        Self { response_bytes_max: Some(bytes), ..self }
    }

    /// Adds a method with one response.
    pub fn unary<T: Send + Sync + 'static, Q: Message + Default + 'static, R: Message + 'static>(
        &mut self,
        name: &'static str,
        service: &Arc<T>,
        method: fn(&T, Request<Q>) -> Responding<'_, R>,
    ) {
        self.methods.push((name, Method::Unary(handler(service, method, erase))));
    }

    /// Adds a method with a stream of responses.
    pub fn streaming<T: Send + Sync + 'static, Q: Message + Default + 'static, R: Message + 'static>(
        &mut self,
        name: &'static str,
        service: &Arc<T>,
        method: fn(&T, Request<Q>) -> Responding<'_, Messages<R>>,
    ) {
        let handler = handler(service, method, |messages| messages.map_ok(erase).boxed());
        self.methods.push((name, Method::Streaming(handler)));
    }

    pub(super) fn into_router(self) -> Router {
        let path = format!("/{}/{{*method}}", self.name);
        let table = Arc::new(self);
        let respond = move |request| {
            let table = Arc::clone(&table);
            Box::pin(async move { Ok(table.respond(request).await) })
        };
        Router::new().route_service(&path, service_fn(respond))
    }

    async fn respond(&self, request: HttpRequest) -> HttpResponse {
        // The path is `/SERVICE/METHOD`.
        let asked = request.uri().path().get(self.name.len() + 2..);
        let Some((_, method)) = self.methods.iter().find(|(name, _)| Some(*name) == asked) else {
            return Status::unimplemented("").into_http();
        };
        let mut grpc = Grpc::new(ErasedCodec)
            .apply_max_message_size_config(self.request_bytes_max, self.response_bytes_max);
        let response = match method {
            Method::Unary(handler) => grpc.unary(service_fn(handler), request).await,
            Method::Streaming(handler) => grpc.server_streaming(service_fn(handler), request).await,
        };
        response.into_response()
    }
}

/// Decodes the request of a method, and erases the type of its response.
fn handler<T: Send + Sync + 'static, Q: Message + Default + 'static, R: 'static, E: 'static>(
    service: &Arc<T>,
    method: fn(&T, Request<Q>) -> Responding<'_, R>,
    erase: fn(R) -> E,
) -> Handler<E> {
    let service = Arc::clone(service);
    Box::new(move |request| {
        let service = Arc::clone(&service);
        Box::pin(async move { Ok(method(&service, decode(request)?).await?.map(erase)) })
    })
}

fn decode<Q: Message + Default>(request: Request<Bytes>) -> Result<Request<Q>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    let message = Q::decode(bytes).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(Request::from_parts(metadata, extensions, message))
}

fn erase(message: impl Message + 'static) -> AnyMessage {
    Box::new(message)
}

/// The part of [`Message`] that a trait object can offer.
trait Encode: Send {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode(buffer).expect("the buffer grows as needed");
    }
}

/// Passes requests on as bytes, and lets responses encode themselves.
struct ErasedCodec;

impl Codec for ErasedCodec {
    type Encode = AnyMessage;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for ErasedCodec {
    type Item = AnyMessage;
    type Error = Status;

    fn encode(&mut self, message: AnyMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.as_ref().encode_into(buffer);
        Ok(())
    }
}

impl Decoder for ErasedCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
