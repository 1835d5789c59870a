//! The service. All changes of one request become one entry of the shard's log, or none.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_service::keyspace::Keyspace;
use slipring_service::{Access, BuiltIn, Cells, Consistency, Context, Service};

use crate::log::Log;
use crate::records::{Key, Records, damaged};
use crate::request::{Answer, Call, LOGS_MAX, NoteChange, Reply, Request, SYSTEM_PREFIX};

/// The service for the audit logs of a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogStore;

/// The service as a static.
pub static LOG_STORE: LogStore = LogStore;

impl Service for LogStore {
    type Request = Call;
    type Response = Reply;

    const NAME: &'static str = "audit-logs";
    const NEEDS: Consistency = Consistency::Linearizable;
    const BUILT_IN: BuiltIn<Call, Reply> = BuiltIn { on_demand: Some(reply), ..BuiltIn::PLAIN };

    fn access(&self, call: &Call) -> Access {
        match call.request {
            Request::Append { .. } | Request::ChangeNote(_) => Access::ReadModifyWrite,
            Request::Read(..) | Request::List | Request::ReadNote(_) => Access::Read,
        }
    }

    /// A strong bucket never calls this.
    fn execute(&self, _: &Context, _: Call, _: &mut Cells<'_>) -> Reply {
        Reply { answer: Answer::NoLog, era: None, is_renewed: false, appends: 0 }
    }

    fn response_bytes(&self, reply: &Reply) -> usize {
        match &reply.answer {
            Answer::Bytes(bytes) => bytes.len(),
            Answer::Logs(logs) => logs.iter().map(|(name, _)| name.len() + size_of::<(String, u64)>()).sum(),
            _ => 0,
        }
    }
}

/// Runs a request on the keys of its shard.
pub(crate) fn reply(call: &Call, keys: &Keyspace<'_>) -> Result<Reply, Error> {
    let mut records = Records::new(keys);
    let answer = run(&call.request, &mut records)?;
    records.finish(answer, call.fresh_id)
}

fn run(request: &Request, records: &mut Records<'_, '_>) -> Result<Answer, Error> {
    match request {
        Request::Append { log, bundle, note } => {
            if !note.as_ref().map_or(Ok(true), |note| change_note(note, records))? {
                return Ok(Answer::Outdated);
            }
            let log = Log::open(records, log)?.map_or_else(|| create(log, records), Ok)?;
            log.append(records, bundle).map(Answer::Appended)
        }
        Request::Read(log, query) => {
            Log::open(records, log)?.map_or(Ok(Answer::NoLog), |log| log.read(records, *query))
        }
        Request::List => {
            let sized = names(records)?.into_iter().map(|name| {
                let size = Log::open(records, &name)?.ok_or_else(damaged)?.size();
                Ok((name, size))
            });
            sized.collect::<Result<_, _>>().map(Answer::Logs)
        }
        Request::ReadNote(name) => Ok(Answer::Bytes(records.read(Key::Note(name))?.unwrap_or_default())),
        Request::ChangeNote(note) => {
            Ok(if change_note(note, records)? { Answer::Done } else { Answer::Outdated })
        }
    }
}

fn create<'n>(name: &'n str, records: &mut Records<'_, '_>) -> Result<Log<'n>, Error> {
    let (mut names, is_system) = (names(records)?, name.starts_with(SYSTEM_PREFIX));
    // Clients must not be able to take the room for the logs of the cluster.
    if names.iter().filter(|other| other.starts_with(SYSTEM_PREFIX) == is_system).count() >= LOGS_MAX {
        let message = format!(
            "the cluster has {LOGS_MAX} logs, and can have no more; nothing was done: use one of them"
        );
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    names.insert(name.to_owned());
    records.write(Key::Names, &names)?;
    Ok(Log::empty(name))
}

fn names(records: &Records<'_, '_>) -> Result<BTreeSet<String>, Error> {
    Ok(records.read(Key::Names)?.unwrap_or_default())
}

fn change_note(note: &NoteChange, records: &mut Records<'_, '_>) -> Result<bool, Error> {
    let key = Key::Note(&note.name);
    let is_expected = records.read::<Bytes>(key)?.unwrap_or_default() == note.before;
    if is_expected {
        records.write(key, &note.after)?;
    }
    Ok(is_expected)
}
