//! The service: runs each request on the gate and on the keys that it names.
//!
//! Invariant: a name with a vote or a decision is in the log of the present life, so a sweep and a comparison find it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::{Register, Response};
use bytes::Bytes;
use slipring_service::{Access, BuiltIn, Cells, Consistency, Context, Footprint, Service};

use crate::acceptor::claim::Claim;
use crate::acceptor::gate::Gate;
use crate::acceptor::keys::{self, RESERVED, STATE, Unreadable, read, write};
use crate::acceptor::record::Record;
use crate::acceptor::request::{Answer, Ask, Call, Reply, Request};

/// A page is written when its names have this many bytes.
const PAGE_BYTES: usize = 2 * 1024;
/// With this many bytes of waiting names, a request must write the page.
const TAIL_BYTES_MAX: usize = 64 * 1024;
/// An answer ends with the item that reaches this size.
const ANSWER_BYTES: usize = 256 * 1024;

/// The service for the votes of a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Acceptor;

/// The service as a static.
pub static ACCEPTOR: Acceptor = Acceptor;

impl Service for Acceptor {
    type Request = Call;
    type Response = Reply;

    const NAME: &'static str = "unique-names";
    const NEEDS: Consistency = Consistency::Linearizable;
    const BUILT_IN: BuiltIn<Call, Reply> = BuiltIn::PLAIN;

    fn access(&self, call: &Call) -> Access {
        match call.request {
            Request::Load | Request::Pages(_) | Request::Inspect(_) => Access::Read,
            _ => Access::ReadModifyWrite,
        }
    }

    fn footprint(&self, call: &Call) -> Footprint {
        let page = keys::page(call.page);
        Footprint::Keys(match &call.request {
            Request::Load => vec![STATE],
            Request::Save { .. } => vec![STATE, page],
            Request::Ask(_, asks) => asks.iter().map(|(name, _)| name.clone()).chain([page]).collect(),
            Request::Seal => vec![page],
            Request::Pages(numbers) => numbers.clone().map(keys::page).collect(),
            Request::Inspect(names) => names.clone(),
            Request::Overrule(_, name, _) => vec![name.clone()],
        })
    }

    fn execute(&self, _: &Context, call: Call, cells: &mut Cells<'_>) -> Reply {
        let before = read::<Gate>(cells);
        let ran = before.and_then(|before| {
            let mut gate = before.clone();
            let answer = run(call, &mut gate, cells)?;
            if gate != before {
                write(cells, &gate);
            }
            Ok(Reply { answer, progress: gate.progress })
        });
        ran.unwrap_or_else(|Unreadable| Reply { answer: Answer::Unreadable, progress: Default::default() })
    }
}

/// It changes no key before it has read all, so an unreadable value leaves nothing half done.
fn run(Call { page, request }: Call, gate: &mut Gate, cells: &mut Cells<'_>) -> Result<Answer, Unreadable> {
    let can_seal = gate.tail.is_empty() || page == gate.progress.pages;
    Ok(match request {
        Request::Load => Answer::State(read(cells.other(&STATE))?),
        Request::Save { version, .. } if version != gate.progress.version => Answer::Outdated,
        Request::Save { terms, .. } if terms.life != gate.life && !can_seal => Answer::WrongPage,
        Request::Save { state, terms, .. } => {
            if terms.life != gate.life {
                seal(gate, cells);
            }
            gate.follow(terms);
            write(cells.other(&STATE), &state);
            Answer::Done
        }
        Request::Ask(seat, _) | Request::Overrule(seat, ..) if gate.seat != Some(seat) => Answer::Outdated,
        Request::Ask(..) if !can_seal && gate.tail_bytes() >= TAIL_BYTES_MAX => Answer::WrongPage,
        Request::Ask(_, asks) => {
            let responses = answer_all(asks, gate, cells)?;
            if page == gate.progress.pages && gate.tail_bytes() >= PAGE_BYTES {
                seal(gate, cells);
            }
            Answer::Responses(responses)
        }
        Request::Seal if !can_seal => Answer::WrongPage,
        Request::Seal => {
            seal(gate, cells);
            Answer::Done
        }
        Request::Pages(numbers) => {
            let pages = numbers.take_while(|number| *number < gate.progress.pages);
            let pages = pages.map(|number| read::<Vec<Bytes>>(cells.other(&keys::page(number))));
            Answer::Pages(first_ones(pages, |names| names.iter().map(|name| name.len() + 1).sum())?)
        }
        Request::Inspect(names) => {
            Answer::Records(first_ones(names.iter().map(|name| record(name, gate, cells)), Record::bytes)?)
        }
        Request::Overrule(_, name, claim) => overrule(&name, claim, gate, cells)?,
    })
}

