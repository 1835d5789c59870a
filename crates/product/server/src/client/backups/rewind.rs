//! `slipring backup rewind`. The cluster does the work, so the command only plans, begins and follows it.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use serde_json::{Value, json};
use slipring_backup::Progress;
use slipring_client::grammar::number;
use slipring_client::output::{explain, note, say};

use super::{Bar, ago_ms, unix_ms};
use crate::client::members::Members;
use crate::client::{Answer, Client, Users, at, confirm, plain, table, time};

const PATH: &str = "/v1/backups/rewind";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for a plan, and for a switch.
const STEP_TIMEOUT: Duration = Duration::from_secs(150);
/// The command follows a rewind for this long while no member answers.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

#[derive(Args)]
#[command(group = clap::ArgGroup::new("step").required(true), group = clap::ArgGroup::new("moment"))]
pub(crate) struct Rewinding {
    /// The moment: a time with its zone, such as 2026-12-29T15:30:00+01:00 or 2026-12-29T14:30:00Z, an age such as 5m, or Unix
    /// milliseconds.
    #[arg(long, value_name = "TIME", value_parser = moment, groups = ["step", "moment"])]
    to: Option<u64>,
    /// The moment just before the change with this epoch in --list.
    #[arg(long, value_name = "EPOCH", value_parser = number::<u64>(), groups = ["step", "moment"])]
    before: Option<u64>,
    /// List the latest flushes, deletions of buckets, swaps, restores and rewinds.
    #[arg(long, group = "step")]
    list: bool,
    /// Only the bucket that had this name at the moment. May be repeated.
    #[arg(long, value_name = "NAME", requires = "moment", conflicts_with_all = ["list", "undo", "finish"])]
    bucket: Vec<String>,
    /// Do not ask for confirmation. Without a terminal, --finish needs this, and --to and --before otherwise only print their plan.
    #[arg(long)]
    yes: bool,
    /// Bring the replaced buckets back, and set the rewound ones aside. Cancels a rewind that has not switched yet.
    #[arg(long, group = "step")]
    undo: bool,
    /// Delete the buckets that are set aside, and free their space.
    #[arg(long, group = "step")]
    finish: bool,
}

impl Rewinding {
    pub(super) fn run(mut self, client: &Client) -> anyhow::Result<()> {
        if self.list {
            return list_changes(client);
        }
        if let Some(epoch) = self.before {
            self.to = Some(moment_before(client, epoch)?);
        }
        let before = client.ask_json("GET", PATH, None)?;
        let Some(to_ms) = self.to else { return self.end(client, &before) };
        self.bucket.sort();
        self.bucket.dedup();
        let is_same = at(&before, "/to_ms") == to_ms && *at(&before, "/buckets") == json!(self.bucket);
        let mut plan = Value::Null;
        match stage(&before) {
            "filling" if is_same => note!("slipring: this rewind is running already; following it"),
            // Success would tell a script that the writes since the switch are gone too.
            "switched" if is_same => bail!(
                "this rewind has switched already, and nothing more was changed; end it with `slipring backup rewind \
                 --finish`, and repeat it if the writes since its switch should go too"
            ),
            _ => plan = self.begin(client, to_ms)?,
        }
        let state = follow(client, to_ms)?;
        if client.is_json {
            say!("{}", json!({ "state": stage(&state), "to_ms": to_ms, "buckets": at(&plan, "/buckets") }));
            return Ok(());
        }
        say!("rewound to {}", time(to_ms));
        explain!(
            "the replaced data is kept: `slipring backup rewind --undo` brings it back, and --finish frees its space"
        );
        Ok(())
    }

    /// Returns the plan.
    fn begin(&self, client: &Client, to_ms: u64) -> anyhow::Result<Value> {
        let body = |is_trial: bool| json!({ "to_ms": to_ms, "buckets": self.bucket, "dry_run": is_trial });
        if !self.yes {
            show_plan(client, to_ms, &post(client, PATH, &body(true))?)?;
            match confirm("Clients will no longer see the writes since then. Rewind?")? {
                Some(true) => return post(client, PATH, &body(false)),
                Some(false) => bail!("the rewind was not confirmed; nothing was changed"),
                None => bail!("this is only the plan, and nothing was changed; add --yes to rewind"),
            }
        }
        let plan = post(client, PATH, &body(false))?;
        if !client.is_json {
            show_plan(client, to_ms, &plan)?;
        }
        Ok(plan)
    }

