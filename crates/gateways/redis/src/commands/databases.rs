//! Commands on two databases: `SWAPDB`, `MOVE`, and `COPY` with `DB`.
//!
//! No transaction spans two buckets. Invariant of `MOVE`: it first adds a copy where the key is absent, and then removes only an
//! unchanged original, so a failure at any step leaves the key in at least one database. If a write of the original has come between,
//! it takes back its copy, unless another client has changed that too.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_formats::resp::{Command, Element, Elements, decimal};
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_node::{BucketLabels, Internals};
use slipring_tasks::run_for;

use super::row::{Row, row};
use super::{NOT_INTEGER, SYNTAX, acl, argument};
use crate::executor;
use crate::executor::batch::{Batch, CallKind};
use crate::executor::message::{Lookups, Step, Task};
use crate::executor::replies::Response;
use crate::executor::transfer::{ABSENT, CopyOptions, REMOVED, fingerprint};
use crate::reply::error_text;
use crate::session::Handler::Wait;
use crate::session::database::{self, OUT_OF_RANGE};
use crate::session::{Session, View, login};
use crate::spec::flags::{ACCESS, DANGEROUS, DIFFERS, FAST, KEYSPACE, RW, UPDATE, WRITE};

pub(super) const SERVER_ROWS: &[Row] = &[row(
    "swapdb",
    "index1 index2",
    DIFFERS | WRITE | FAST | KEYSPACE | DANGEROUS,
    Wait(swapdb),
    ("4.0.0", "Exchanges the numbers of two buckets. Names and rights stay with the data."),
)];

pub(super) const GENERIC_ROWS: &[Row] = &[row(
    "move",
    "key db",
    DIFFERS | WRITE | FAST | RW | ACCESS | UPDATE,
    Wait(move_key),
    ("1.0.0", "Copies a key to another database, and then deletes it here. A failure may leave it in both."),
)];

/// The attempts of a `MOVE` whose key other clients change.
const MOVE_ATTEMPTS_MAX: usize = 16;
/// The retries of a removal of `MOVE` under overload, and the delay before each.
const REMOVAL_RETRIES_MAX: usize = 50;
const REMOVAL_DELAY: Duration = Duration::from_millis(100);

/// Parses the number of a database.
pub(super) fn number(word: &[u8]) -> Result<u32, &'static str> {
    const RANGE: &str = "ERR value is out of range, value must between -2147483648 and 2147483647";
    let number = i32::try_from(decimal(word).ok_or(NOT_INTEGER)?).map_err(|_| RANGE)?;
    u32::try_from(number).map_err(|_| OUT_OF_RANGE)
}

fn swapdb<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        match swap(session, command).await {
            Ok(()) => session.writer.ok(),
            Err(error) => session.writer.error(error),
        }
    })
}

async fn swap(session: &mut Session, command: &Command) -> Result<(), String> {
    check_view(session, "SWAPDB")?;
    let [first, second] = [1, 2].map(|at| argument(command, at));
    for (word, place) in [(&first, "first"), (&second, "second")] {
        if decimal(word).is_none_or(|index| i32::try_from(index).is_err()) {
            return Err(format!("ERR invalid {place} DB index"));
        }
    }
    let (first, second) = (number(&first)?, number(&second)?);
    for number in [first, second] {
        database::check(&session.node.layout(), number)?;
    }
    if first == second {
        return Ok(());
    }
    for number in [first, second] {
        database::open(&session.node, number).await?;
    }
    // Both buckets must come from one layout, or a concurrent swap could give the same bucket twice.
    let layout = session.node.layout();
    let checked = |number| -> Result<(u32, BucketId), String> {
        let bucket = layout.bucket_of_database(number).ok_or(OUT_OF_RANGE)?;
        login::check_in(session, bucket, command)?;
        if layout.buckets().get(&bucket).is_none_or(|entry| entry.policy.service != "kv") {
            return Err(format!(
                "ERR database {number} is no bucket of the service kv; nothing was done: see `slipring bucket list`"
            ));
        }
        Ok((number, bucket))
    };
    let pair = [checked(first)?, checked(second)?];
    let swapped =
        acl::authored(session.choices.login.caller().cloned(), BucketLabels(&session.node).swap(pair)).await;
    session.follow_database();
    session.server.tracking.cleared();
    swapped.map_err(|error| error_text(&error))
}

