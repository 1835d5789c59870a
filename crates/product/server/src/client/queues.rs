//! The commands `slipring queue`.

use std::io::{IsTerminal, Read};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use slipring_apps::queue::limits::{BATCH_MAX, BODY_BYTES_MAX};
use slipring_client::grammar::SPAN;
use slipring_client::output::{self, note, say};
use slipring_http::base64;

use super::long_poll::query;
use super::{Answer, Client, Reach, at, escape, plain, table};

const COUNTERS: [&str; 5] = ["waiting", "leased", "dead", "sent", "acknowledged"];

/// A command for queues.
#[derive(clap::Subcommand)]
pub(crate) enum QueueCommand {
    /// Send a message, and print its id.
    Send(Sending),
    /// Receive messages, and print their bodies.
    ///
    /// Without --ack, their receipts go to standard error, and each message returns after its lease. The exit code is 1 if there
    /// is no message.
    Receive(Receiving),
    /// Acknowledge received messages, which deletes them.
    Ack(Receipts),
    /// Extend the leases of received messages.
    Extend {
        #[command(flatten)]
        receipts: Receipts,
        /// The length of the leases from now on, in seconds or with units. Default: 30s.
        #[arg(long, value_name = "TIME", value_parser = SPAN)]
        lease: Option<u64>,
    },
    /// Return received messages for another attempt. After its last attempt, a message becomes a dead letter.
    Release {
        #[command(flatten)]
        receipts: Receipts,
        /// The time until the next attempt, in seconds or with units.
        #[arg(long, value_name = "TIME", value_parser = SPAN)]
        delay: Option<u64>,
    },
    /// Send the dead letters back to their queue. `receive --dead` shows them.
    Redrive(Named),
    /// Show the counters of a queue, or of all queues of the bucket.
    Stats {
        /// The name of the queue.
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        queue: Option<String>,
        /// A strong bucket. Default: queues.
        #[arg(long)]
        bucket: Option<String>,
    },
    /// Delete a queue with all its messages.
    Delete(Named),
}

/// A queue of a bucket.
#[derive(clap::Args)]
pub(crate) struct Named {
    /// The name of the queue.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    queue: String,
    /// A strong bucket. Default: queues, which the first request creates.
    #[arg(long)]
    bucket: Option<String>,
}

/// A message for a queue.
#[derive(clap::Args)]
pub(crate) struct Sending {
    #[command(flatten)]
    named: Named,
    /// The body, or - to read it from the input.
    text: String,
    /// The time until the message is visible, in seconds or with units.
    #[arg(long, value_name = "TIME", value_parser = SPAN)]
    delay: Option<u64>,
    /// An id. A second message with it is dropped while the first is in the queue, and for at least 10 minutes after its send.
    #[arg(long)]
    id: Option<String>,
    /// The number of failed attempts that make the message a dead letter. Default: 5.
    #[arg(long, value_name = "COUNT")]
    attempts: Option<u32>,
}

/// The options of a receive.
#[derive(clap::Args)]
pub(crate) struct Receiving {
    #[command(flatten)]
    named: Named,
    /// Acknowledge the messages after they are printed.
    #[arg(long)]
    ack: bool,
    /// Wait for a message: for this time, in seconds or with units, or else without a limit.
    #[arg(long, value_name = "TIME", value_parser = SPAN)]
    wait: Option<Option<u64>>,
    /// The most messages, up to 128.
    #[arg(long, default_value_t = 1)]
    count: usize,
    /// The time during which no other receiver gets the messages, in seconds or with units. Default: 30s.
    #[arg(long, value_name = "TIME", value_parser = SPAN)]
    lease: Option<u64>,
    /// Receive dead letters.
    #[arg(long)]
    dead: bool,
}

/// Received messages of a queue.
#[derive(clap::Args)]
pub(crate) struct Receipts {
    #[command(flatten)]
    named: Named,
    /// The receipts that `receive` has printed.
    #[arg(value_name = "RECEIPT", required = true)]
    receipts: Vec<String>,
}

impl QueueCommand {
    /// Receipts belong to one cluster, and a deletion must not depend on distances.
    pub(crate) fn reach(&self) -> Reach {
        match self {
            Self::Stats { .. } => Reach::NearestRegion,
            _ => Reach::OneCluster,
        }
    }

    /// Runs the command. Returns `false` if there is no message to receive.
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<bool> {
        match self {
            Self::Send(sending) => sending.run(client)?,
            Self::Receive(receiving) => return receiving.run(client),
            Self::Ack(Receipts { named, receipts }) => {
                client.done(&named.post(client, "acknowledge", &json!({ "receipts": receipts }))?)?;
            }
            Self::Extend { receipts: Receipts { named, receipts }, lease } => {
                client.done(&named.post(
                    client,
                    "extend",
                    &json!({ "receipts": receipts, "lease_ms": lease }),
                )?)?;
            }
            Self::Release { receipts: Receipts { named, receipts }, delay } => {
                let answer = named
                    .post(client, "release", &json!({ "receipts": receipts, "delay_ms": delay }))?
                    .json()?;
                tell(client, &answer, &format!("released; new dead letters: {}", at(&answer, "/dead")))?;
            }
            Self::Redrive(named) => named.redrive(client)?,
            Self::Stats { queue: Some(queue), bucket } => {
                let stats = Named { queue, bucket }.stats(client)?;
                show(client, &stats, std::slice::from_ref(&stats))?;
            }
            Self::Stats { queue: None, bucket } => {
                let queues = list(client, bucket.as_deref())?;
                show(client, &json!({ "queues": queues }), &queues)?;
            }
            Self::Delete(named) => client.done(&client.ask("DELETE", &named.path(""), None)?)?,
        }
        Ok(true)
    }
}

