//! Edits: what commands have done to a collection, in terms of its members. Pages cannot tell that to an audit log.
//!
//! An edit names its operation and its fields, so its readers need not know the kinds of collections.
//!
//! Invariant: the edits of a key, in their order, turn its previous content into its next one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::Error;

use super::Keyspace;

/// A value in an edit. Logs of shards contain it, so new variants must come at the end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Operand<'e> {
    /// A member, a value or a name.
    Text(&'e [u8]),
    /// Several of these, each from [`put_sized`](super::put_sized).
    Texts(&'e [u8]),
    /// An index, a count or a time.
    Number(u64),
    /// The score of a member.
    Score(f64),
    /// The id of an entry in a stream.
    StreamId(u64, u64),
}

/// One edit.
#[derive(Debug, Deserialize)]
pub struct Edit<'e> {
    /// The operation.
    pub name: &'e str,
    /// Its fields.
    #[serde(borrow)]
    pub operands: Vec<(&'e str, Operand<'e>)>,
}

impl<'e> Edit<'e> {
    /// Appends an edit to a list.
    #[cold]
    pub fn append(list: &mut Vec<u8>, name: &str, operands: &[(&str, Operand<'_>)]) {
        postcard::to_extend(&(name, operands), list).expect("an edit is plain data");
    }

    /// The edits of a list.
    pub fn each(mut list: &'e [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (edit, rest) = postcard::take_from_bytes(list).ok()?;
            list = rest;
            Some(edit)
        })
    }
}

impl Keyspace<'_> {
    /// Notes a list of edits. They share the log entry with the changes, and so their limit. The caller must also change the header.
    pub fn put_edits(&self, key: &Bytes, list: &[u8]) -> Result<(), Error> {
        self.with_entry(key, |entry| entry.edits.extend_from_slice(list))?;
        self.count_change(0, list.len())
    }
}
