//! FUNCTION and FCALL: libraries of scripts that a strong bucket stores.
//!
//! One record of the bucket has all libraries and a version. Each command reads that version, so a node never uses an old library. A
//! change is a compare-and-set.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use slipring_formats::rdb::{self, Invalid, StoredLibrary};
use slipring_formats::resp::Command;
use slipring_model::{BucketId, Pattern};
use slipring_node::{Held, Internals};
use slipring_service::keyspace::OWN_RECORD_KEY;
use slipring_tasks::block_in_place;

use super::row::{Row, family, row};
use super::scripts::{self, KILLS, READ, RUNS, WRITTEN};
use super::{argument, function_sharing, help_row, shown, too_many, word};
use crate::executor::EXECUTOR;
use crate::executor::batch::{Batch, CallKind};
use crate::executor::message::{Details, Script, Task};
use crate::executor::replies::Response;
use crate::lua::{COMPILED_GROWTH, Flags as ScriptFlags, Function, Library, MEMORY_BYTES_MAX};
use crate::reply::error_text;
use crate::server::scripts::Functions;
use crate::session::Handler::{self, Wait};
use crate::session::Session;
use crate::spec::flags::*;
use crate::write::Writer;

pub(super) const ROWS: &[Row] = &[
    row(
        "fcall",
        "function numkeys [key...] [arg...]",
        RUNS | MAY_WRITE,
        CALL,
        ("7.0.0", "Calls a function."),
    )
    .with_keys(WRITTEN),
    row(
        "fcall_ro",
        "function numkeys [key...] [arg...]",
        RUNS | READONLY,
        CALL,
        ("7.0.0", "Calls a function that only reads."),
    )
    .with_keys(READ),
    family("function", FUNCTION, ("7.0.0", "Manages the libraries of functions of a bucket.")),
];

const FUNCTION: &[Row] = &[
    row("delete", "library-name", CHANGES, MANAGE, ("7.0.0", "Deletes a library.")),
    row("dump", "", NOSCRIPT, MANAGE, ("7.0.0", "Returns all libraries in the format for FUNCTION RESTORE.")),
    row("flush", "[ASYNC | SYNC]", CHANGES, MANAGE, ("7.0.0", "Deletes all libraries.")),
    help_row(0, "7.0.0"),
    row(
        "kill",
        "",
        KILLS,
        scripts::KILL,
        ("7.0.0", "Stops the long functions on all nodes. They have no effect, even after writes."),
    ),
    row(
        "list",
        "[LIBRARYNAME pattern] [WITHCODE]",
        NOSCRIPT | VARYING_ORDER,
        MANAGE,
        ("7.0.0", "Describes the libraries."),
    ),
    row(
        "load",
        "[REPLACE] function-code",
        CHANGES | DENYOOM | DIFFERS,
        MANAGE,
        (
            "7.0.0",
            "Stores a library in the selected bucket. With --share-functions, other databases can call it.",
        ),
    ),
    row(
        "restore",
        "serialized-value [FLUSH | APPEND | REPLACE]",
        CHANGES | DENYOOM,
        MANAGE,
        ("7.0.0", "Stores the libraries from FUNCTION DUMP."),
    ),
    row(
        "stats",
        "",
        NOSCRIPT | ALLOW_BUSY | VARYING | ALL_SHARDS | SPECIAL_RESPONSE,
        MANAGE,
        ("7.0.0", "Returns the numbers of libraries and functions."),
    ),
];

const CHANGES: Flags = WRITE | NOSCRIPT | ALL_SHARDS | ALL_SUCCEEDED;
/// The most bytes of all libraries of a bucket. Each node keeps a copy.
const LIBRARIES_BYTES_MAX: usize = 16 * 1024 * 1024;

const CALL: Handler = Wait(|session, command| Box::pin(call(session, command)));
const MANAGE: Handler = Wait(|session, command| {
    Box::pin(async move {
        if let Err(error) = manage(session, command).await {
            session.writer.error(error);
        }
    })
});

/// The most attempts of a change that other changes overtake.
const ATTEMPTS_MAX: usize = 8;

async fn call(session: &mut Session, command: &Command) {
    let found = find(session, command).await.and_then(|(script, flags)| {
        let keys = scripts::count_keys(command, "ERR Bad number of keys provided")?;
        Ok((Script { keys, ..script }, Some(flags)))
    });
    scripts::run(session, session.server.catalogue.find(command), &mut command.clone(), found);
}

