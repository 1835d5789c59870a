//! Commands for audit logs.

mod history;
mod verify;

use std::io::Read;

use anyhow::{Context, bail};
use clap::Subcommand;
use serde_json::json;
use slipring_apps::logs::tlog::bundle::ENTRY_BYTES_MAX;
use slipring_apps::logs::tlog::{ConsistencyProof, InclusionProof};
use slipring_apps::logs::{BUCKET_LOG_PREFIX, CLUSTER_LOG};
use slipring_client::output::{note, say};
use slipring_http::bytes_field;

use super::{Answer, Client, at, escape, plain, table};

pub(crate) use history::History;
pub(super) use verify::read_verified;

#[derive(Subcommand)]
pub(crate) enum LogCommand {
    /// Append an entry, and print its index. With --json, also print its proof. The first entry creates the log.
    Append {
        /// The name of the log: letters, digits, '.', '_' and '-'.
        log: String,
        /// The entry, or - to read it from the input. At most 65,535 bytes.
        text: String,
    },
    /// Print an entry. The exit code is 1 if the log does not have it.
    Get {
        log: String,
        /// The first entry has index 0.
        index: u64,
    },
    /// Print the proof that a log has an entry, or that it has only grown. `slipring log verify` checks it without a node.
    Prove {
        log: String,
        /// The index of the entry. The proof contains the entry.
        #[arg(required_unless_present = "from")]
        index: Option<u64>,
        /// Prove that the log still begins with the entries of a checkpoint with this size.
        #[arg(long, value_name = "COUNT", conflicts_with_all = ["index", "witnessed"])]
        from: Option<u64>,
        /// Use the latest checkpoint that other clusters of the federation have signed.
        #[arg(long)]
        witnessed: bool,
    },
    /// Check a proof without a node, or check all entries of a log. The exit code is 1 if the check fails.
    Verify(verify::Verifying),
    /// Print the signed checkpoint of a log. Keep it, to check later that the log has only grown.
    Checkpoint {
        log: String,
        /// Print the latest checkpoint that other clusters of the federation have signed.
        #[arg(long)]
        witnessed: bool,
    },
    /// Print the public key of a log. Without a log, print the key with which this cluster signs as a witness.
    Key { log: Option<String> },
    /// List the logs with their sizes.
    List,
    /// Begin the log _cluster, with the changes of the layout and the users. The first use of any log also begins it.
    Enable {
        /// Also log each change of this strong bucket, in the log _bucket.NAME.
        #[arg(long, value_name = "NAME")]
        bucket: Option<String>,
        /// Also log the values, for `slipring history`. They can never be removed from the log.
        #[arg(long, requires = "bucket")]
        values: bool,
    },
    /// End the log of a bucket's changes. Its entries stay.
    Disable {
        /// The bucket.
        #[arg(long, value_name = "NAME")]
        bucket: String,
    },
}

impl LogCommand {
    /// Returns `false` if the log or the entry is missing.
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<bool> {
        let of_bucket = |bucket| format!("{BUCKET_LOG_PREFIX}{bucket}");
        match self {
            Self::Append { log, text } => append(client, &log, &text)?,
            Self::Get { log, index } => return get(client, &log, index),
            Self::Prove { log, index: Some(index), witnessed, .. } => prove(client, &log, index, witnessed)?,
            Self::Prove { log, from, .. } => {
                let proof: ConsistencyProof =
                    text(client, &log, &format!("/consistency/{}", from.unwrap_or(0)))?.parse()?;
                let (old, size, proof) = (proof.old_size, proof.checkpoint.claimed().size, proof.to_string());
                print(client, &json!({ "old_size": old, "size": size, "proof": proof }), &proof)?;
            }
            Self::Verify(verifying) => verifying.run(client)?,
            Self::Checkpoint { log, witnessed } => {
                let note = text(client, &log, &format!("/checkpoint?witnessed={witnessed}"))?;
                print(client, &json!({ "checkpoint": note }), &note)?;
            }
            Self::Key { log } => key(client, log.as_deref())?,
            Self::List => list(client)?,
            Self::Enable { bucket, values } => {
                let route = if values { "/enable?values=true" } else { "/enable" };
                let log = bucket.map_or_else(|| CLUSTER_LOG.to_owned(), of_bucket);
                client.done(&client.ask("POST", &path(&log, route), None)?)?;
            }
            Self::Disable { bucket } => {
                client.done(&client.ask("POST", &path(&of_bucket(bucket), "/disable"), None)?)?
            }
        }
        Ok(true)
    }
}