    fn end(&self, client: &Client, before: &Value) -> anyhow::Result<()> {
        let question = format!(
            "This deletes the buckets that are set aside, and cannot be undone: {}. Finish?",
            set_aside(before)
        );
        if self.finish
            && !self.yes
            && matches!(stage(before), "switched" | "undone")
            && confirm(&question)? != Some(true)
        {
            bail!(
                "the end of the rewind was not confirmed; nothing was changed: answer on a terminal, or add --yes"
            );
        }
        let state =
            post(client, &format!("{PATH}/{}", if self.undo { "undo" } else { "finish" }), &json!({}))?;
        match stage(&state) {
            _ if client.is_json => say!("{state}"),
            "undone" => {
                say!("the replaced buckets are back");
                explain!(
                    "the buckets that clients have used since the switch are set aside, with any writes to them: {}; \
                     `slipring backup rewind --finish` deletes them",
                    set_aside(&state)
                );
            }
            _ if self.undo => say!("the rewind is cancelled, and the buckets are unchanged"),
            _ => explain!(
                "the rewind is finished, and the buckets that were set aside are deleted: {}",
                set_aside(before)
            ),
        }
        Ok(())
    }
}

fn list_changes(client: &Client) -> anyhow::Result<()> {
    let mut changes = Users(client).changes()?;
    changes.retain(|record| record.author.replaces_data());
    Users(client).show_changes(&changes)?;
    if !client.is_json && !changes.is_empty() {
        explain!("`slipring backup rewind --before EPOCH` returns to just before one of them");
    }
    Ok(())
}

fn moment_before(client: &Client, epoch: u64) -> anyhow::Result<u64> {
    let changes = Users(client).changes()?;
    let record = changes.iter().find(|record| record.epoch == epoch).with_context(|| {
        format!(
            "the audit has no change with the epoch {epoch}; see `slipring backup rewind --list`, or use --to"
        )
    })?;
    note!("slipring: the moment precedes \"{}\" by {}", record.author.change, record.author.user);
    Ok(record.author.at_ms.saturating_sub(1))
}

/// Null if the node does not tell it.
pub(super) fn state(client: &Client) -> Value {
    client.ask_json("GET", PATH, None).unwrap_or_default()
}

/// Reports a rewind that needs its operator.
pub(super) fn tell(client: &Client) -> anyhow::Result<()> {
    let state = state(client);
    let to = time(at(&state, "/to_ms").as_u64().unwrap_or(0));
    let problem =
        at(&state, "/problem").as_str().map_or_else(String::new, |problem| format!("; it waits: {problem}"));
    match stage(&state) {
        "filling" => explain!("a rewind to {to} is running, at {:.0} %{problem}", share(&state) * 100.0),
        "switched" => explain!(
            "the buckets were rewound to {to}, and the replaced data is kept; end that with `slipring backup rewind --finish` or --undo"
        ),
        "undone" => explain!(
            "a rewind was undone, and its buckets still take space; run `slipring backup rewind --finish`"
        ),
        _ => {}
    }
    Ok(())
}

