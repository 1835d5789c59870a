//! Keys with subkeys under faults: clients write fields, read them, clear keys and let them expire.
//!
//! Rules: a read finds no field that was written again or cleared before it, and misses none that nothing can have removed.
//! A request writes all cells of a field, and a read finds the same value in all of them. A search finds the least value of a key.
//! Most fields have two cells. Those of large keys have thousands, which move and split under way.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_service::{Access, Cells, Context, Footprint, Search, Service};

use crate::guest::GuestFactory;
use crate::kit::{Answer, Exchange, Scenario, Simulation};

const KEYS: u8 = 3;
const FIELDS: u8 = 4;
/// Fields from this number on are large, and so is their key.
const LARGE_FIELD: u8 = 100;
const LARGE_FIELD_CELLS: usize = 2_500;
/// The times to live of keys.
const LIVES_MS: std::ops::Range<u64> = 100..2_000;
/// An expired key may live on for this long, because clocks differ.
const CLOCK_MARGIN_MS: u64 = 5_000;

static FIELDS_SERVICE: FieldService = FieldService;

/// Keeps equal cells for each field of a key.
struct FieldService;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Request {
    Set { field: u8, value: u64 },
    Get { field: u8 },
    Least,
    Clear,
    Expire { after_ms: u64 },
}

/// The least and the greatest value that a read has found in the cells of a field. A missing one is less than all others.
type Halves = [Option<u64>; 2];

fn subkeys(field: u8) -> Vec<Bytes> {
    let count = if field < LARGE_FIELD { 2 } else { LARGE_FIELD_CELLS };
    (0..count).map(|number| format!("{field}-{number}").into()).collect()
}

impl Service for FieldService {
    type Request = Request;
    type Response = Halves;

    const NAME: &'static str = "fields";

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Get { .. } | Request::Least => Access::Read,
            Request::Set { .. } | Request::Clear | Request::Expire { .. } => Access::ReadModifyWrite,
        }
    }

    fn footprint(&self, request: &Request) -> Footprint {
        match request {
            Request::Set { field, .. } | Request::Get { field } => Footprint::Subkeys(subkeys(*field)),
            Request::Least => Footprint::First(Search { from: Bytes::new(), limit: 1 }),
            Request::Clear | Request::Expire { .. } => Footprint::Header,
        }
    }

    fn sort_key(&self, _: &[u8], value: &[u8]) -> Option<Bytes> {
        let value: u64 = String::from_utf8_lossy(value).parse().ok()?;
        Some(value.to_be_bytes().to_vec().into())
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> Halves {
        match request {
            Request::Set { field, value } => {
                subkeys(field).into_iter().for_each(|subkey| cells.put_at(subkey, value.to_string(), None));
            }
            Request::Get { field } => {
                let values = || subkeys(field).into_iter().map(|subkey| number(cells, &subkey));
                return [values().min().flatten(), values().max().flatten()];
            }
            Request::Least => {
                let least = cells.found().next();
                return [
                    least.and_then(|(_, value)| String::from_utf8_lossy(&value.bytes).parse().ok()),
                    None,
                ];
            }
            Request::Clear => cells.clear(),
            Request::Expire { after_ms } => {
                if let Some(header) = cells.value() {
                    cells.put(header.bytes.into_owned(), Some(context.now_ms + after_ms));
                }
            }
        }
        [None, None]
    }
}

fn number(cells: &Cells<'_>, subkey: &[u8]) -> Option<u64> {
    String::from_utf8_lossy(&cells.at(subkey)?.bytes).parse().ok()
}

/// The clients and the rules, for a run.
pub(crate) fn guests() -> GuestFactory {
    Simulation::of(Fields { are_large: false }).guests()
}

struct Fields {
    are_large: bool,
}

impl Fields {
    fn all(&self) -> impl Iterator<Item = u8> + use<> {
        let large = if self.are_large { LARGE_FIELD..LARGE_FIELD + FIELDS } else { 0..0 };
        (0..FIELDS).chain(large)
    }
}

impl Scenario for Fields {
    type Service = FieldService;