fn move_key<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let moved = try_to_move(session, command).await;
        reply(session, moved);
    })
}

async fn try_to_move(session: &mut Session, command: &Command) -> Result<bool, String> {
    check_view(session, "MOVE")?;
    let key = argument(command, 1);
    let target = find_target(session, command, &argument(command, 2)).await?;
    let Some(_turn) = session.server.move_locks.acquire(&session.node, &key).await else {
        return Err("TRYAGAIN other clients keep moving the key; nothing was done".to_owned());
    };
    for _ in 0..MOVE_ATTEMPTS_MAX {
        match move_once(session, &key, target).await? {
            Attempt::Moved => return Ok(true),
            Attempt::NotMoved => return Ok(false),
            Attempt::Overtaken => {}
        }
    }
    Err("TRYAGAIN other clients keep changing the key; it was not moved: pause its writers".to_owned())
}

/// The result of one attempt of `MOVE`.
enum Attempt {
    Moved,
    /// The source lacks the key, or the target has it.
    NotMoved,
    /// The original has changed, and the copy is gone again.
    Overtaken,
}

async fn move_once(session: &mut Session, key: &Bytes, target: BucketId) -> Result<Attempt, String> {
    let in_both = |cause: &str| {
        let message = format!(
            "the key was copied, and may be in both databases, so compare them; its removal has failed: {cause}"
        );
        error_text(&Error::new(ErrorKind::OutcomeUnknown, message))
    };
    let source = session.bucket;
    let Some(dump) = Dump::read(session, key).await? else { return Ok(Attempt::NotMoved) };
    let Some(restored) = restore(session, target, Step::Move, dump.arguments(key)).await? else {
        return Ok(Attempt::NotMoved);
    };
    let original = run_for(dump.reply.len(), || fingerprint(&dump.reply, dump.expires_at));
    let expires_at = dump.expires_at;
    drop(dump);
    session.count_values(0);
    let removal = remove(session, source, key, original).await.map_err(|error| in_both(&error.message))?;
    let attempt = match removal.reply.as_ref() {
        REMOVED => return Ok(Attempt::Moved),
        // The copy has expired too.
        ABSENT if expires_at.is_some_and(|at| at <= session.node.wall_ms()) => return Ok(Attempt::NotMoved),
        // In a network partition, another `MOVE` may have added the key to the same quorum bucket, and removed the original. The two
        // copies have merged, and are all that is left.
        ABSENT if session.node.shard_count(target).is_none() => {
            return Err(in_both("the original was deleted during the command"));
        }
        ABSENT => Attempt::NotMoved,
        _ => Attempt::Overtaken,
    };
    let Some(Element::Bulk(receipt)) = Elements::of(&restored).next() else {
        return Err(in_both("the original has changed during the command"));
    };
    let receipt = restored.slice_ref(receipt);
    let taken_back = remove(session, target, key, receipt).await.map_err(|error| in_both(&error.message))?;
    if taken_back.reply != REMOVED {
        return Err(in_both("the original and the copy have changed during the command"));
    }
    Ok(attempt)
}

/// Runs a `COPY` that names another database.
pub(crate) fn copy<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let copied = try_to_copy(session, command).await;
        reply(session, copied);
    })
}

async fn try_to_copy(session: &mut Session, command: &Command) -> Result<bool, String> {
    check_view(session, "Copying to another database")?;
    let options = CopyOptions::with_database(command).ok_or(SYNTAX)?;
    let target = find_target(session, command, &options.database).await?;
    let Some(dump) = Dump::read(session, &argument(command, 1)).await? else { return Ok(false) };
    let mut arguments = dump.arguments(&argument(command, 2));
    arguments.extend(options.replaces.then(|| "replace".into()));
    Ok(restore(session, target, Step::Copy, arguments).await?.is_some())
}

fn reply(session: &mut Session, result: Result<bool, String>) {
    session.count_values(0);
    match result {
        Ok(is_done) => session.writer.integer(is_done.into()),
        Err(error) => session.writer.error(error),
    }
}