/// The function that a command calls: that of the selected bucket, or else that of the first database that shares one.
async fn find(session: &mut Session, command: &Command) -> Result<(Script, ScriptFlags), String> {
    let name = argument(command, 1);
    if let Some(own) = named(&current(session).await?.libraries, &name) {
        return Ok(own);
    }
    let mut unshared_in = None;
    for bucket in function_sharing::sources(session, &argument(command, 0)) {
        let functions = of_bucket(session, bucket).await?;
        let shared = functions.libraries.iter().filter(|library| functions.shared.contains(&library.name));
        if let Some(found) = named(shared, &name) {
            return Ok(found);
        }
        if named(&functions.libraries, &name).is_some() {
            unshared_in.get_or_insert(bucket);
        }
    }
    Err(match unshared_in {
        Some(bucket) => function_sharing::not_shared(session, bucket),
        None => "ERR Function not found".to_owned(),
    })
}

fn named<'l>(libraries: impl IntoIterator<Item = &'l Library>, name: &[u8]) -> Option<(Script, ScriptFlags)> {
    libraries.into_iter().find_map(|library| {
        let function =
            library.functions.iter().find(|function| function.name.as_bytes().eq_ignore_ascii_case(name))?;
        let script = Script {
            code: library.code.clone(),
            name: function.name.clone().into(),
            is_function: true,
            ..Script::default()
        };
        Some((script, function.flags))
    })
}

async fn manage(session: &mut Session, command: &Command) -> Result<(), String> {
    let (name, option) = (word(command, 1), word(command, 2));
    if !session.rules.has_pages {
        return Err(session.needs_strong_bucket("function"));
    }
    match (name.as_str(), command.len()) {
        ("load", length) => return load(session, command, length).await,
        ("restore", 3 | 4) => restore(session, command).await?,
        ("flush", 3) if option != "sync" && option != "async" => {
            return Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".to_owned());
        }
        ("flush", 2 | 3) => change(session, command, &[], |_| Ok(Vec::new())).await?,
        ("delete", _) => {
            let remove = |mut all: Vec<Library>| {
                all.remove(
                    all.iter()
                        .position(|library| library.name == argument(command, 2))
                        .ok_or("ERR Library not found")?,
                );
                Ok(all)
            };
            change(session, command, &[], remove).await?;
        }
        ("dump" | "list" | "stats", _) => {
            let all = current(session).await?;
            let has_code = name == "dump" || (2..command.len()).any(|at| word(command, at) == "withcode");
            if has_code && !session.has_room_to_copy(code_bytes(&all.libraries), false) {
                return Err(error_text(&session.no_room(false)));
            }
            let writer = &mut session.writer;
            match name.as_str() {
                "dump" => writer.bulk(&payload_of(&all.libraries)),
                "list" => list(&all.libraries, command, writer)?,
                _ => stats(&all.libraries, writer),
            }
            return Ok(());
        }
        _ => {
            too_many(session, command);
            return Ok(());
        }
    }
    session.writer.ok();
    Ok(())
}

async fn load(session: &mut Session, command: &Command, length: usize) -> Result<(), String> {
    if let Some(at) = (2..length - 1).find(|at| word(command, *at) != "replace") {
        return Err(format!(
            "ERR Unknown option given: {}",
            String::from_utf8_lossy(shown(&argument(command, at)))
        ));
    }
    let library = load_library(session, Bytes::copy_from_slice(&argument(command, length - 1)))?;
    change(session, command, std::slice::from_ref(&library), |all| with(all, &library, length > 3)).await?;
    session.writer.bulk(library.name.as_bytes());
    Ok(())
}

async fn restore(session: &mut Session, command: &Command) -> Result<(), String> {
    let policy = if command.len() == 4 { word(command, 3) } else { "append".to_owned() };
    if !matches!(policy.as_str(), "flush" | "append" | "replace") {
        return Err(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.".to_owned()
        );
    }
    let codes = read_payload(session, &argument(command, 2), rdb::restore_libraries)?;
    let libraries = load_libraries(session, codes)?;
    let _held = hold(session, code_bytes(&libraries))?;
    let add = |mut all: Vec<Library>| {
        all.retain(|_| policy != "flush");
        libraries.iter().try_fold(all, |all, library| with(all, library, policy == "replace"))
    };
    change(session, command, &libraries, add).await
}

