//! Shows each log that has grown to the other clusters of the federation, and keeps the checkpoint with their signatures.
//!
//! An append never waits for this, so a cluster that is away stops no log.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use slipring_federation::Witnesses;
use slipring_logstore::tlog::{ConsistencyProof, SignedCheckpoint, VerifierKey};
use slipring_logstore::{Answer, Query, Request};
use slipring_model::{Error, ErrorKind};
use slipring_tasks::{Boxed, join_all};
use tokio::time::{sleep, timeout};

use crate::limits::INTERVAL;
use crate::metrics::{Incident, noted};
use crate::name::invalid;
use crate::note::Note;
use crate::store::{Signed, Store, wrong_answer};
use crate::witness::{Submission, Verdict};

/// The most logs that are shown at the same time.
const LOGS_AT_ONCE: usize = 16;
/// The time that a witness has for an answer.
const ANSWER_TIME: Duration = Duration::from_secs(5);
/// The further delay after a round in which a witness has not signed.
const RETRY_DELAY: Duration = Duration::from_secs(4);

/// The latest checkpoint of a log that has signatures of witnesses.
#[derive(Default, Serialize, Deserialize)]
struct Cosigned {
    checkpoint: String,
    keys: Vec<String>,
}

/// The progress of one leader. Another leader begins again, and the witnesses tell it their sizes.
#[derive(Default)]
struct Progress {
    members: Vec<u32>,
    /// The number of appends up to which all these members have signed.
    appends: Option<u64>,
    /// The size of each log that all have signed.
    sizes: BTreeMap<String, u64>,
}

/// The latest checkpoint of a log with the signatures of witnesses, and their keys. Its origin may be an earlier one.
pub(crate) fn latest<'a>(
    store: &'a Store,
    log: &'a str,
) -> Boxed<'a, Result<Option<(SignedCheckpoint, Vec<VerifierKey>)>, Error>> {
    Boxed::new(async move {
        let Cosigned { checkpoint, keys } = read(store, log).await?.value;
        Ok(checkpoint
            .parse()
            .ok()
            .map(|checkpoint| (checkpoint, keys.iter().filter_map(|key| key.parse().ok()).collect())))
    })
}

/// Runs on the leader of the logs.
pub(crate) async fn collect(store: &Store) {
    let Some(witnesses) = Witnesses::of(&store.node) else { return };
    let mut progress = Progress::default();
    loop {
        sleep(INTERVAL).await;
        let members = witnesses.linked();
        if members != progress.members {
            progress = Progress { members, ..Progress::default() };
        }
        if !progress.members.is_empty() && noted(round(store, &witnesses, &mut progress).await) != Some(true)
        {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns whether all witnesses have signed all logs.
async fn round(store: &Store, witnesses: &Witnesses, progress: &mut Progress) -> Result<bool, Error> {
    // Any read tells the number of appends, and this one is much cheaper than the list.
    if Some(store.call(Request::ReadNote(String::new())).await?.appends) == progress.appends {
        return Ok(true);
    }
    let reply = store.call(Request::List).await?;
    let Answer::Logs(mut logs) = reply.answer else { return Err(wrong_answer()) };
    logs.retain(|(log, size)| progress.sizes.get(log) != Some(size));
    let (known, count) = (&*progress, logs.len());
    let shown = stream::iter(logs).map(|(log, _)| async move {
        let old = known.sizes.get(&log).copied().unwrap_or(0);
        noted(show(store, (witnesses, &known.members), &log, old).await).map(|size| (log, size))
    });
    let signed: Vec<_> = shown.buffer_unordered(LOGS_AT_ONCE).filter_map(std::future::ready).collect().await;
    progress.appends = (signed.len() == count).then_some(reply.appends);
    progress.sizes.extend(signed);
    Ok(progress.appends.is_some())
}

/// Stores the signatures that it gets. Returns the size of the log, if all members have signed.
async fn show(
    store: &Store,
    (witnesses, members): (&Witnesses, &[u32]),
    log: &str,
    old: u64,
) -> Result<u64, Error> {
    // The note is read first. So a former leader cannot replace a later checkpoint.
    let mut note = read(store, log).await?;
    let signed = store.tree(log, Query::Consistency { old, size: None }).await?.ok_or_else(wrong_answer)?;
    let answers =
        join_all(members.iter().map(|member| ask(store, (witnesses, *member), log, (old, &signed)))).await;
    let (lines, keys): (String, Vec<String>) = answers.iter().flatten().cloned().unzip();
    if !keys.is_empty() {
        note.write(store, Cosigned { checkpoint: format!("{}{lines}", signed.checkpoint), keys }).await?;
    }
    answers.into_iter().try_for_each(|answer| answer.map(drop)).map(|()| signed.checkpoint.claimed().size)
}

/// Returns the line with the signature of one member, and its key.
async fn ask(
    store: &Store,
    (witnesses, member): (&Witnesses, u32),
    log: &str,
    (old, signed): (u64, &Signed),
) -> Result<(String, String), Error> {
    let submit = async |old, hashes| {
        let proof = ConsistencyProof::new(old, hashes, signed.checkpoint.clone()).to_string();
        let question = serde_json::to_string(&Submission { key: signed.signer.key().to_string(), proof });
        let answer = timeout(ANSWER_TIME, witnesses.ask(member, question.expect("two strings"))).await;
        let answer = answer.map_err(|_| Error::unavailable("a witness does not answer in time"))??;
        serde_json::from_str::<Verdict>(&answer).map_err(|_| invalid("the answer of a witness is malformed"))
    };
    let mut verdict = submit(old, signed.proof.clone()).await?;
    if let Verdict::Knows(old) = verdict {
        let size = signed.checkpoint.claimed().size;
        verdict = match store.tree(log, Query::Consistency { old, size: Some(size) }).await? {
            Some(again) if again.era == signed.era => submit(old, again.proof).await?,
            // The witness has seen more entries than the log has now, so the log has lost some.
            None if store.tree(log, Query::Consistency { old, size: None }).await?.is_none() => Verdict::Fork,
            _ => verdict,
        };
    }
    match verdict {
        Verdict::Signed { key, line } => {
            let cosigned = signed.checkpoint.with_signatures(&line).map_err(invalid)?;
            cosigned.verify_witness(&key.parse().map_err(invalid)?).map_err(invalid)?;
            // Only the checked line may join the note.
            Some((line, key))
                .filter(|(line, _)| line.lines().count() == 1)
                .ok_or_else(|| invalid("a witness sent several lines"))
        }
        Verdict::Fork => {
            Incident::Fork.note(format_args!("log {log}, and the member {member} of the federation"));
            Err(Error::new(ErrorKind::Conflict, "a witness refuses a checkpoint"))
        }
        Verdict::Knows(_) => {
            Err(Error::unavailable("another node has shown a later checkpoint to a witness"))
        }
        Verdict::Failed(error) => Err(error),
    }
}

async fn read(store: &Store, log: &str) -> Result<Note<Cosigned>, Error> {
    Note::read(store, format!("cosigned/{log}")).await
}