fn check_view(session: &Session, action: &str) -> Result<(), String> {
    if session.view == View::Cluster {
        Err(format!("ERR {action} is not allowed in cluster mode"))
    } else {
        Ok(())
    }
}

/// The bucket into which a command may write its key.
async fn find_target(session: &mut Session, command: &Command, word: &[u8]) -> Result<BucketId, String> {
    let number = number(word)?;
    if number == session.database.number() {
        return Err("ERR source and destination objects are the same".to_owned());
    }
    let target = database::open(&session.node, number).await?;
    if target == session.bucket {
        return Err("TRYAGAIN the databases were swapped during the command; nothing was done".to_owned());
    }
    login::check_in(session, target, command)?;
    for (number, bucket) in [(session.database.number(), session.bucket), (number, target)] {
        Internals::of(&session.node)
            .check_collections(bucket)
            .map_err(|problem| format!("ERR the command cannot use database {number}, because {problem}"))?;
    }
    Ok(target)
}

/// A key as it was at one moment.
struct Dump {
    reply: Bytes,
    payload: Bytes,
    expires_at: Option<u64>,
}

impl Dump {
    /// Reads a key of the selected database, and counts its memory.
    async fn read(session: &mut Session, key: &Bytes) -> Result<Option<Self>, String> {
        let bucket = session.bucket;
        let Response { reply, lookups: Lookups { expires_at, .. }, .. } =
            run(session, bucket, Step::Read, vec![key.clone()]).await.map_err(|error| error_text(&error))?;
        check_reply(&reply)?;
        let Some(Element::Bulk(payload)) = Elements::of(&reply).next() else { return Ok(None) };
        let payload = reply.slice_ref(payload);
        if !session.count_values(reply.len()) {
            return Err(error_text(&session.no_room(false)));
        }
        Ok(Some(Self { reply, payload, expires_at }))
    }

    /// The arguments of `RESTORE`.
    fn arguments(&self, key: &Bytes) -> Vec<Bytes> {
        vec![
            key.clone(),
            self.expires_at.unwrap_or(0).to_string().into(),
            self.payload.clone(),
            "absttl".into(),
        ]
    }
}

/// Returns the reply of the step, or `None` if the key exists.
async fn restore(
    session: &mut Session,
    bucket: BucketId,
    step: Step,
    words: Vec<Bytes>,
) -> Result<Option<Bytes>, String> {
    let reply = run(session, bucket, step, words).await.map_err(|error| error_text(&error))?.reply;
    if reply.starts_with(b"-BUSYKEY") {
        return Ok(None);
    }
    check_reply(&reply)?;
    Ok(Some(reply))
}

/// Removes an unchanged key. The client cannot repeat this step alone, so it outlasts a short overload.
async fn remove(
    session: &mut Session,
    bucket: BucketId,
    key: &Bytes,
    fingerprint: Bytes,
) -> Result<Response, Error> {
    let mut retries = 0;
    loop {
        match run(session, bucket, Step::Remove(fingerprint.clone()), vec![key.clone()]).await {
            Err(error) if error.kind == ErrorKind::Overloaded && retries < REMOVAL_RETRIES_MAX => {
                retries += 1
            }
            result => return result,
        }
        tokio::time::sleep(REMOVAL_DELAY).await;
    }
}

async fn run(
    session: &mut Session,
    bucket: BucketId,
    step: Step,
    words: Vec<Bytes>,
) -> Result<Response, Error> {
    let key = argument(&words, 0);
    let is_read = matches!(step, Step::Read);
    let batch = Batch::of(CallKind::of(Task::Transfer(step), is_read), &words);
    let responses = executor::call(&session.node, bucket, key.clone(), batch, session.choices.options).await;
    // The session reports only the keys of the selected bucket.
    if bucket != session.bucket {
        session.server.tracking.written(bucket, &key, None);
    }
    Response::only(responses)
}

fn check_reply(reply: &[u8]) -> Result<(), String> {
    reply
        .strip_prefix(b"-")
        .map_or(Ok(()), |error| Err(String::from_utf8_lossy(error.trim_ascii_end()).into_owned()))
}
