//! The state of a cluster's backups, in sentences.

use std::time::Duration;

use humantime::format_duration;
use serde_json::{Value, json};
use slipring_client::output::{explain, note, say};
use slipring_node::backup_schedule::Window;

use super::window;
use crate::client::{Client, at, plain, time};

/// Without a schedule, a backup is too old after this many milliseconds, as for the alert `SlipringBackupOld`.
const UNSCHEDULED_AGE_MS_MAX: u64 = 2 * 86_400_000;

/// Sets the schedule, and warns of the nodes that have not tried it, and of a target inside the cluster.
pub(super) fn set_schedule(client: &Client, schedule: &Value) -> anyhow::Result<()> {
    let mut state =
        client.ask_with_json("PUT", "/v1/backups/schedule", schedule.to_string().as_bytes())?.json()?;
    // The schedule is set, so nothing that follows may fail the command.
    let problems = probe(client).unwrap_or_else(|error| vec![format!("the target was not tried: {error:#}")]);
    add(&mut state, "problems", json!(problems));
    show(client, &state)?;
    for problem in &problems {
        note!("slipring: {problem}");
    }
    if !problems.is_empty() {
        note!(
            "slipring: the schedule is set all the same; correct that, and run `slipring backup status --check`"
        );
    }
    Ok(())
}

/// Returns `false` if it checks the backups, and they are not healthy.
pub(super) fn status(client: &Client, checks: bool) -> anyhow::Result<bool> {
    let mut state = client.ask_json("GET", "/v1/backups", None)?;
    let has_schedule = !at(&state, "/schedule").is_null();
    let window = has_schedule.then(|| read_window(client));
    let mut further = window.iter().flat_map(|window| window.problems.clone()).collect::<Vec<_>>();
    if checks && has_schedule {
        further.extend(probe(client)?);
    }
    further.extend(lack_of_backups(&state, window.as_ref()).filter(|_| checks || has_schedule));
    let told: Vec<String> = troubles(&state).collect();
    further.retain(|problem| !told.contains(problem));
    let is_healthy = told.is_empty() && further.is_empty();
    add(&mut state, "window", json!(window));
    add(&mut state, "problems", json!([told, further.clone()].concat()));
    if client.is_json {
        add(&mut state, "rewind", super::rewind::state(client));
        say!("{state}");
        return Ok(is_healthy || !checks);
    }
    describe(&state)?;
    for line in window.iter().flat_map(window::draw) {
        say!("{line}");
    }
    for problem in troubles(&state).chain(further) {
        explain!("{problem}");
    }
    super::rewind::tell(client)?;
    if checks {
        say!("the backups are {}", if is_healthy { "healthy" } else { "NOT healthy" });
    }
    Ok(is_healthy || !checks)
}

pub(super) fn show(client: &Client, state: &Value) -> anyhow::Result<()> {
    if client.is_json {
        say!("{state}");
        return Ok(());
    }
    describe(state)?;
    for trouble in troubles(state) {
        explain!("{trouble}");
    }
    Ok(())
}

fn describe(state: &Value) -> anyhow::Result<()> {
    let (text, number) = (|path| plain(at(state, path)), |path| at(state, path).as_u64().unwrap_or(0));
    let seconds = |ms: u64| format_duration(Duration::from_secs(ms / 1_000));
    let mut options = String::new();
    if let Some(within_ms) = at(state, "/schedule/keep_within_ms").as_u64() {
        options.push_str(&format!(", and every moment of the last {}", seconds(within_ms)));
    }
    if at(state, "/schedule/no_throttle").as_bool() == Some(true) {
        options.push_str("; a slow target causes gaps, and slows no writer");
    }
    let kept = match number("/schedule/keep") {
        1 => "1 full backup stays".to_owned(),
        count => format!("{count} full backups stay"),
    };
    match at(state, "/schedule").is_null() {
        true => say!("no schedule"),
        false => explain!(
            "schedule: every {} to {}, {}; {kept}{options}",
            seconds(number("/schedule/every_ms")),
            text("/schedule/target"),
            if at(state, "/schedule/key_file").is_null() { "not encrypted" } else { "encrypted" }
        ),
    }
    match at(state, "/last").is_null() {
        true => say!("no backup yet"),
        false => {
            let age = seconds(number("/now_ms").saturating_sub(number("/last/started_ms")));
            explain!("last good backup: {} in {}, {age} old", text("/last/id"), text("/last/target"));
        }
    }
    Ok(())
}

