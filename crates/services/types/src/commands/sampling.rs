//! Random members of a collection.

use std::collections::BTreeSet;

use slipring_model::Error;
use slipring_service::keyspace::Keyspace;

use crate::call::Call;
use crate::fault::{Done, SYNTAX, ensure};

/// Reads the count, and the option that asks for values. A negative count allows repeats.
pub(super) fn read_count(call: &Call<'_>, option: &str) -> Done<(i64, bool)> {
    let count = call.integer_in(2, -i64::MAX..=i64::MAX)?;
    ensure(call.len() == 3 || call.len() == 4 && call.is(3, option), SYNTAX)?;
    ensure(call.len() == 3 || count.abs() <= i64::MAX / 2, "ERR value is out of range")?;
    Ok((count, call.len() == 4))
}

/// The number of members in the reply.
pub(super) fn size(count: i64, len: usize) -> usize {
    if count < 0 && len > 0 { count.unsigned_abs() as usize } else { len.min(count.max(0) as usize) }
}

/// Visits [`size`] random ranks. Without repeats they come in their order.
///
/// Source: Bentley and Floyd, "A sample of brilliance" (1987).
pub(super) fn each_rank(
    keys: &Keyspace<'_>,
    count: i64,
    len: usize,
    mut visit: impl FnMut(usize) -> Result<(), Error>,
) -> Result<(), Error> {
    let draw = |end: usize| keys.step().map(|()| (keys.draw() % end as u64) as usize);
    let size = size(count, len);
    if count < 0 {
        return (0..size).try_for_each(|_| visit(draw(len)?));
    }
    let mut ranks = BTreeSet::new();
    for last in len - size..len {
        if !ranks.insert(draw(last + 1)?) {
            ranks.insert(last);
        }
    }
    ranks.into_iter().try_for_each(visit)
}