    fn service(&self) -> &'static FieldService {
        &FIELDS_SERVICE
    }

    fn request(&self, rng: &mut fastrand::Rng) -> (Bytes, Request) {
        let (mut key, mut field) = (rng.u8(..KEYS), rng.u8(..FIELDS));
        if self.are_large {
            key = 1;
            field += if rng.u8(..12) == 0 { LARGE_FIELD } else { 0 };
        }
        let request = match rng.u8(..20) {
            0 if key > 0 => Request::Clear,
            1 if key > 1 => Request::Expire { after_ms: rng.u64(LIVES_MS) },
            0..8 => Request::Get { field },
            8..10 => Request::Least,
            _ => Request::Set { field, value: rng.u64(..) },
        };
        (name(key), request)
    }

    fn last_requests(&self) -> Vec<(Bytes, Request)> {
        let fields = (0..KEYS).flat_map(|key| self.all().map(move |field| (name(key), field)));
        let reads = fields.map(|(key, field)| (key, Request::Get { field }));
        reads.chain((0..KEYS).map(|key| (name(key), Request::Least))).collect()
    }

    fn check(&self, history: &[Exchange<FieldService>]) -> Result<(), String> {
        for (number, read) in history.iter().enumerate() {
            let Some((_, Answer::Done(halves))) = &read.answer else { continue };
            let of = |field| {
                history.iter().filter(move |other| other.key == read.key && changes(&other.request, field))
            };
            let checked = match read.request {
                Request::Get { field } => check_read(read, halves, || of(field)),
                Request::Least => self.all().try_for_each(|field| check_least(read, halves[0], || of(field))),
                _ => Ok(()),
            };
            checked.map_err(|rule| format!("request {number} {rule}"))?;
        }
        Ok(())
    }
}

fn name(key: u8) -> Bytes {
    format!("key {key}").into()
}

/// Whether a request can change a field.
fn changes(request: &Request, of: u8) -> bool {
    match request {
        Request::Set { field, .. } => *field == of,
        Request::Get { .. } | Request::Least => false,
        Request::Clear | Request::Expire { .. } => true,
    }
}

/// Checks the two halves that a read has found against all changes of the field.
fn check_read<'h, C>(
    read: &Exchange<FieldService>,
    halves: &Halves,
    changes: impl Fn() -> C,
) -> Result<(), String>
where
    C: Iterator<Item = &'h Exchange<FieldService>>,
{
    let is_before = |change: &Exchange<_>| done_ms(change).is_some_and(|at_ms| at_ms < read.asked_ms);
    let mut are_acknowledged = true;
    for half in halves {
        let Some(found) = half else {
            // The last acknowledged write must be there, unless a request may have removed it.
            let is_removed = |write: &Exchange<_>| {
                changes().any(|change| !is_set(change) && end_ms(change) > write.asked_ms)
            };
            if let Some(lost) =
                changes().find(|write| is_set(write) && is_before(write) && !is_removed(write))
            {
                return Err(format!("misses {:?} of {} ms", lost.request, lost.asked_ms));
            }
            are_acknowledged &= changes().all(is_set);
            continue;
        };
        let wrote =
            |change: &&Exchange<_>| matches!(change.request, Request::Set { value, .. } if value == *found);
        let Some(write) = changes().find(wrote).filter(|write| end_ms(write) > 0) else {
            return Err(format!("found {found}, which no request wrote"));
        };
        let is_newer = |change: &&Exchange<_>| {
            let is_change = !matches!(change.request, Request::Expire { .. });
            is_change && change.asked_ms > end_ms(write) && is_before(change)
        };
        if let Some(newer) = changes().find(is_newer) {
            return Err(format!("found {found}, but {:?} came later", newer.request));
        }
        are_acknowledged &= is_before(write);
    }
    match halves {
        [one, other] if one != other && are_acknowledged => Err(format!("found {halves:?}")),
        _ => Ok(()),
    }
}

/// Checks that the least value of a key is not greater than that of a field.
fn check_least<'h, C>(
    read: &Exchange<FieldService>,
    least: Option<u64>,
    changes: impl Fn() -> C,
) -> Result<(), String>
where
    C: Iterator<Item = &'h Exchange<FieldService>>,
{
    for write in changes().filter(|write| done_ms(write).is_some_and(|at_ms| at_ms < read.asked_ms)) {
        let Request::Set { value, .. } = write.request else { continue };
        let is_last = changes().all(|other| std::ptr::eq(other, write) || end_ms(other) < write.asked_ms);
        if is_last && least.is_none_or(|least| value < least) {
            return Err(format!("found {least:?} as the least, but misses {value} of {} ms", write.asked_ms));
        }
    }
    Ok(())
}

fn is_set(change: &Exchange<FieldService>) -> bool {
    matches!(change.request, Request::Set { .. })
}

/// The time of the answer, if the request was done.
fn done_ms(change: &Exchange<FieldService>) -> Option<u64> {
    match change.answer {
        Some((at_ms, Answer::Done(_))) => Some(at_ms),
        _ => None,
    }
}