fn answer_all(
    asks: Vec<Ask>,
    gate: &mut Gate,
    cells: &mut Cells<'_>,
) -> Result<Vec<Response<Claim>>, Unreadable> {
    // Reads show the values before the request, and one name may have several questions.
    let mut records = BTreeMap::<Bytes, (Record, bool)>::new();
    let responses = asks.into_iter().map(|(name, request)| {
        let (record, is_changed) = match records.entry(name.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert((record(&name, gate, cells)?, false)),
        };
        let before = record.register.clone();
        let response = answer(request, &mut record.register, gate);
        if record.register != before {
            *is_changed = true;
            count(&name, record, &before, gate);
        }
        Ok(response)
    });
    let responses = first_ones(responses, response_bytes)?;
    for (name, (record, _)) in records.iter().filter(|(_, (_, is_changed))| *is_changed) {
        write(cells.other(name), record);
    }
    Ok(responses)
}

fn answer(
    request: crate::Request<Claim>,
    register: &mut Register<Claim>,
    gate: &mut Gate,
) -> Response<Claim> {
    let is_alone = gate.alone_in == Some(request.epoch);
    let response = register.answer(&mut gate.fence, request);
    match register {
        // A cluster that joins a federation keeps only its decisions, so none may wait for a notice.
        Register::Open { vote: Some(vote), .. } if is_alone && response == Response::Granted(None) => {
            let claim = vote.value.clone();
            *register = Register::Decided(claim.clone());
            Response::Decided(claim)
        }
        _ => response,
    }
}

/// Enters a changed record in the log and in the counters.
fn count(name: &Bytes, record: &mut Record, before: &Register<Claim>, gate: &mut Gate) {
    if record.register.has_value() && !before.has_value() {
        record.page = gate.progress.pages;
        gate.progress.logged += 1;
        gate.tail.push(name.clone());
    }
    record.settle();
    if record.decided().is_some() && !name.starts_with(RESERVED) {
        gate.progress.stored += 1;
        gate.progress.lost += u64::from(record.lost().is_some());
    }
}

fn overrule(
    name: &Bytes,
    claim: Claim,
    gate: &mut Gate,
    cells: &mut Cells<'_>,
) -> Result<Answer, Unreadable> {
    let mut record = record(name, gate, cells)?;
    if let Some(loser) = record.decided().filter(|decided| **decided != claim).cloned() {
        let had_lost = u64::from(record.former.is_some());
        (record.register, record.former) = (Register::Decided(claim), Some(loser));
        record.settle();
        gate.progress.lost =
            (gate.progress.lost + u64::from(record.former.is_some())).saturating_sub(had_lost);
        write(cells.other(name), &record);
    }
    Ok(Answer::Done)
}

fn seal(gate: &mut Gate, cells: &mut Cells<'_>) {
    if !gate.tail.is_empty() {
        write(cells.other(&keys::page(gate.progress.pages)), &std::mem::take(&mut gate.tail));
        gate.progress.pages += 1;
    }
}

fn record(name: &[u8], gate: &Gate, cells: &mut Cells<'_>) -> Result<Record, Unreadable> {
    Ok(read::<Record>(cells.other(name))?.in_life(gate.life))
}

fn response_bytes(response: &Response<Claim>) -> usize {
    match response {
        Response::Decided(claim) | Response::Refused { rival: Some(claim), .. } => claim.value.len(),
        Response::Granted(Some(vote)) => vote.value.value.len(),
        _ => 0,
    }
}

/// Takes items until they fill an answer.
fn first_ones<T>(
    items: impl Iterator<Item = Result<T, Unreadable>>,
    bytes_of: impl Fn(&T) -> usize,
) -> Result<Vec<T>, Unreadable> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for item in items {
        let item = item?;
        bytes += bytes_of(&item);
        taken.push(item);
        if bytes >= ANSWER_BYTES {
            break;
        }
    }
    Ok(taken)
}
