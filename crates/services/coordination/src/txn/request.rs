//! A transaction as a request of the service.
//!
//! Every request runs on one key, and a service does not see that key. So in a request, the empty key stands for it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::limits::{KEY_BYTES_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use slipring_service::Cells;

use crate::txn::outcome::Refusal;
use crate::txn::program::{Action, LIST_ITEMS_MAX, Test, Txn};

/// A transaction in which the empty key stands for the key of the call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request(pub(crate) Txn);

impl Request {
    /// The key on which to call the service, and the request for a transaction.
    ///
    /// # Errors
    /// If the transaction is empty, or exceeds a limit.
    pub fn of(mut txn: Txn) -> Result<(Bytes, Self), Refusal> {
        check(&txn)?;
        if txn.keys().any(Bytes::is_empty) {
            return Err(Refusal::InvalidKey);
        }
        let own = txn.keys().next().ok_or(Refusal::Empty)?.clone();
        let operations = txn.then.iter_mut().chain(&mut txn.otherwise).map(|operation| &mut operation.key);
        let keys = txn.conditions.iter_mut().map(|condition| &mut condition.key).chain(operations);
        keys.filter(|key| **key == own).for_each(Bytes::clear);
        Ok((own, Self(txn)))
    }

    /// The keys besides that of the call, each once.
    pub(crate) fn other_keys(&self) -> Vec<Bytes> {
        let keys: BTreeSet<&Bytes> = self.0.keys().filter(|key| !key.is_empty()).collect();
        keys.into_iter().cloned().collect()
    }
}

/// The cells of a key of a request.
pub(crate) fn cells_of<'a, 'c>(cells: &'a mut Cells<'c>, key: &[u8]) -> &'a mut Cells<'c> {
    if key.is_empty() { cells } else { cells.other(key) }
}

/// Checks the limits in both branches, so that a mistake shows before the rare branch runs.
pub(crate) fn check(txn: &Txn) -> Result<(), Refusal> {
    if txn.conditions.len().max(txn.then.len()).max(txn.otherwise.len()) > LIST_ITEMS_MAX {
        return Err(Refusal::TooManyItems);
    }
    if txn.keys().any(|key| key.len() > KEY_BYTES_MAX) {
        return Err(Refusal::InvalidKey);
    }
    if txn.operations().any(|operation| matches!(operation.action, Action::Put { ttl_ms: Some(0), .. })) {
        return Err(Refusal::ZeroTtl);
    }
    if values(txn).any(|value| value.len() > VALUE_BYTES_MAX) {
        return Err(Refusal::LargeValue);
    }
    if txn.keys().chain(values(txn)).map(Bytes::len).sum::<usize>() > TRANSACTION_BYTES_MAX {
        return Err(Refusal::LargeRequest);
    }
    Ok(())
}

fn values(txn: &Txn) -> impl Iterator<Item = &Bytes> {
    let expected = txn.conditions.iter().filter_map(|condition| match &condition.test {
        Test::Equals(value) => Some(value),
        _ => None,
    });
    expected.chain(txn.operations().filter_map(|operation| match &operation.action {
        Action::Put { value, .. } => Some(value),
        _ => None,
    }))
}
