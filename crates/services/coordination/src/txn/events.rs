//! The events of a transaction: those that Redis reports for the same commands in `MULTI`.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_service::{Cells, EventClass, KeyEvent};

use crate::txn::outcome::Outcome;
use crate::txn::program::{Action, Operation, Txn};
use crate::txn::request::cells_of;

/// The events of the branch that has run. `own` is the key of the call, and `cells` has the values before it.
pub(crate) fn events(own: &Bytes, txn: &Txn, outcome: &Outcome, cells: &mut Cells<'_>) -> Vec<KeyEvent> {
    let (mut events, mut existing) = (Vec::new(), BTreeMap::new());
    for Operation { key, action } in if outcome.succeeded { &txn.then } else { &txn.otherwise } {
        let exists = existing.entry(key).or_insert_with(|| cells_of(cells, key).value().is_some());
        let key = if key.is_empty() { own } else { key };
        let mut add = |class, name| events.push(KeyEvent { key: key.clone(), class, name });
        if matches!(action, Action::Put { .. } | Action::Add(_)) && !std::mem::replace(exists, true) {
            add(EventClass::New, "new");
        }
        match action {
            Action::Get if !*exists => add(EventClass::Missing, "keymiss"),
            Action::Delete if *exists => {
                *exists = false;
                add(EventClass::Generic, "del");
            }
            Action::Get | Action::Delete => {}
            Action::Put { ttl_ms, .. } => {
                add(EventClass::String, "set");
                if ttl_ms.is_some() {
                    add(EventClass::Generic, "expire");
                }
            }
            Action::Add(_) => add(EventClass::String, "incrby"),
        }
    }
    events
}
