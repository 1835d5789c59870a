//! Commands for the conflict journal.

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use clap::Subcommand;
use serde_json::Value;
use slipring_client::output::{explain, note, say, visible};

use super::{Client, at, escape, few, plain, table, time};

/// The most characters of a value in a list.
const SHOWN_CHARS_MAX: usize = 40;

#[derive(Subcommand)]
pub(crate) enum ConflictsCommand {
    /// List the values that `latest` has discarded, the latest first. Each is kept for seven days, or until newer ones need its room.
    List {
        /// Only those of this key.
        key: Option<String>,
        /// Only those of this bucket.
        #[arg(long)]
        bucket: Option<String>,
        /// The most conflicts to show, up to 1,000.
        #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
        limit: u16,
        /// Go on after an earlier list, which has printed this.
        #[arg(long)]
        cursor: Option<String>,
    },
    /// Print the whole value of a conflict. Its key and its times go to the standard error.
    Show {
        /// The id, as the list shows it.
        #[arg(value_parser = id)]
        id: String,
    },
    /// Write the value of a conflict again. The value that it replaces goes to the journal.
    Restore {
        /// The id, as the list shows it.
        #[arg(value_parser = id)]
        id: String,
    },
}

impl ConflictsCommand {
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<()> {
        let (answer, is_restored) = match self {
            Self::List { key, bucket, limit, cursor } => {
                let given = [("key", key), ("bucket", bucket), ("cursor", cursor)].into_iter();
                let query: String =
                    given.filter_map(|(name, value)| Some(format!("&{name}={}", escape(&value?)))).collect();
                return list(
                    client,
                    &client.ask_json("GET", &format!("/v1/conflicts?limit={limit}{query}"), None)?,
                );
            }
            Self::Show { id } => (client.ask_json("GET", &format!("/v1/conflicts/{id}"), None)?, false),
            Self::Restore { id } => {
                (client.ask_json("POST", &format!("/v1/conflicts/{id}/restore"), Some(b"{}"))?, true)
            }
        };
        let (key, bucket) = (place(&answer)?, plain(at(&answer, "/bucket")));
        if client.is_json {
            say!("{answer}");
        } else if is_restored {
            explain!(
                "restored {key} in bucket {bucket}; `slipring conflicts list` has the value that it replaced, if there was one"
            );
        } else {
            note!(
                "{key} in bucket {bucket}, written {}, lost to {}",
                moment(&answer, "/written_ms"),
                winner(&answer)
            );
            client.print("value", &bytes(&answer, "value")?.unwrap_or_default())?;
        }
        Ok(())
    }
}

fn id(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id
        .then(|| text.to_owned())
        .ok_or("the id of a conflict has 16 hexadecimal digits, as the list shows it")
}

fn list(client: &Client, page: &Value) -> anyhow::Result<()> {
    let conflicts = at(page, "/conflicts").as_array().map(Vec::as_slice).unwrap_or_default();
    let mut table =
        table(&["id", "bucket", "key", "value", "written", "lost to"]).optional(&["lost to", "written"]);
    for conflict in conflicts {
        let value =
            String::from_utf8_lossy(&bytes(conflict, "value")?.unwrap_or_default()).replace('\n', " ");
        let value = match value.chars().count() > SHOWN_CHARS_MAX {
            true => format!("{value:.SHOWN_CHARS_MAX$}… ({} bytes)", at(conflict, "/bytes")),
            false => value,
        };
        let [id, bucket] = ["/id", "/bucket"].map(|field| plain(at(conflict, field)));
        table.add_row([
            id,
            bucket,
            place(conflict)?,
            value,
            moment(conflict, "/written_ms"),
            winner(conflict),
        ]);
    }
    if conflicts.is_empty() && !client.is_json {
        say!("no conflicts");
    } else {
        client.show(page, &table)?;
    }
    if let Some(cursor) = at(page, "/cursor").as_str().filter(|_| !client.is_json) {
        explain!("there may be more: add --cursor {cursor}");
    }
    let silent: Vec<String> = at(page, "/silent_nodes")
        .as_array()
        .into_iter()
        .flatten()
        .map(|node| format!("{:.8}", plain(node)))
        .collect();
    if !silent.is_empty() {
        note!("slipring: node {} does not answer, and may have further conflicts", few(&silent));
    }
    Ok(())
}

/// The key, and its member or subkey.
fn place(conflict: &Value) -> anyhow::Result<String> {
    let text = |name| {
        Ok::<_, anyhow::Error>(
            bytes(conflict, name)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()),
        )
    };
    let part = text("member")?.or(text("subkey")?).map(|part| format!(" [{part}]"));
    Ok(visible(&(text("key")?.unwrap_or_default() + &part.unwrap_or_default())))
}

fn winner(conflict: &Value) -> String {
    format!("a {} at {}", plain(at(conflict, "/lost_to")), moment(conflict, "/winner_written_ms"))
}

fn moment(conflict: &Value, field: &str) -> String {
    time(at(conflict, field).as_u64().unwrap_or(0))
}

fn bytes(conflict: &Value, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    let text = |name: &str| conflict.get(name).and_then(Value::as_str);
    let decoded = text(&format!("{name}_base64")).map(|text| BASE64_URL_SAFE_NO_PAD.decode(text)).transpose();
    Ok(decoded.context("the node is of another version")?.or_else(|| text(name).map(Into::into)))
}
