//! The HTTP routes of blobs.

mod content;

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use slipring_blobs::{
    Balances, BlobBucket, BlobError, BlobStatus, Blobs, DEFAULT_BUCKET, Hash, Info, LIST_MAX, Ledger,
    Listing, Receipt, Tally, Transfer,
};
use slipring_http::{Failure, JsonBody, KeyEncoding, Parameters, Routes, base64, erased, grpc, parse_json};
use slipring_model::NodeId;
use slipring_node::Node;
use slipring_node::accounts::{Right, check};

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
const OPENAPI: &str = include_str!("http/openapi.json");

pub(crate) fn routes() -> Routes {
    let http = Router::new()
        .route("/v1/blobs", get(erased(status)))
        .route("/v1/blobs/{bucket}", get(erased(list)).put(erased(create)).delete(erased(delete)))
        .route(
            "/v1/blobs/{bucket}/{*key}",
            get(erased(content::get)).put(erased(content::put)).delete(erased(content::delete)),
        )
        .route("/v1/credits", get(erased(credits)))
        .route("/v1/credits/balances", get(erased(balances)))
        .route("/v1/credits/transfers", post(erased(transfer)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    cursor: String,
    limit: Option<usize>,
    #[serde(default)]
    key_encoding: KeyEncoding,
}

#[derive(Serialize)]
struct Credits {
    at_ms: u64,
    nodes: Vec<NodeCredits>,
}

#[derive(Serialize)]
struct NodeCredits {
    audits: Tally,
    credits: u64,
    id: NodeId,
    is_trusted: bool,
    presence: f64,
    reputation: f64,
}

#[derive(Serialize)]
struct CreditBalances {
    balances: BTreeMap<String, u64>,
    rounds: u64,
    transfers: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewTransfer {
    /// A repeated request with this id transfers nothing.
    id: String,
    /// The paying account: user:NAME or node:ID. Default: the user of the request.
    from: Option<String>,
    /// The receiving account.
    to: String,
    /// The credits, in byte-hours.
    amount: u64,
}

#[derive(Serialize)]
struct TransferReply {
    amount: u64,
    from: String,
    id: String,
    index: u64,
    is_repeat: bool,
    to: String,
}

#[derive(Serialize)]
struct CreatedBucket {
    name: String,
    number: u32,
}

#[derive(Serialize)]
struct BlobPage {
    blobs: Vec<BlobReply>,
    cursor: Option<String>,
}

#[derive(Serialize)]
struct BlobReply {
    bytes: u64,
    etag: String,
    modified_ms: u64,
    name: String,
    root: Hash,
}

/// The state of the blobs.
///
/// # Operation
/// - 200: code for new blobs, buckets with their last survey, and nodes with their shards.
async fn status(State(node): State<Node>) -> Result<Json<BlobStatus>, Failure> {
    Ok(Json(Blobs::of(&node)?.status().await?))
}

/// The reputation and the credits of the nodes.
///
/// # Operation
/// - 200: at_ms of the last round, and nodes with id, reputation, presence, is_trusted, credits in byte-hours, and
///   audits.
async fn credits(State(node): State<Node>) -> Result<Json<Credits>, Failure> {
    Ok(Json(credits_of(&Blobs::of(&node)?.credits().await?)))
}

/// The balances of the accounts that have credits.
///
/// # Operation
/// - 200: balances in byte-hours, and the numbers of rounds and transfers from which they follow. A user that may not
///   see the state of the cluster gets only its own balance.
/// - 503: The bucket of the logs does not answer.
async fn balances(State(node): State<Node>) -> Result<Json<CreditBalances>, Failure> {
    let Balances { accounts, rounds, transfers } = Blobs::of(&node)?.accounts().balances().await?;
    Ok(Json(CreditBalances { balances: accounts, rounds, transfers }))
}

/// Transfers credits, at most once for each id.
///
/// # Operation
/// - Body [`NewTransfer`]
/// - 200: The transfer, with its index in the log _transfers. is_repeat is true if an earlier request has made it.
/// - 400: An account, the id or the amount is invalid.
/// - 403: The user does not own the paying account.
/// - 409: The account has too few credits, or the id belongs to a different transfer.
/// - 503: This request has transferred nothing.
/// - 504: The transfer may have happened: repeat it with the same id.
async fn transfer(
    State(node): State<Node>,
    JsonBody(body): JsonBody,
) -> Result<Json<TransferReply>, Failure> {
    let NewTransfer { id, from, to, amount } = parse_json(&body).map_err(|error| {
        Failure::invalid(format!("a transfer needs id, to, and a whole amount from 1 on: {error}"))
    })?;
    let Receipt { transfer, is_repeat } =
        Blobs::of(&node)?.accounts().transfer(&id, from.as_deref(), &to, amount).await?;
    let Transfer { amount, from, id, index, to, .. } = transfer;
    Ok(Json(TransferReply { amount, from, id, index, is_repeat, to }))
}

/// A ledger as JSON, with its scores from 0 to 1.
#[must_use]
pub fn standings(ledger: &Ledger) -> Value {
    serde_json::to_value(credits_of(ledger)).expect("credits are plain data")
}

fn credits_of(ledger: &Ledger) -> Credits {
    let nodes = ledger.nodes.iter().map(|(id, standing)| {
        let [reputation, presence] = [standing.reputation, standing.presence].map(|score| score as f64 / 1e9);
        NodeCredits {
            audits: standing.audits,
            credits: standing.credits,
            id: *id,
            is_trusted: standing.is_trusted(),
            presence,
            reputation,
        }
    });
    Credits { at_ms: ledger.at_ms, nodes: nodes.collect() }
}

/// Creates a bucket of blobs, unless it exists.
///
/// # Operation
/// - 200: Its name and number.
/// - 409: A bucket with other data has the name.
async fn create(State(node): State<Node>, Path(name): Path<String>) -> Result<Json<CreatedBucket>, Failure> {
    let bucket = Blobs::of(&node)?.create_bucket(&name).await.map_err(failure)?;
    Ok(Json(CreatedBucket { name, number: node.layout().databases().number_of(bucket.id()) }))
}

/// Deletes a bucket without blobs.
///
/// # Operation
/// - 204: Deleted.
/// - 404: No such bucket.
/// - 409: It still has blobs.
async fn delete(State(node): State<Node>, Path(name): Path<String>) -> Result<StatusCode, Failure> {
    let existed = Blobs::of(&node)?.delete_bucket(&name).await.map_err(failure)?;
    existed.then_some(StatusCode::NO_CONTENT).ok_or_else(no_bucket)
}

/// Lists blobs in the order of their names.
///
/// # Operation
/// - Query `prefix`: The beginning of the names.
/// - Query `cursor`: The cursor of the last page.
/// - Query `limit`: The most blobs. `{ type = "integer", minimum = 1, maximum = 1000, default = 1000 }`
/// - Query `key_encoding`: The encoding of names. `{ enum = ["text", "base64"], default = "text" }`
/// - 200: blobs, each with name, bytes, root, etag and modified_ms, and the cursor of the next page, which is null at
///   the end.
/// - 404: No such bucket.
///
/// # Parameters of all methods
/// - Path `bucket`: A bucket of blobs. The first upload to the bucket blobs creates it.
async fn list(
    State(node): State<Node>,
    Path(name): Path<String>,
    Parameters(query): Parameters<ListQuery>,
) -> Result<Json<BlobPage>, Failure> {
    let from = base64::decode(query.cursor.as_bytes())
        .ok_or_else(|| Failure::invalid("the cursor is not that of a page"))?;
    let prefix = match query.key_encoding {
        KeyEncoding::Text => query.prefix.into_bytes(),
        KeyEncoding::Base64 => base64::decode(query.prefix.as_bytes())
            .ok_or_else(|| Failure::invalid("the prefix is not base64"))?,
    };
    let listing = match find(&node, &name, Right::List)? {
        Some(bucket) => {
            bucket.list(&prefix, &from, query.limit.unwrap_or(LIST_MAX).max(1)).await.map_err(failure)?
        }
        None if name == DEFAULT_BUCKET => Listing { blobs: Vec::new(), next: None },
        None => return Err(no_bucket()),
    };
    let blobs = listing.blobs.iter().map(|(name, info)| match query.key_encoding {
        KeyEncoding::Text => described(&String::from_utf8_lossy(name), info),
        KeyEncoding::Base64 => described(&base64::encode(name), info),
    });
    Ok(Json(BlobPage { blobs: blobs.collect(), cursor: listing.next.map(|name| base64::encode(&name)) }))
}

/// Only a caller with the right learns that a bucket is missing.
fn find(node: &Node, name: &str, right: Right) -> Result<Option<BlobBucket>, Failure> {
    let bucket = Blobs::of(node)?.bucket(name);
    check(right, bucket.as_ref().map(BlobBucket::id), &[], &[])?;
    Ok(bucket)
}

fn described(name: &str, Info { bytes, root, modified_ms, attributes }: &Info) -> BlobReply {
    BlobReply {
        bytes: *bytes,
        etag: attributes.etag.clone(),
        modified_ms: *modified_ms,
        name: name.to_owned(),
        root: *root,
    }
}

fn failure(error: BlobError) -> Failure {
    let status = match error {
        BlobError::Condition | BlobError::NoBlob => {
            return Failure::new(StatusCode::PRECONDITION_FAILED, "conflict", error.to_string());
        }
        BlobError::Name => StatusCode::URI_TOO_LONG,
        BlobError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        other => return slipring_model::Error::from(other).into(),
    };
    Failure::new(status, "invalid", error.to_string())
}

fn no_bucket() -> Failure {
    Failure::not_found("no bucket of blobs has this name; create it with `slipring blob create-bucket`")
}
