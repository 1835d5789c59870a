//! Commands that run scripts, and that manage the script cache.
//!
//! Each node has a cache. `SCRIPT LOAD` and `SCRIPT FLUSH` go to all reachable nodes, and a node that lacks a script asks them for it.

use bytes::Bytes;
use futures::StreamExt;
use slipring_formats::resp::{Command, decimal};
use slipring_tasks::run_for;
use slipring_types::{Find, KeySpec};

use super::row::{Row, family, row};
use super::{NOT_INTEGER, argument, help_row, word};
use crate::executor::batch::CallKind;
use crate::executor::keyless::Context;
use crate::executor::message::{SIZE_LIMIT_FLAGS_LEVEL, Script, ScriptNode, Task};
use crate::lua::Flags as ScriptFlags;
use crate::server::peers::{self, Question};
use crate::server::running::Kill;
use crate::server::scripts::is_valid_flush;
use crate::session::Handler::{self, Now, Wait};
use crate::session::Session;
use crate::spec::Spec;
use crate::spec::flags::*;

pub(super) const ROWS: &[Row] = &[
    row(
        "eval",
        "script numkeys [key...] [arg...]",
        RUNS | MAY_WRITE | DIFFERS,
        EVAL,
        ("2.6.0", "Runs a script. One that exceeds a limit is stopped, and has no effect."),
    )
    .with_keys(WRITTEN),
    row(
        "eval_ro",
        "script numkeys [key...] [arg...]",
        RUNS | READONLY,
        EVAL,
        ("7.0.0", "Runs a script that only reads."),
    )
    .with_keys(READ),
    row(
        "evalsha",
        "sha1 numkeys [key...] [arg...]",
        RUNS | MAY_WRITE,
        EVAL,
        ("2.6.0", "Runs a script from the cache."),
    )
    .with_keys(WRITTEN),
    row(
        "evalsha_ro",
        "sha1 numkeys [key...] [arg...]",
        RUNS | READONLY,
        EVAL,
        ("7.0.0", "Runs such a script that only reads."),
    )
    .with_keys(READ),
    family("script", SCRIPT, ("2.6.0", "Manages the script cache.")),
];

const SCRIPT: &[Row] = &[
    row(
        "debug",
        "(YES | SYNC | NO)",
        NOSCRIPT,
        Now(debug),
        ("3.2.0", "Is refused: a debugger would stop all clients of a shard; use redis.log."),
    ),
    row(
        "exists",
        "sha1...",
        NOSCRIPT | ALL_SHARDS | ALL_OF,
        Wait(|session, command| Box::pin(exists(session, command))),
        ("2.6.0", "Returns for each digest whether a node knows its script."),
    ),
    row(
        "flush",
        "[ASYNC | SYNC]",
        EVERYWHERE,
        Wait(|session, command| Box::pin(flush(session, command))),
        ("2.6.0", "Forgets all scripts."),
    ),
    help_row(0, "5.0.0"),
    row(
        "kill",
        "",
        KILLS,
        KILL,
        ("2.6.0", "Stops the long scripts on all nodes. They have no effect, even after writes."),
    ),
    row(
        "load",
        "script",
        EVERYWHERE | STALE,
        Wait(|session, command| Box::pin(load(session, command))),
        ("2.6.0", "Gives a script to all nodes. Returns its digest."),
    ),
    row(
        "show",
        "sha1",
        NOSCRIPT | STALE,
        Wait(|session, command| Box::pin(show(session, command))),
        ("8.0.0", "Returns the source of a script."),
    ),
];

const EVAL: Handler = Handler::Script(eval);
pub(super) const FETCH_AND_EVAL: Handler =
    Wait(|session, command| Box::pin(fetch_and_eval(session, command)));
pub(super) const KILL: Handler = Wait(|session, command| Box::pin(kill(session, command)));
const DIGEST_BYTES: usize = 40;
/// The most digests in one question to other nodes.
const DIGESTS_MAX: usize = 4_096;
const EVERYWHERE: Flags = NOSCRIPT | ALL_NODES | ALL_SUCCEEDED;
pub(super) const RUNS: Flags = NOSCRIPT | STALE | SKIP_MONITOR | NO_MANDATORY_KEYS;
pub(super) const KILLS: Flags = DIFFERS | NOSCRIPT | ALLOW_BUSY | ALL_SHARDS | ONE_SUCCEEDED;
pub(super) const WRITTEN: &[KeySpec] = &[(Find::Counted(2), RW | ACCESS | UPDATE)];
pub(super) const READ: &[KeySpec] = &[(Find::Counted(2), RO | ACCESS)];