/// Waits for the switch, through any member.
fn follow(client: &Client, to_ms: u64) -> anyhow::Result<Value> {
    let mut members = Members::new(client);
    members.connect()?;
    let mut bar = Bar::new()?;
    let mut is_connected = true;
    let mut answered_at = Instant::now();
    let mut told = Value::Null;
    loop {
        let port = if is_connected { Ok(members.port()) } else { members.connect() };
        let answer = port.and_then(|port| port.ask("GET", PATH, &[])).and_then(|response| {
            Answer { status: response.status().as_u16(), body: response.into_body() }.json()
        });
        is_connected = answer.is_ok();
        let state = match answer {
            Ok(state) => state,
            Err(_) if answered_at.elapsed() < OUTAGE_MAX => {
                members.advance();
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            Err(error) => {
                return Err(error).context(format!(
                    "the rewind goes on; repeat the command with --to {} to follow it",
                    time(to_ms)
                ));
            }
        };
        answered_at = Instant::now();
        let problem = at(&state, "/problem");
        match stage(&state) {
            "switched" if at(&state, "/to_ms") == to_ms => return Ok(state),
            "filling" if at(&state, "/to_ms") == to_ms => {}
            "failed" => bail!("the rewind has failed, and the buckets are unchanged: {}", plain(problem)),
            _ => bail!("another command has ended the rewind; see `slipring backup status`"),
        }
        if !problem.is_null() && *problem != told {
            bar.warn(&format!("the rewind waits, and --undo would cancel it: {}", plain(problem)));
        }
        told = problem.clone();
        bar.show(if share(&state) < 1.0 { "rewinding" } else { "switching" }, share(&state));
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn show_plan(client: &Client, to_ms: u64, plan: &Value) -> anyhow::Result<()> {
    let mut table = table(&["bucket", "number", "afterwards", "its data"]);
    for bucket in at(plan, "/buckets").as_array().into_iter().flatten() {
        let field = |pointer| plain(at(bucket, pointer));
        let afterwards = match (field("/new_name"), field("/new_number")) {
            _ if at(bucket, "/new_name").is_null() => "-".to_owned(),
            (name, number) if name == field("/name") && number == field("/number") => "the same".to_owned(),
            (name, number) => format!("{name}, number {number}"),
        };
        let data = match field("/effect").as_str() {
            "exact" => format!("as at {}", time(to_ms)),
            "older" => format!("OLDER: as saved at {}", time(at(bucket, "/saved_ms").as_u64().unwrap_or(0))),
            "emptied" => "emptied: it did not exist yet".to_owned(),
            "set_aside" => "set aside: it did not exist yet".to_owned(),
            _ => format!("left alone: {}", field("/reason")),
        };
        let data = match (at(bucket, "/new_limit"), at(bucket, "/new_limit/max_bytes")) {
            (Value::Null, _) => data,
            (_, Value::Null) => format!("{data}, again without a size limit"),
            (_, bytes) => {
                let scope =
                    if at(bucket, "/new_limit/is_shared") == false { ", for this bucket alone" } else { "" };
                format!("{data}, again with max_bytes={bytes} and {}{scope}", field("/new_limit/eviction"))
            }
        };
        let name = if at(bucket, "/name").is_null() { "(deleted)".to_owned() } else { field("/name") };
        table.add_row([name, field("/number"), afterwards, data]);
    }
    client.show(plan, &table)
}

fn post(client: &Client, path: &str, body: &Value) -> anyhow::Result<Value> {
    let port = client.port.with_timeout(|usual| usual.max(STEP_TIMEOUT));
    let response = port.ask_as("application/json", ("POST", path), body.to_string().as_bytes())?;
    Answer { status: response.status().as_u16(), body: response.into_body() }.json()
}

fn stage(state: &Value) -> &str {
    at(state, "/state").as_str().unwrap_or("none")
}

fn set_aside(state: &Value) -> String {
    let list = |pointer| at(state, pointer).as_array().into_iter().flatten().map(plain);
    let labels = list("/set_aside").zip(list("/set_aside_numbers"));
    labels.map(|(name, number)| format!("{name} (database {number})")).collect::<Vec<_>>().join(", ")
}

fn share(state: &Value) -> f64 {
    at(state, "/done").as_f64().unwrap_or(0.0)
}

/// A guessed zone would rewind by hours too little or too much, so the time must have one.
fn moment(text: &str) -> Result<u64, &'static str> {
    let text = text.trim();
    // A shorter number would be seconds, or a year.
    if let Some(at_ms) = text.parse().ok().filter(|_| text.len() >= 12) {
        return Ok(at_ms);
    }
    if let Some(at_ms) = ago_ms(text) {
        return Ok(at_ms);
    }
    let at_ms = unix_ms(text).ok_or(
        "must be a time such as 2026-12-29T15:30:00+01:00 or 2026-12-29T14:30:00Z, an age such as 5m, or Unix milliseconds",
    )?;
    if text.parse::<jiff::Timestamp>().is_ok() {
        Ok(at_ms)
    } else {
        Err("needs a time zone: add Z for UTC, or an offset such as +01:00")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_counts_back_from_now() {
        let earliest = moment("0s").expect("an age") - 300_000;
        let at_ms = moment("5m").expect("an age");
        assert!((earliest..=moment("0s").expect("an age") - 300_000).contains(&at_ms));
        for text in ["5", "-5m", "5M", "100years"] {
            assert!(moment(text).is_err(), "{text}");
        }
    }

    #[test]
    fn moment_needs_a_zone() {
        for text in [
            "2026-12-29T14:30:00Z",
            " 2026-12-29 15:30:00+01:00",
            "2026-12-29T09:30:00-0500",
            "1798554600000",
        ] {
            assert_eq!(moment(text), Ok(1_798_554_600_000), "{text}");
        }
        assert!(moment("2026-12-29T14:30:00").is_err_and(|error| error.contains("time zone")));
        for text in ["latest", "1798554600", "14:30", ""] {
            assert!(moment(text).is_err_and(|error| error.contains("such as")), "{text}");
        }
    }
}