/// The time after which the request changes nothing any more. 0 if it never did.
fn end_ms(change: &Exchange<FieldService>) -> u64 {
    match (&change.answer, &change.request) {
        (Some((_, Answer::Refused(_))), _) => 0,
        (Some((at_ms, Answer::Done(_))), Request::Expire { after_ms }) => at_ms + after_ms + CLOCK_MARGIN_MS,
        (Some((at_ms, Answer::Done(_))), _) => *at_ms,
        _ => u64::MAX,
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::BucketPolicy;

    use super::*;
    use crate::plan::{Fault, Plan};
    use crate::run::{Options, find_failure_with};

    fn exchange(request: Request, asked_ms: u64, answer: Option<Halves>) -> Exchange<FieldService> {
        let answer = answer.map(|halves| (asked_ms + 1, Answer::Done(halves)));
        Exchange { client: String::new(), key: name(0), request, asked_ms, answer, is_last: false }
    }

    fn set(value: u64, asked_ms: u64, is_done: bool) -> Exchange<FieldService> {
        exchange(Request::Set { field: 0, value }, asked_ms, is_done.then_some([None, None]))
    }

    fn get(asked_ms: u64, halves: Halves) -> Exchange<FieldService> {
        exchange(Request::Get { field: 0 }, asked_ms, Some(halves))
    }

    #[test]
    fn every_rule_is_checked() {
        let clear = |at_ms| exchange(Request::Clear, at_ms, Some([None, None]));
        let expire = |at_ms| exchange(Request::Expire { after_ms: 5 }, at_ms, Some([None, None]));
        let is_fine = |history: &[Exchange<_>]| Fields { are_large: false }.check(history).is_ok();
        assert!(is_fine(&[set(1, 1, true), get(9, [Some(1); 2])]));
        assert!(!is_fine(&[set(1, 1, true), get(9, [None; 2])]), "a lost write");
        assert!(!is_fine(&[clear(1), set(1, 3, true), get(9, [None; 2])]), "lost after a clearing");
        assert!(is_fine(&[set(1, 1, true), clear(3), get(9, [None; 2])]));
        assert!(!is_fine(&[set(1, 1, true), clear(3), get(9, [Some(1); 2])]), "back after a clearing");
        assert!(is_fine(&[set(1, 1, true), expire(3), get(9, [None; 2])]));
        assert!(!is_fine(&[expire(3), set(1, 9_000, true), get(9_009, [None; 2])]), "expired too late");
        assert!(!is_fine(&[set(1, 1, true), set(2, 3, true), get(9, [Some(1); 2])]), "a stale read");
        assert!(is_fine(&[set(1, 1, true), set(2, 3, false), get(9, [Some(1), Some(2)])]));
        assert!(!is_fine(&[set(1, 1, true), set(2, 2, true), get(9, [Some(1), Some(2)])]), "two halves");
        assert!(!is_fine(&[get(9, [Some(7); 2])]), "a value from nowhere");
        let least = |at_ms, least| exchange(Request::Least, at_ms, Some([least, None]));
        assert!(is_fine(&[set(5, 1, true), least(9, Some(4))]));
        assert!(
            !is_fine(&[set(5, 1, true), least(9, Some(6))]) && !is_fine(&[set(5, 1, true), least(9, None)])
        );
        assert!(is_fine(&[set(5, 1, true), clear(3), least(9, None)]));
    }

    #[test]
    fn fields_survive_faults_and_clearings_last() {
        let failure = find_failure_with(0..25, &Options::default(), Some(&guests()));
        assert!(failure.is_none(), "{}", failure.map(|report| report.story()).unwrap_or_default());
    }

    #[test]
    fn fields_survive_faults_on_a_strong_bucket() {
        Simulation::of(Fields { are_large: false }).bucket(BucketPolicy::strong()).seeds(0..3).run();
    }

    #[test]
    fn large_keys_move_and_split_whole() {
        let faults = [
            (1_500, Fault::Drain { host: 0, for_ms: 2_500 }),
            (2_000, Fault::Kill { host: 1, down_ms: 500, loses_power: true }),
            (4_500, Fault::Split),
            (5_000, Fault::Cut { from: 2, to: 3, for_ms: 800 }),
            (6_000, Fault::Drain { host: 4, for_ms: 1_000 }),
        ];
        let large =
            Simulation::of(Fields { are_large: true }).hosts(5).faults(Plan { faults: faults.into() });
        let large = large.seeds(0..2);
        large.run();
        large.bucket(BucketPolicy::strong().with_shards(2)).seeds(0..1).run();
    }
}
