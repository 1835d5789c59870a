//! `slipring history`: prints the changes of a key from the audit log of its bucket, each after the check of its proof.

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use slipring_apps::logs::tlog::{InclusionProof, VerifierKey, sha256};
use slipring_client::output::{note, say, visible};
use slipring_model::Slot;

use super::super::{Client, at, escape, plain, time};

#[derive(Args)]
pub(crate) struct History {
    key: String,
    /// The bucket.
    #[arg(long, default_value = "default")]
    bucket: String,
    /// Print the proof after each change. `slipring log verify` checks it without a node. JSON always has it.
    #[arg(long)]
    proofs: bool,
    /// The key of the log, from `slipring log key`. Default: the key that the node reports now.
    #[arg(long, value_name = "KEY")]
    log_key: Option<VerifierKey>,
}

#[derive(Deserialize)]
struct Page {
    entries: Vec<Proved>,
    is_behind: bool,
    log_key: String,
    next: u64,
    size: u64,
    /// A node of the previous release sends none, and stores each key in its own slot.
    slot: Option<u16>,
}

#[derive(Deserialize)]
struct Proved {
    entry: String,
    index: u64,
    proof: Option<String>,
}

/// What earlier entries mean for the next one.
struct Reader {
    slot: Slot,
    /// The shard of the key, since the last `begin` or `split`.
    shard: u8,
    parts: Vec<Vec<u8>>,
    changes: u64,
}

impl History {
    /// Returns `false` if the log has no change of the key.
    pub(crate) fn run(&self, client: &Client) -> anyhow::Result<bool> {
        let path = format!("/v1/history/{}/{}", escape(&self.bucket), escape(&self.key));
        let read = |from: u64| -> anyhow::Result<Page> {
            serde_json::from_value(client.ask_json("GET", &format!("{path}?from={from}"), None)?)
                .context("the node is of another version")
        };
        let mut page = read(0)?;
        let Page { size, is_behind, .. } = page;
        let key = self.log_key.clone().map_or_else(|| page.log_key.parse(), Ok)?;
        let slot = page.slot.map_or_else(|| Slot::of(self.key.as_bytes()), Slot);
        let mut reader = Reader { slot, shard: 0, parts: Vec::new(), changes: 0 };
        loop {
            for proved in &page.entries {
                let change = reader
                    .check(proved, &self.key, &key)
                    .with_context(|| format!("entry {} fails the check", proved.index))?;
                match change {
                    None => {}
                    Some(change) if client.is_json => say!("{change}"),
                    Some(change) if self.proofs => {
                        say!("{}\n{}", line(&change), plain(at(&change, "/proof")))
                    }
                    Some(change) => say!("{}", line(&change)),
                }
            }
            if page.next >= size.min(page.size) {
                break;
            }
            page = read(page.next)?;
        }
        if is_behind {
            note!(
                "slipring: the log is behind its bucket, so the latest changes may be missing; try again later"
            );
        }
        if reader.changes == 0 {
            note!("slipring: the log has no change of this key");
        } else if !client.is_json {
            note!("slipring: each line has a valid proof under the key {key}");
        }
        Ok(reader.changes > 0)
    }
}

impl Reader {
    /// The entry with its index, its proof and the content of its parts. `None` if it is a part, or concerns another shard.
    fn check(&mut self, proved: &Proved, key: &str, log_key: &VerifierKey) -> anyhow::Result<Option<Value>> {
        let mut fields: Map<String, Value> = serde_json::from_str(&proved.entry)?;
        let entry = Value::from(fields.clone());
        match plain(at(&entry, "/type")).as_str() {
            "part" => {
                if at(&entry, "/number") == 0 {
                    self.parts.clear();
                }
                self.parts.push(STANDARD.decode(plain(at(&entry, "/base64")))?);
                return Ok(None);
            }
            kind @ ("begin" | "split") => {
                let shards = at(&entry, "/revisions").as_array().map_or(1, Vec::len);
                self.shard = self.slot.start().shard(shards as u8);
                if kind == "split" {
                    return Ok(None);
                }
            }
            "gap" if at(&entry, "/shard") != self.shard => return Ok(None),
            "gap" | "end" => {}
            _ => {
                ensure!(at(&entry, "/key") == key, "it belongs to another key");
                self.changes += 1;
            }
        }
        let mut proof: InclusionProof = proved.proof.as_ref().context("it has no proof")?.parse()?;
        proof.verify(log_key, proved.entry.as_bytes())?;
        proof.extra = Some(proved.entry.clone().into_bytes());
        if let Some(edits) = self.join(fields.remove("edits_parts"), at(&entry, "/edits_sha256"))? {
            fields.insert("edits".to_owned(), serde_json::from_slice(&edits)?);
        }
        if let Some(value) = self.join(fields.remove("value_parts"), at(&entry, "/sha256"))? {
            match String::from_utf8(value) {
                Ok(text) => fields.insert("value".to_owned(), text.into()),
                Err(binary) => {
                    fields.insert("value_base64".to_owned(), STANDARD.encode(binary.as_bytes()).into())
                }
            };
        }
        fields.insert("index".to_owned(), json!(proof.index));
        fields.insert("proof".to_owned(), proof.to_string().into());
        Ok(Some(fields.into()))
    }

    /// Takes the last parts, if the entry has a count of them.
    fn join(&mut self, count: Option<Value>, hash: &Value) -> anyhow::Result<Option<Vec<u8>>> {
        let Some(count) = count.and_then(|count| count.as_u64()) else { return Ok(None) };
        let bytes = self.parts.split_off(self.parts.len().saturating_sub(count as usize)).concat();
        ensure!(*hash == hex::encode(sha256(&bytes)), "its parts do not match its hash");
        Ok(Some(bytes))
    }
}

fn line(change: &Value) -> String {
    let text = |name: &str| change.get(name).and_then(Value::as_str);
    let time_in = |name: &str| change.get(name).and_then(Value::as_u64).map(time);
    let binary = text("value_base64").and_then(|encoded| STANDARD.decode(encoded).ok());
    let columns = [
        change.get("index").map(Value::to_string),
        time_in("at_ms"),
        text("type").map(str::to_owned),
        // Without values, the log has a hash.
        ["kind", "sha256", "root", "reason"].into_iter().find_map(text).map(str::to_owned),
        text("value").map(str::to_owned),
        binary.map(|bytes| bytes.escape_ascii().to_string()),
        change.get("edits").map(Value::to_string),
        change.get("lacks_edits").map(|_| "the edits are missing".to_owned()),
        change.get("until").map(|until| format!("changes up to revision {until} are missing")),
        time_in("expires_at_ms").map(|time| format!("expires {time}")),
    ];
    columns.into_iter().flatten().map(|column| visible(&column)).collect::<Vec<_>>().join("\t")
}