/// Reports the problems of the schedule, and unfinished restores.
pub(in crate::client) fn tell_troubles(client: &Client) -> anyhow::Result<()> {
    let state = client.ask_json("GET", "/v1/backups", None).unwrap_or_default();
    for trouble in troubles(&state) {
        explain!("{trouble}");
    }
    super::rewind::tell(client)
}

/// Fails if the schedule has found that another copy of the cluster writes to this target.
pub(super) fn check_writer(client: &Client, target: &str) -> anyhow::Result<()> {
    let state = client.ask_json("GET", "/v1/backups", None).unwrap_or_default();
    let mut problems = at(&state, "/archive/problems").as_array().into_iter().flatten();
    match problems.find(|problem| at(problem, "/kind") == "second_writer") {
        Some(problem) if at(&state, "/schedule/target") == target => {
            anyhow::bail!("no backup was taken: {}", plain(at(problem, "/message")))
        }
        _ => Ok(()),
    }
}

/// Warns if the last backup is stored in the cluster that it saves.
pub(super) fn note_own_port(client: &Client) {
    let state = client.ask_json("GET", "/v1/backups", None).unwrap_or_default();
    let problems = at(&state, "/archive/problems").as_array().into_iter().flatten();
    for problem in problems.filter(|problem| at(problem, "/kind") == "own_port") {
        note!("slipring: {}", plain(at(problem, "/message")));
    }
}

pub(super) fn note_restores(client: &Client) {
    let state = client.ask_json("GET", "/v1/backups", None).unwrap_or_default();
    restores(&state).for_each(|trouble| note!("slipring: {trouble}"));
}

fn read_window(client: &Client) -> Window {
    let read = client.ask_json("GET", "/v1/backups/window", None);
    let read = read.and_then(|window| Ok(serde_json::from_value(window)?));
    read.unwrap_or_else(|error| Window {
        problems: vec![format!("the restorable window is unknown: {error:#}")],
        ..Window::default()
    })
}

/// The reasons why members cannot take the scheduled backups. Only an administrator may ask.
fn probe(client: &Client) -> anyhow::Result<Vec<String>> {
    let answer = client.ask("POST", "/v1/backups/probe", None)?;
    if answer.status == 403 {
        return Ok(Vec::new());
    }
    Ok(messages(at(&answer.json()?, "/problems")).collect())
}

fn lack_of_backups(state: &Value, window: Option<&Window>) -> Option<String> {
    if let Some(window) = window {
        let target = plain(at(state, "/schedule/target"));
        let is_empty = window.read_ms.is_some() && window.backups_ms.is_empty();
        return is_empty.then(|| {
            format!("nothing can be restored yet, because {target} has no complete backup of this schedule")
        });
    }
    let now_ms = at(state, "/now_ms").as_u64().unwrap_or(0);
    let last_ms = at(state, "/last/started_ms").as_u64();
    last_ms.is_none_or(|last_ms| now_ms.saturating_sub(last_ms) > UNSCHEDULED_AGE_MS_MAX).then(|| {
        "there is no schedule, and no backup of the last two days; see `slipring backup schedule --help`"
            .to_owned()
    })
}

fn add(state: &mut Value, name: &str, value: Value) {
    if let Some(fields) = state.as_object_mut() {
        fields.insert(name.to_owned(), value);
    }
}

fn troubles(state: &Value) -> impl Iterator<Item = String> {
    failure(state).into_iter().chain(messages(at(state, "/archive/problems"))).chain(restores(state))
}

fn messages(problems: &Value) -> impl Iterator<Item = String> {
    problems.as_array().into_iter().flatten().map(|problem| plain(at(problem, "/message")))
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
