//! The route that serves the handles of a program without a node.

use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use serde::Deserialize;
use slipring_http::{Failure, JsonBody, KeyPath, Routes, base64, bucket_of, erased, grpc};
use slipring_node::{CallOptions, ClientMemory, Internals, Node};
use slipring_tasks::run_for;

use super::remote::effect;
use crate::body::{self, Bounded};
use crate::regions::Effect;

/// The route in OpenAPI 3.1. `cargo xtask fix` derives the file from the handler.
const OPENAPI: &str = include_str!("http/openapi.json");
const ARGUMENTS_MAX: usize = 65_536;
/// The memory of an argument besides its bytes.
const ARGUMENT_BYTES: usize = 128;
/// Well below the time after which a client takes the node for dead.
const WAIT_MAX: Duration = Duration::from_secs(2);

pub(crate) fn routes() -> Routes {
    let http = Router::new().route("/v1/collections/{bucket}/{*key}", post(erased(run)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CollectionCommand {
    /// The name of the Redis command. `{ example = "HLEN" }`
    command: String,
    /// The arguments after the key. `{ maxItems = 65536 }`
    arguments_base64: Bounded<String, ARGUMENTS_MAX>,
}

/// Runs a Redis command on one hash, set, sorted set or list, with the permissions of that command.
///
/// # Operation
/// - Tag: Keys
/// - Body [`CollectionCommand`]
/// - 200: The reply in RESP2. BLPOP waits for at most 2 s, and not at all with a timeout of 0.
/// - 400: The command has failed, or the route does not offer it. The error then lists the offered commands.
/// - 404: No such bucket.
/// - 503: Nothing was done.
/// - 504: The command may have been run.
///
/// # Parameters of all methods
/// - Path `bucket`: `{ example = "default" }`
/// - Path `key`: 1 to 4096 bytes, which may include slashes; any byte may be a %-escape. `{ maxLength = 4096 }`
/// - Query `key_encoding`: The encoding of the key in the path. `{ enum = ["text", "base64"], default = "text" }`
async fn run(
    State(node): State<Node>,
    path: KeyPath,
    user_memory: Option<Extension<ClientMemory>>,
    body: JsonBody,
) -> Result<Response, Failure> {
    let memory = user_memory.as_deref().unwrap_or(Internals::of(&node).client_memory());
    // An argument exists as text and as bytes while it is decoded.
    let _copies = memory.hold(2 * body.0.len())?;
    let CollectionCommand { command, arguments_base64: Bounded(arguments) } =
        body::read(&body, r#"{"command": "HGET", "arguments_base64": ["bmFtZQ"]}"#)?;
    let _arguments = memory.hold(ARGUMENT_BYTES * arguments.len())?;
    let is_read = effect(&command) == Effect::Read;
    let mut words = vec![command.into(), path.key];
    for argument in arguments {
        let decoded = run_for(argument.len(), || base64::decode(argument.as_bytes()));
        let invalid = || Failure::invalid("each argument must be base64; nothing was done");
        words.push(decoded.ok_or_else(invalid)?.into());
    }
    let bucket = bucket_of(&node, &path.bucket)?;
    let reply = slipring_redis::run_command(&node, bucket, words, CallOptions::default(), WAIT_MAX).await?;
    if is_read {
        // The port takes each `POST` for a write, and would send its response even without room.
        drop(memory.hold(reply.len())?);
    }
    Ok(reply.into_response())
}