/// The libraries with one more.
fn with(mut all: Vec<Library>, new: &Library, replaces: bool) -> Result<Vec<Library>, String> {
    if !replaces && all.iter().any(|library| library.name == new.name) {
        return Err(format!("ERR Library '{}' already exists", new.name));
    }
    all.retain(|library| library.name != new.name);
    let is_taken = |function: &&Function| {
        all.iter()
            .flat_map(|library| &library.functions)
            .any(|known| known.name.eq_ignore_ascii_case(&function.name))
    };
    if let Some(function) = new.functions.iter().find(is_taken) {
        return Err(format!("ERR Function {} already exists", function.name));
    }
    all.push(new.clone());
    Ok(all)
}

fn code_bytes(libraries: &[Library]) -> usize {
    libraries.iter().map(|library| library.code.len()).sum()
}

/// Counts memory that a command keeps while it waits.
fn hold(session: &Session, bytes: usize) -> Result<Held, String> {
    Internals::of(&session.node).budget().execution().hold(bytes).map_err(|error| error_text(&error))
}

fn payload_of(libraries: &[Library]) -> Vec<u8> {
    rdb::dump_libraries(&libraries.iter().map(|library| library.code.clone()).collect::<Vec<_>>())
}

/// Compiles a library and runs its top level, within the memory budget of the node.
fn load_library(session: &Session, code: Bytes) -> Result<Library, String> {
    /// The top level gets the available memory divided by this. Its need is unknown, and other requests run beside it.
    const SHARE: usize = 4;
    let pool = Internals::of(&session.node).budget().execution();
    let granted = (pool.available() / SHARE).min(MEMORY_BYTES_MAX);
    let _held = hold(session, granted + COMPILED_GROWTH * code.len())?;
    block_in_place(|| Library::load_within(code, granted))
}

/// Reads the libraries of a payload with `read`, which gets the available memory.
fn read_payload<T>(
    session: &Session,
    payload: &[u8],
    read: fn(&[u8], usize) -> Result<Vec<T>, Invalid>,
) -> Result<Vec<T>, String> {
    const BYTES_MAX: usize = 2 * LIBRARIES_BYTES_MAX;
    // A short payload can be compressed code of that size.
    let pool = Internals::of(&session.node).budget().execution();
    let room = (pool.available() / COMPILED_GROWTH).max(2 * payload.len()).min(BYTES_MAX);
    read(payload, room).map_err(|invalid| match invalid {
        Invalid::Checksum => "ERR DUMP payload version or checksum are wrong".to_owned(),
        Invalid::Type => "ERR given type is not a function".to_owned(),
        Invalid::TooLarge if room < BYTES_MAX => error_text(&pool.refusal()),
        Invalid::Value | Invalid::TooLarge => "ERR Failed loading library payload".to_owned(),
    })
}

fn load_libraries(session: &Session, codes: Vec<Bytes>) -> Result<Vec<Library>, String> {
    let _held = hold(session, codes.iter().map(Bytes::len).sum())?;
    codes.into_iter().map(|code| load_library(session, code)).collect()
}

async fn ask(session: &mut Session, bucket: BucketId, task: Task) -> Result<Response, String> {
    let is_read = matches!(task, Task::ReadFunctions { .. });
    let batch = Batch::of(CallKind::of(task, is_read), &[]);
    let key = Bytes::from_static(OWN_RECORD_KEY);
    let call = session.node.call(&EXECUTOR, bucket, key, batch, session.choices.options);
    Response::only(call.await).map_err(|error| error_text(&error))
}

/// The libraries of the selected bucket.
pub(super) async fn current(session: &mut Session) -> Result<Arc<Functions>, String> {
    of_bucket(session, session.bucket).await
}

