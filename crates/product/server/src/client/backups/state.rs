//! The state of a cluster's backups, in sentences.

use std::time::Duration;

use humantime::format_duration;
use serde_json::Value;
use slipring_client::output::{explain, note, say};

use crate::client::{Client, at, plain, time};

pub(super) fn show(client: &Client, state: &Value) -> anyhow::Result<()> {
    if client.is_json {
        say!("{state}");
        return Ok(());
    }
    let (text, number) = (|path| plain(at(state, path)), |path| at(state, path).as_u64().unwrap_or(0));
    let seconds = |ms: u64| format_duration(Duration::from_secs(ms / 1_000));
    match at(state, "/schedule").is_null() {
        true => say!("no schedule"),
        false => explain!(
            "schedule: every {} to {}, {}; {} full backups stay",
            seconds(number("/schedule/every_ms")),
            text("/schedule/target"),
            if at(state, "/schedule/key_file").is_null() { "not encrypted" } else { "encrypted" },
            number("/schedule/keep")
        ),
    }
    match at(state, "/last").is_null() {
        true => say!("no backup yet"),
        false => {
            let age = seconds(number("/now_ms").saturating_sub(number("/last/started_ms")));
            explain!("last good backup: {} in {}, {age} old", text("/last/id"), text("/last/target"));
        }
    }
    for trouble in failure(state).into_iter().chain(restores(state)) {
        explain!("{trouble}");
    }
    super::rewind::tell(client)
}

/// Reports a failed schedule and unfinished restores. A node of an older release has neither.
pub(in crate::client) fn tell_troubles(client: &Client) -> anyhow::Result<()> {
    let state = client.ask_json("GET", "/v1/backups", None).unwrap_or_default();
    for trouble in failure(&state).into_iter().chain(restores(&state)) {
        explain!("{trouble}");
    }
    super::rewind::tell(client)
}

pub(super) fn note_restores(client: &Client) {
    let state = client.ask_json("GET", "/v1/backups", None).unwrap_or_default();
    restores(&state).for_each(|trouble| note!("slipring: {trouble}"));
}

fn failure(state: &Value) -> Option<String> {
    let (at_ms, message) = (at(state, "/failure/at_ms").as_u64()?, plain(at(state, "/failure/message")));
    Some(format!("the scheduled backup has FAILED at {} on {message}", time(at_ms)))
}

fn restores(state: &Value) -> impl Iterator<Item = String> {
    at(state, "/restores").as_array().into_iter().flatten().map(|restore| {
        format!(
            "the restore of the bucket {} from the backup {} has NOT ENDED, at {:.0} %; if it no longer runs, repeat its command, or \
             give it up with `slipring backup abandon`",
            plain(at(restore, "/bucket")),
            plain(at(restore, "/backup")),
            at(restore, "/done").as_f64().unwrap_or(0.0) * 100.0
        )
    })
}
