//! Commands for unique names.

use std::io::Read;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use serde_json::Value;
use slipring_apps::names::VALUE_BYTES_MAX;
use slipring_client::output::{note, say, visible};
use slipring_security::Secret;

use super::{Answer, Client, at, escape, plain, table};

/// With other clusters to turn to, a node gets only this time. It gives up on a name sooner.
const ANSWER_TIME: Duration = Duration::from_secs(8);

#[derive(Subcommand)]
pub(crate) enum NamesCommand {
    /// Take a name. The exit code is 1 if another request has it.
    Put {
        name: String,
        /// The value, or - to read it from the input. At most 64 KiB.
        value: String,
        /// The id of the request. After an unknown outcome, the same id learns that outcome on any cluster. Default: a random one.
        #[arg(long, value_name = "ID")]
        request_id: Option<String>,
    },
    /// Print the value of a name. The exit code is 1 if the name is free.
    Get {
        name: String,
        /// Ask only one cluster, which may not know a new name yet.
        #[arg(long)]
        local: bool,
    },
    /// Show the state of a name in one cluster: its owner, or the request that has the cluster's vote.
    Inspect { name: String },
    /// Print the names that one cluster knows, one in each line.
    List {
        /// Print those that have a vote and no decision yet.
        #[arg(long, conflicts_with = "lost")]
        reserved: bool,
        /// Print those that this cluster had given to another owner than its federation, as before it joined.
        #[arg(long)]
        lost: bool,
    },
}

impl NamesCommand {
    /// Returns `false` if the name is taken, or free.
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<bool> {
        let port = client
            .port
            .with_timeout(|limit| if client.port.is_list() { limit.min(ANSWER_TIME) } else { limit });
        let client = &Client { port, is_json: client.is_json };
        match self {
            Self::Put { name, value, request_id } => put(client, &name, &value, request_id),
            Self::Get { name, local } => {
                let route = if client.is_json { "v1/names" } else { "store" };
                let answer = client.ask("GET", &format!("/{route}/{}?local={local}", escape(&name)), None)?;
                match answer.status {
                    200 if client.is_json => say!("{}", answer.json()?),
                    200 => client.print("value", &answer.body)?,
                    404 => note!("{}", answer.error()),
                    _ => bail!(answer.error()),
                }
                Ok(answer.status == 200)
            }
            Self::Inspect { name } => inspect(client, &name),
            Self::List { reserved: true, .. } => list(client, "reserved"),
            Self::List { lost, .. } => list(client, if lost { "lost" } else { "stored" }),
        }
    }
}

fn put(client: &Client, name: &str, value: &str, id: Option<String>) -> anyhow::Result<bool> {
    let mut bytes = value.as_bytes().to_vec();
    if value == "-" {
        bytes.clear();
        std::io::stdin()
            .take(VALUE_BYTES_MAX as u64 + 1)
            .read_to_end(&mut bytes)
            .context("cannot read the input")?;
        ensure!(
            bytes.len() <= VALUE_BYTES_MAX,
            "the input has more than {VALUE_BYTES_MAX} bytes; nothing was done"
        );
    }
    let id = id
        .or_else(|| Some(Secret::random()?.token_id().to_string()))
        .context("the system has no random numbers")?;
    let path = format!("/v1/names/{}?request_id={}", escape(name), escape(&id));
    let advised = |error: String| anyhow::anyhow!("{error}; to learn the outcome, add --request-id {id}");
    let response =
        client.port.put_idempotent(&path, &bytes).map_err(|error| advised(format!("{error:#}")))?;
    let answer = Answer { status: response.status().as_u16(), body: response.into_body() };
    match answer.status {
        201 | 409 if client.is_json => say!("{}", String::from_utf8_lossy(&answer.body)),
        201 => say!("ok"),
        409 => note!("{}", answer.error()),
        500.. => return Err(advised(answer.error())),
        _ => bail!(answer.error()),
    }
    Ok(answer.status == 201)
}

fn inspect(client: &Client, name: &str) -> anyhow::Result<bool> {
    let found = client.ask_json("GET", &format!("/v1/names/{}?inspect=true", escape(name)), None)?;
    let mut table =
        table(&["state", "value", "region", "cluster", "node", "time"]).optional(&["time", "node"]);
    let states = ["stored", "reserved", "former"].map(|state| (state, at(&found, &format!("/{state}"))));
    for (state, owner) in states.iter().filter(|(_, owner)| !owner.is_null()) {
        let value =
            owner.get("value").map_or_else(|| format!("base64 {}", plain(at(owner, "/value_base64"))), plain);
        let [cluster, node] = ["/cluster", "/node"].map(|id| format!("{:.8}", plain(at(owner, id))));
        table.add_row([
            (*state).to_owned(),
            value,
            plain(at(owner, "/region")),
            cluster,
            node,
            super::plain_time(at(owner, "/at_ms")),
        ]);
    }
    let is_known = states.iter().any(|(_, owner)| !owner.is_null());
    match is_known || client.is_json {
        true => client.show(&found, &table)?,
        false => note!("this cluster has neither a vote nor a decision for the name"),
    }
    Ok(is_known)
}

fn list(client: &Client, state: &str) -> anyhow::Result<bool> {
    let path = |cursor| format!("/v1/names?state={state}&cursor={cursor}");
    let mut page = client.ask_json("GET", &path(0), None)?;
    loop {
        for name in at(&page, "/names").as_array().into_iter().flatten() {
            say!("{}", if client.is_json { name.to_string() } else { visible(&plain(name)) });
        }
        let Some(cursor) = page.get("cursor").and_then(Value::as_u64) else { return Ok(true) };
        page = client.ask_json("GET", &path(cursor), None)?;
    }
}