async fn of_bucket(session: &mut Session, bucket: BucketId) -> Result<Arc<Functions>, String> {
    let known = session.server.scripts.functions.lock().get(&bucket).cloned().unwrap_or_default();
    let Response { details: Details { version, .. }, reply, .. } =
        ask(session, bucket, Task::ReadFunctions { unless: known.version }).await?;
    if version == known.version {
        return Ok(known);
    }
    let stored = match reply.is_empty() {
        true => Vec::new(),
        false => read_payload(session, &reply, rdb::restore_stored_libraries)?,
    };
    let libraries = load_libraries(session, stored.iter().map(|library| library.code.clone()).collect())?;
    let mut shared = BTreeSet::new();
    for (library, stored) in libraries.iter().zip(&stored) {
        if stored.is_shared {
            shared.insert(library.name.clone());
        }
    }
    let functions = Arc::new(Functions { version, libraries, shared });
    let mut copies = session.server.scripts.functions.lock();
    copies.retain(|bucket, _| session.node.has_bucket(*bucket));
    copies.insert(bucket, Arc::clone(&functions));
    Ok(functions)
}

/// Stores the result of `change`. `loaded` are the libraries that the command adds or replaces.
async fn change(
    session: &mut Session,
    command: &Command,
    loaded: &[Library],
    change: impl Fn(Vec<Library>) -> Result<Vec<Library>, String>,
) -> Result<(), String> {
    let may_share = function_sharing::may_share(session, command);
    let loaded: BTreeSet<&str> = loaded.iter().map(|library| library.name.as_str()).collect();
    for _ in 0..ATTEMPTS_MAX {
        let before = current(session).await?;
        let libraries = change(before.libraries.clone())?;
        let _held = hold(session, code_bytes(&before.libraries) + code_bytes(&libraries))?;
        let payload = rdb::dump_stored_libraries(libraries.iter().map(|library| {
            let name = library.name.as_str();
            let is_shared = if loaded.contains(name) { may_share } else { before.shared.contains(name) };
            StoredLibrary { code: library.code.clone(), is_shared }
        }));
        if payload.len() > LIBRARIES_BYTES_MAX {
            return Err(
                "ERR the libraries of a bucket have at most 16 MiB; nothing was changed: delete some"
                    .to_owned(),
            );
        }
        if ask(
            session,
            session.bucket,
            Task::WriteFunctions { instead_of: before.version, payload: payload.into() },
        )
        .await?
        .details
        .version
            == before.version
        {
            return Ok(());
        }
    }
    Err("CONFLICT other clients keep changing the libraries; nothing was changed: try again".to_owned())
}

fn list(all: &[Library], command: &Command, writer: &mut Writer) -> Result<(), String> {
    let (mut pattern, mut has_code, mut at) = (None, false, 2);
    while at < command.len() {
        match word(command, at).as_str() {
            "withcode" if !has_code => has_code = true,
            "libraryname" if pattern.is_none() => {
                at += 1;
                let text = command.get(at).ok_or("ERR library name argument was not given")?;
                pattern =
                    Some(Pattern::read(&text.to_ascii_lowercase()).map_err(|error| format!("ERR {error}"))?);
            }
            _ => {
                return Err(format!(
                    "ERR Unknown argument {}",
                    String::from_utf8_lossy(shown(&argument(command, at)))
                ));
            }
        }
        at += 1;
    }
    let is_wanted = |library: &&Library| {
        pattern.as_mut().is_none_or(|pattern| pattern.matches(library.name.to_ascii_lowercase().as_bytes()))
    };
    let libraries: Vec<&Library> = all.iter().filter(is_wanted).collect();
    writer.array(libraries.len());
    for library in libraries {
        writer.map(3 + usize::from(has_code));
        ["library_name", &library.name, "engine", "LUA", "functions"]
            .iter()
            .for_each(|text| writer.bulk(text.as_bytes()));
        writer.array(library.functions.len());
        for function in &library.functions {
            writer.map(3);
            ["name", &function.name, "description"].iter().for_each(|text| writer.bulk(text.as_bytes()));
            writer.optional(function.description.as_deref());
            writer.bulk(b"flags");
            writer.set(function.flags.names().len());
            function.flags.names().iter().for_each(|flag| writer.simple(flag));
        }
        if has_code {
            writer.bulk(b"library_code");
            writer.bulk(&library.code);
        }
    }
    Ok(())
}

fn stats(all: &[Library], writer: &mut Writer) {
    writer.map(2);
    writer.bulk(b"running_script");
    writer.null();
    writer.bulk(b"engines");
    writer.map(1);
    writer.bulk(b"LUA");
    writer.map(2);
    for (name, count) in [
        ("libraries_count", all.len()),
        ("functions_count", all.iter().map(|library| library.functions.len()).sum()),
    ] {
        writer.bulk(name.as_bytes());
        writer.integer(count as i64);
    }
}
