//! Commands for the server itself.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_formats::resp::{Command, Digits, decimal};

use super::row::{Row, family, row};
use super::{NOT_INTEGER, SYNTAX, argument, help_row, info, role, word};
use crate::REDIS_VERSION;
use crate::executor::keyless::Context;
use crate::session::Handler::{Anywhere, Now, Wait, WaitAnywhere};
use crate::session::Session;
use crate::spec::flags::{
    ADMIN, ADMINISTRATION, ALL_SHARDS, ALLOW_BUSY, ANY_TIME, DANGEROUS, DIFFERS, FAST, MANAGES,
    NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT, PLAIN, READONLY, SPECIAL_RESPONSE, VARYING, VARYING_ORDER,
};

pub(super) const ROWS: &[Row] = &[
    row(
        "debug",
        "subcommand [argument...]",
        DIFFERS | MANAGES,
        Wait(debug),
        ("1.0.0", "Is refused, except for DEBUG SLEEP, which delays this connection."),
    ),
    row(
        "info",
        "[section...]",
        ANY_TIME | DANGEROUS | TELLS,
        WaitAnywhere(info),
        ("1.0.0", "Returns statistics and properties of the node."),
    ),
    row(
        "lastsave",
        "",
        DIFFERS | ANY_TIME | FAST | ADMINISTRATION | VARYING,
        Anywhere(time_in_seconds),
        ("1.0.0", "Returns the current time: the node saves continuously."),
    ),
    row(
        "lolwut",
        "[VERSION version]",
        READONLY | FAST,
        Anywhere(lolwut),
        ("5.0.0", "Returns the version, with a smile."),
    ),
    family("module", MODULE, ("4.0.0", "Manages modules. The node has none.")),
    row("monitor", "", MANAGES, Now(monitor), ("1.0.0", "Shows every command of this node in real time.")),
    row(
        "role",
        "",
        DIFFERS | PLAIN | FAST | ADMINISTRATION,
        Wait(role::role),
        (
            "2.8.12",
            "Returns `master`, or with a Sentinel port the role that Sentinel names. Every node accepts writes.",
        ),
    ),
    row(
        "shutdown",
        "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
        MANAGES | NO_MULTI | ALLOW_BUSY,
        Now(shutdown),
        ("1.0.0", "Is refused: SIGTERM stops a node."),
    ),
    row(
        "time",
        "",
        ANY_TIME | FAST | VARYING,
        Anywhere(time),
        ("2.6.0", "Returns the time in seconds and microseconds."),
    ),
];

const TELLS: u64 = ALL_SHARDS | SPECIAL_RESPONSE | VARYING;

const MODULE: &[Row] = &[
    help_row(0, "5.0.0"),
    row(
        "list",
        "",
        DIFFERS | ADMIN | NOSCRIPT | VARYING_ORDER,
        Now(modules),
        ("4.0.0", "Returns nothing: the node has no modules."),
    ),
    row(
        "load",
        "path [argument...]",
        LOADS,
        Now(refuse_module),
        ("4.0.0", "Is refused: the node does not support modules."),
    ),
    row(
        "loadex",
        "path [CONFIG (name value)...] [ARGS argument...]",
        LOADS,
        Now(refuse_module),
        ("7.0.0", "Is refused: the node does not support modules."),
    ),
    row(
        "unload",
        "name",
        LOADS,
        Now(refuse_module),
        ("4.0.0", "Is refused: the node does not support modules."),
    ),
];

const LOADS: u64 = ADMIN | NOSCRIPT | NO_ASYNC_LOADING;
/// The longest DEBUG SLEEP.
const SLEEP_SECONDS_MAX: f64 = 60.0;

fn time(context: &mut dyn Context, _command: &[Bytes]) {
    let now_us = context.now_us();
    context.writer().bulks(&[&*Digits::unsigned(now_us / 1_000_000), &*Digits::unsigned(now_us % 1_000_000)]);
}

fn time_in_seconds(context: &mut dyn Context, _command: &[Bytes]) {
    let now = context.now_us() / 1_000_000;
    context.writer().integer(now as i64);
}

fn monitor(session: &mut Session, _command: &Command) {
    if session.transaction.is_running() {
        return session.writer.error("ERR MONITOR isn't allowed for DENY BLOCKING client");
    }
    session.monitor();
    session.writer.ok();
}

fn shutdown(session: &mut Session, command: &Command) {
    let options: Vec<_> = (1..command.len()).map(|at| word(command, at)).collect();
    let is_known = |option: &String| ["nosave", "save", "now", "force", "abort"].contains(&option.as_str());
    let has = |option: &str| options.iter().any(|given| given == option);
    if !options.iter().all(is_known) || (has("save") && has("nosave")) || (has("abort") && options.len() > 1)
    {
        return session.writer.error(SYNTAX);
    }
    session.writer.error("ERR clients cannot stop a node; send SIGTERM to its process");
}

fn modules(session: &mut Session, _command: &Command) {
    session.writer.array(0);
}

fn refuse_module(session: &mut Session, _command: &Command) {
    session.writer.error("ERR this node does not support modules");
}

fn lolwut(context: &mut dyn Context, command: &[Bytes]) {
    if word(command, 1) == "version" && decimal(&argument(command, 2)).is_none() {
        return context.writer().error(NOT_INTEGER);
    }
    context.writer().verbatim(&format!("Slipring keeps turning. Redis ver. {REDIS_VERSION}\n"));
}

fn debug<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let text = String::from_utf8_lossy(&argument(command, 2)).into_owned();
        let seconds = text.parse().ok().filter(|seconds| (0.0..=SLEEP_SECONDS_MAX).contains(seconds));
        match (word(command, 1).as_str(), command.len(), seconds) {
            ("sleep", 3, Some(seconds)) => {
                tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
                session.writer.ok();
            }
            ("sleep", ..) => session.writer.error("ERR the argument of DEBUG SLEEP must be 0 to 60 seconds"),
            _ => session.writer.error("ERR this node supports no DEBUG subcommand but SLEEP"),
        }
    })
}

fn info<'s>(context: &'s mut dyn Context, command: &'s [Bytes]) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let sections: Vec<String> = (1..command.len()).map(|at| word(command, at)).collect();
        match info::text(context, &sections).await {
            Ok(text) => context.writer().verbatim(&text),
            Err(error) => context.writer().error(error),
        }
    })
}