impl Named {
    fn path(&self, action: &str) -> String {
        let slash = if action.is_empty() { "" } else { "/" };
        format!("/v1/queues/{}{slash}{action}{}", escape(&self.queue), query(self.bucket.as_deref()))
    }

    fn post(&self, client: &Client, action: &str, body: &Value) -> anyhow::Result<Answer> {
        client.ask("POST", &self.path(action), Some(body.to_string().as_bytes()))
    }

    fn stats(&self, client: &Client) -> anyhow::Result<Value> {
        client.ask_json("GET", &self.path(""), None)
    }

    fn redrive(&self, client: &Client) -> anyhow::Result<()> {
        // Messages may die again at once, so the number at the start is the limit.
        let dead = at(&self.stats(client)?, "/dead").as_u64().unwrap_or(0);
        let mut moved = 0;
        while moved < dead {
            let count = (dead - moved).min(BATCH_MAX as u64);
            let answer = self.post(client, "redrive", &json!({ "count": count }))?.json()?;
            match at(&answer, "/moved").as_u64() {
                Some(more @ 1..) => moved += more,
                _ => break,
            }
        }
        tell(client, &json!({ "moved": moved }), &format!("dead letters sent back: {moved}"))
    }
}

impl Sending {
    fn run(self, client: &Client) -> anyhow::Result<()> {
        let mut body = self.text.into_bytes();
        if body == b"-" {
            body.clear();
            // With one byte beyond the limit, the node refuses the message.
            std::io::stdin()
                .take(BODY_BYTES_MAX as u64 + 1)
                .read_to_end(&mut body)
                .context("cannot read the input")?;
        }
        let message = json!({ "body_base64": base64::encode(&body), "id": self.id, "delay_ms": self.delay, "attempts": self.attempts });
        let answer = self.named.post(client, "send", &json!({ "messages": [message] }))?.json()?;
        let sent = at(&answer, "/messages/0");
        if at(sent, "/duplicate") == true {
            note!("slipring: the queue has this id already, so the message was dropped");
        }
        tell(client, sent, &plain(at(sent, "/id")))
    }
}

impl Receiving {
    fn run(&self, client: &Client) -> anyhow::Result<bool> {
        let request = json!({ "count": self.count, "lease_ms": self.lease, "dead": self.dead });
        let is_final =
            |answer: &Answer| !answer.json().is_ok_and(|answer| at(&answer, "/messages/0").is_null());
        let wait_ms = self.wait.unwrap_or(Some(0));
        let answer = client.long_poll((&self.named.path("receive"), request), wait_ms, is_final)?.0.json()?;
        let messages = at(&answer, "/messages").as_array().map_or(&[][..], Vec::as_slice);
        let is_printed = match client.is_json {
            true => output::is_written(output::harmless(&format!("{answer}\n")).as_bytes())?,
            false => self.print(messages)?,
        };
        if self.ack && !messages.is_empty() {
            ensure!(
                is_printed,
                "the output is closed, so nothing was acknowledged; the messages return after their lease"
            );
            let receipts: Vec<&Value> = messages.iter().map(|message| at(message, "/receipt")).collect();
            self.named.post(client, "acknowledge", &json!({ "receipts": receipts }))?.json()?;
        }
        Ok(!messages.is_empty())
    }

    /// Prints each body, followed by a line break. Returns `false` if the output is closed.
    fn print(&self, messages: &[Value]) -> anyhow::Result<bool> {
        if messages.is_empty() {
            note!("no message is visible{}", if self.wait.is_none() { "; --wait waits for one" } else { "" });
        }
        for message in messages {
            let text = at(message, "/body").as_str().map(|text| text.as_bytes().to_vec());
            let bytes = || base64::decode(at(message, "/body_base64").as_str()?.as_bytes());
            let mut body = text.or_else(bytes).context("the node is of another version")?;
            // A pipe or a file gets the bytes as they are.
            if std::io::stdout().is_terminal() {
                body = output::harmless(&String::from_utf8_lossy(&body)).into_bytes();
            }
            body.push(b'\n');
            if !output::is_written(&body)? {
                return Ok(false);
            }
            if !self.ack {
                note!("attempt {}, receipt {}", at(message, "/attempt"), plain(at(message, "/receipt")));
            }
        }
        Ok(true)
    }
}

/// The counters of all queues of a bucket, by name.
fn list(client: &Client, bucket: Option<&str>) -> anyhow::Result<Vec<Value>> {
    let (mut queues, mut cursor) = (std::collections::BTreeMap::new(), "0".to_owned());
    loop {
        let page = client.ask_json("GET", &format!("/v1/queues{}&cursor={cursor}", query(bucket)), None)?;
        let listed = at(&page, "/queues").as_array().into_iter().flatten();
        queues.extend(listed.map(|stats| (plain(at(stats, "/name")), stats.clone())));
        match at(&page, "/cursor").as_str() {
            Some("0") | None => return Ok(queues.into_values().collect()),
            Some(next) => cursor = escape(next),
        }
    }
}

fn show(client: &Client, json: &Value, queues: &[Value]) -> anyhow::Result<()> {
    let mut table = table(&[&["queue"][..], &COUNTERS].concat()).optional(&["acknowledged", "sent"]);
    for stats in queues {
        table.add_row(["name"].iter().chain(&COUNTERS).map(|field| plain(at(stats, &format!("/{field}")))));
    }
    client.show(json, &table)
}

fn tell(client: &Client, json: &Value, text: &str) -> anyhow::Result<()> {
    match client.is_json {
        true => say!("{json}"),
        false => say!("{text}"),
    }
    Ok(())
}
