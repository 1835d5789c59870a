//! A node of a stream: a listpack with consecutive entries.
//!
//! A node begins with the numbers of its live and deleted entries, the shared field names after their number, and a zero.
//! An entry has flags, its id as two differences from the id of the node, its content, and the number of these elements.
//! The content is the values of the shared fields, or else the number of fields and then each name and value.

use bytes::Bytes;

use super::budget::{Budget, ELEMENT_BYTES};
use super::listpack::Builder;
use super::packed::{Form, Packed};
use super::value::{Invalid, StreamId, require};

pub(super) type Entry = (StreamId, Vec<Bytes>);

const DELETED: i64 = 1;
const SHARED_FIELDS: i64 = 2;
/// The flags and the two parts of the id.
const ENTRY_HEAD_ELEMENTS: u64 = 3;

/// Appends the live entries of a node.
pub(super) fn read(
    base: StreamId,
    data: &[u8],
    budget: &mut Budget,
    entries: &mut Vec<Entry>,
) -> Result<(), Invalid> {
    let mut node = Packed::open(Form::Listpack, data)?;
    let (live, deleted) = (node.element()?.unsigned()?, node.element()?.unsigned()?);
    let shared_count = node.element()?.unsigned()?;
    let shared_names = node.clone();
    skip(&mut node, shared_count)?;
    require(node.element()?.integer()? == 0)?;
    // Redis checks only the sum of the two numbers. The flags decide which entries are live.
    for _ in 0..live + deleted {
        let flags = node.element()?.integer()?;
        let ms = base.0.wrapping_add_signed(node.element()?.integer()?);
        let sequence = base.1.wrapping_add_signed(node.element()?.integer()?);
        let names = (flags & SHARED_FIELDS != 0).then(|| shared_names.clone());
        let is_shared = names.is_some();
        let fields = if is_shared { shared_count } else { node.element()?.unsigned()? };
        let elements = if is_shared { fields } else { 2 * fields };
        if flags & DELETED == 0 {
            entries.push(((ms, sequence), content(&mut node, names, fields, budget)?));
        } else {
            skip(&mut node, elements)?;
        }
        require(node.element()?.unsigned()? == ENTRY_HEAD_ELEMENTS + u64::from(!is_shared) + elements)?;
    }
    require(!node.has_more()?)
}

fn content<'d>(
    node: &mut Packed<'d>,
    mut names: Option<Packed<'d>>,
    fields: u64,
    budget: &mut Budget,
) -> Result<Vec<Bytes>, Invalid> {
    require(fields > 0)?;
    budget.charge(ELEMENT_BYTES)?;
    let mut content = Vec::new();
    for _ in 0..fields {
        content.push(names.as_mut().unwrap_or(node).element()?.bytes(budget)?);
        content.push(node.element()?.bytes(budget)?);
    }
    Ok(content)
}

fn skip(node: &mut Packed, elements: u64) -> Result<(), Invalid> {
    (0..elements).try_for_each(|_| node.element().map(drop))
}

/// The node with these entries. The first entry gives the id of the node and the shared fields.
pub(super) fn write((base, first): &Entry, entries: &[Entry]) -> Vec<u8> {
    let mut node = Builder::default();
    node.integer(entries.len() as i64);
    node.integer(0);
    node.integer(first.len() as i64 / 2);
    first.iter().step_by(2).for_each(|name| node.text(name));
    node.integer(0);
    for (id, content) in entries {
        let is_shared = content.iter().step_by(2).eq(first.iter().step_by(2));
        let fields = content.len() as i64 / 2;
        node.integer(if is_shared { SHARED_FIELDS } else { 0 });
        node.integer(id.0.wrapping_sub(base.0) as i64);
        node.integer(id.1.wrapping_sub(base.1) as i64);
        if is_shared {
            content.iter().skip(1).step_by(2).for_each(|value| node.text(value));
        } else {
            node.integer(fields);
            content.iter().for_each(|text| node.text(text));
        }
        node.integer(ENTRY_HEAD_ELEMENTS as i64 + if is_shared { fields } else { 1 + 2 * fields });
    }
    node.finish()
}