/// The number of keys of a script or a function.
pub(super) fn count_keys(command: &[Bytes], not_integer: &'static str) -> Result<usize, &'static str> {
    match usize::try_from(decimal(&argument(command, 2)).ok_or(not_integer)?) {
        Ok(count) if count > command.len() - 3 => {
            Err("ERR Number of keys can't be greater than number of args")
        }
        count => count.map_err(|_| "ERR Number of keys can't be negative"),
    }
}

/// Runs a script or a function, or replies with the error that it was found with.
pub(super) fn run(
    session: &mut Session,
    spec: &'static Spec,
    command: &mut Command,
    found: Result<(Script, Option<ScriptFlags>), String>,
) {
    let allows_oom = matches!(found, Ok((_, Some(flags))) if flags.allow_oom)
        && session.node.layout().has_used(SIZE_LIMIT_FLAGS_LEVEL);
    let found = found.and_then(|(script, flags)| match flags {
        Some(flags) if spec.has(READONLY) && !flags.no_writes => {
            Err("ERR Can not execute a script with write flag using *_ro command.".to_owned())
        }
        _ => Ok((script, spec.has(READONLY) || flags.is_some_and(|flags| flags.no_writes))),
    });
    let (script, is_read) = match found {
        Ok(found) => found,
        Err(error) => return session.writer.error(error),
    };
    let permissions = session.choices.login.limited().map(|caller| caller.permissions(session.bucket));
    let script = Script {
        is_observed: session.observes_scripts(),
        reports_effects: session.has_noloop() && !is_read,
        may_flush: session.database.may_flush() && permissions.is_none() && session.rules.reaches_all_keys,
        is_no_touch: session.choices.is_no_touch,
        allows_oom,
        write_acks: session.write_acks(),
        database: session.database.number(),
        is_cluster: session.is_cluster(),
        node: ScriptNode::of(&session.node, Some(session.server.catalogue)),
        permissions,
        ..script
    };
    let call = CallKind {
        // The name, the script and the number of keys.
        skipped_words: 3,
        is_resp3: session.writer.is_resp3,
        ..CallKind::of(Task::Script(script), is_read)
    };
    session.submit(spec, command, call);
}

async fn kill(session: &mut Session, command: &Command) {
    let kill = Kill {
        is_function: word(command, 0) == "function",
        permissions: session.choices.login.limited().map(|caller| caller.permissions(session.bucket)),
        database: session.database.number(),
    };
    let mut has_killed = kill.apply(session.node.id());
    let mut is_complete = true;
    let mut answers =
        peers::ask::<bool>(&session.node, peers::reachable(&session.node), &Question::KillScripts(kill));
    while let Some((_, answer)) = answers.next().await {
        is_complete &= answer.is_ok();
        has_killed |= answer.unwrap_or(false);
    }
    if has_killed {
        session.writer.ok();
    } else if is_complete {
        session.writer.error("NOTBUSY No scripts in execution right now.");
    } else {
        session.writer.error("UNKNOWN a node did not answer, and may have killed a script; try again");
    }
}

fn eval(session: &mut Session, spec: &'static Spec, command: &mut Command) {
    let found = find(session, spec, command);
    run(session, spec, command, found);
}

fn find(
    session: &mut Session,
    spec: &Spec,
    command: &Command,
) -> Result<(Script, Option<ScriptFlags>), String> {
    const UNKNOWN: &str = "NOSCRIPT No matching script. Please use EVAL.";
    let text = argument(command, 1);
    let is_digest = spec.name.starts_with("evalsha");
    if is_digest && text.len() != DIGEST_BYTES {
        return Err(UNKNOWN.to_owned());
    }
    let keys = count_keys(command, NOT_INTEGER)?;
    let scripts = &session.server.scripts;
    let script = if is_digest {
        session.transaction.scripts.get(scripts, &text).ok_or(UNKNOWN)?
    } else {
        session.transaction.scripts.note_eval(&text);
        // A comparison with the connection's last script costs much less than the digest.
        match session.last_script.and_then(|sha| scripts.get(&sha)).filter(|last| last.body == text) {
            Some(last) => last,
            None => run_for(text.len(), || scripts.add(&text, false))?,
        }
    };
    session.last_script = Some(script.sha);
    let name = Bytes::copy_from_slice(&script.sha);
    Ok((Script { code: script.body, name, keys, ..Script::default() }, script.flags))
}

/// Whether a command names a script that only another node may have.
pub(super) fn must_fetch(session: &Session, spec: &Spec, words: &[Bytes]) -> bool {
    spec.name.starts_with("evalsha")
        && words
            .get(1)
            .is_some_and(|sha| sha.len() == DIGEST_BYTES && session.server.scripts.get(sha).is_none())
        && !peers::reachable(&session.node).is_empty()
}

async fn fetch_and_eval(session: &mut Session, command: &Command) {
    fetch(session, argument(command, 1)).await;
    eval(session, session.server.catalogue.find(command), &mut command.clone());
}

async fn show(session: &mut Session, command: &Command) {
    let sha = argument(command, 2);
    if sha.len() == DIGEST_BYTES && session.server.scripts.get(&sha).is_none() {
        fetch(session, sha.clone()).await;
    }
    match session.server.scripts.get(&sha) {
        None => session.writer.error("NOSCRIPT No matching script."),
        Some(script) if session.has_room_to_copy(script.body.len(), false) => {
            session.writer.bulk(&script.body)
        }
        Some(_) => session.write_no_room(false),
    }
}

/// Adds a script to the cache, if a reachable peer has it.
async fn fetch(session: &mut Session, sha: Bytes) {
    // Only one peer sends the body, which may be large.
    let question = Question::HasScripts(vec![sha.clone()]);
    let mut answers = peers::ask::<Vec<bool>>(&session.node, peers::reachable(&session.node), &question);
    while let Some((peer, answer)) = answers.next().await {
        if !answer.is_ok_and(|has| has == [true]) {
            continue;
        }
        let mut bodies =
            peers::ask::<Option<Bytes>>(&session.node, vec![peer], &Question::GetScript(sha.clone()));
        if let Some((_, Ok(Some(body)))) = bodies.next().await
            && run_for(body.len(), || session.server.scripts.add(&body, false)).is_ok()
        {
            break;
        }
    }
}

/// Waits for the reachable peers. One that misses the message does no harm, because a digest always names the same script.
async fn tell_peers(session: &mut Session, question: &Question) {
    peers::ask::<()>(&session.node, peers::reachable(&session.node), question).count().await;
}

async fn load(session: &mut Session, command: &Command) {
    let body = argument(command, 2);
    let scripts = &session.server.scripts;
    let was_loaded = run_for(body.len(), || scripts.is_loaded(&body));
    match run_for(body.len(), || scripts.add(&body, true)) {
        Ok(script) => {
            // Some clients load their scripts before each use.
            if !was_loaded {
                tell_peers(session, &Question::LoadScript(body)).await;
            }
            session.writer.bulk(&script.sha);
        }
        Err(error) => session.writer.error(error),
    }
}

async fn exists(session: &mut Session, command: &Command) {
    let digests = command.get(2..).unwrap_or_default();
    let mut are_known: Vec<bool> =
        digests.iter().map(|sha| session.server.scripts.get(sha).is_some()).collect();
    for (digests, are_known) in digests.chunks(DIGESTS_MAX).zip(are_known.chunks_mut(DIGESTS_MAX)) {
        let (missing, mut are_found): (Vec<Bytes>, Vec<&mut bool>) = digests
            .iter()
            .cloned()
            .zip(are_known)
            .filter(|(sha, is_known)| sha.len() == DIGEST_BYTES && !**is_known)
            .unzip();
        if missing.is_empty() {
            continue;
        }
        let mut answers = peers::ask::<Vec<bool>>(
            &session.node,
            peers::reachable(&session.node),
            &Question::HasScripts(missing),
        );
        while let Some((_, answer)) = answers.next().await {
            for (is_found, has) in are_found.iter_mut().zip(answer.unwrap_or_default()) {
                **is_found |= has;
            }
        }
    }
    session.writer.array(are_known.len());
    for is_known in are_known {
        session.writer.integer(is_known.into());
    }
}

async fn flush(session: &mut Session, command: &Command) {
    if !is_valid_flush(command) {
        return session.writer.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    }
    session.server.scripts.clear();
    tell_peers(session, &Question::FlushScripts).await;
    session.writer.ok();
}

fn debug(session: &mut Session, command: &Command) {
    match word(command, 2).as_str() {
        "no" => session.writer.ok(),
        "yes" | "sync" => session.writer.error(
            "ERR SCRIPT DEBUG is not supported: a debugger would stop all clients of a shard; use redis.log",
        ),
        _ => session.writer.error("ERR Use SCRIPT DEBUG YES/SYNC/NO"),
    }
}