fn append(client: &Client, log: &str, text: &str) -> anyhow::Result<()> {
    let response =
        client.port.ask_as("application/octet-stream", ("POST", &path(log, "/entries")), &entry_of(text)?)?;
    let appended = Answer { status: response.status().as_u16(), body: response.into_body() }.json()?;
    print(client, &appended, &plain(at(&appended, "/index")))
}

fn get(client: &Client, log: &str, index: u64) -> anyhow::Result<bool> {
    let answer = client.ask("GET", &path(log, &format!("/entries/{index}")), None)?;
    match answer.status {
        200 if client.is_json => {
            let (field, entry) = bytes_field("entry", &answer.body);
            say!("{}", json!({ "index": index, field: entry }));
        }
        200 => client.print("entry", &answer.body)?,
        404 => note!("{}", answer.error()),
        _ => bail!(answer.error()),
    }
    Ok(answer.status == 200)
}

fn prove(client: &Client, log: &str, index: u64, witnessed: bool) -> anyhow::Result<()> {
    let mut proof: InclusionProof =
        text(client, log, &format!("/proof/{index}?witnessed={witnessed}"))?.parse()?;
    proof.extra = Some(bytes(client, log, &format!("/entries/{index}"))?);
    let (size, proof) = (proof.checkpoint.claimed().size, proof.to_string());
    print(client, &json!({ "index": index, "size": size, "proof": proof }), &proof)
}

fn key(client: &Client, log: Option<&str>) -> anyhow::Result<()> {
    let (path, field) = log.map_or(("/v1/logs".to_owned(), "/witness_key"), |log| (path(log, ""), "/key"));
    let answer = client.ask_json("GET", &path, None)?;
    let key = at(&answer, field)
        .as_str()
        .context("the cluster has no key yet; `slipring log enable` creates it")?;
    print(client, &json!({ "key": key }), key)
}

fn list(client: &Client) -> anyhow::Result<()> {
    let (answer, mut table) = (client.ask_json("GET", "/v1/logs", None)?, table(&["log", "entries"]));
    for log in at(&answer, "/logs").as_array().into_iter().flatten() {
        table.add_row(["/name", "/size"].map(|field| plain(at(log, field))));
    }
    client.show(&answer, &table)
}

/// The bytes of an argument, or those of the input for `-`.
fn entry_of(text: &str) -> anyhow::Result<Vec<u8>> {
    if text != "-" {
        return Ok(text.into());
    }
    // One byte more lets the node refuse a long input.
    let (mut bytes, mut input) = (Vec::new(), std::io::stdin().take(ENTRY_BYTES_MAX as u64 + 1));
    input.read_to_end(&mut bytes).context("cannot read the input")?;
    Ok(bytes)
}

fn print(client: &Client, json: &serde_json::Value, text: &str) -> anyhow::Result<()> {
    match client.is_json {
        true => say!("{json}"),
        false => say!("{}", text.trim_end_matches('\n')),
    }
    Ok(())
}

fn text(client: &Client, log: &str, rest: &str) -> anyhow::Result<String> {
    String::from_utf8(bytes(client, log, rest)?).context("the response of the node is no text")
}

fn bytes(client: &Client, log: &str, rest: &str) -> anyhow::Result<Vec<u8>> {
    let answer = client.ask("GET", &path(log, rest), None)?;
    if answer.status == 200 { Ok(answer.body) } else { bail!(answer.error()) }
}

fn path(log: &str, rest: &str) -> String {
    format!("/v1/logs/{}{rest}", escape(log))
}
