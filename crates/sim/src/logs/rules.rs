//! The answers to the clients of a log, and the rules for them.
//!
//! Source: RFC 6962, and c2sp.org/tlog-checkpoint: a log never signs two trees of which neither begins with the other.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_logs::LogStatus;
use slipring_logs::tlog::{Checkpoint, ConsistencyProof, Frontier, InclusionProof, VerifierKey, leaf_hash};
use slipring_model::Error;

use crate::violation::Violation;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Unknown,
    Promised,
    Refused,
}

#[derive(Default)]
pub(super) struct Seen {
    /// Each entry that a client has sent. No two are equal.
    pub(super) fates: BTreeMap<Bytes, Fate>,
    /// The proofs from appends and from reads.
    pub(super) included: Vec<(Bytes, InclusionProof)>,
    pub(super) grown: Vec<(Checkpoint, ConsistencyProof)>,
    pub(super) broken: Vec<Error>,
    /// The largest tree that a client has read after all faults, with its entries.
    pub(super) last: Option<(Checkpoint, Vec<Bytes>)>,
    statuses: Vec<LogStatus>,
}

impl Seen {
    pub(super) fn new_entries(&mut self, count: usize) -> Vec<Bytes> {
        let entries: Vec<Bytes> =
            (self.fates.len()..).take(count).map(|number| format!("entry {number}").into()).collect();
        self.fates.extend(entries.iter().map(|entry| (entry.clone(), Fate::Unknown)));
        entries
    }

    pub(super) fn promised(&mut self, entry: Bytes, proof: InclusionProof) {
        self.fates.insert(entry.clone(), Fate::Promised);
        self.included.push((entry, proof));
    }

    pub(super) fn keep_status(&mut self, status: Option<LogStatus>) {
        self.statuses.extend(status);
    }

    pub(super) fn some_promise(&self, choice: usize) -> Option<(Bytes, InclusionProof)> {
        self.included.get(choice.checked_rem(self.included.len())?).cloned()
    }

    pub(super) fn some_checkpoint(&self, choice: usize) -> Option<Checkpoint> {
        self.some_promise(choice).map(|(_, proof)| proof.checkpoint.claimed().clone())
    }

    pub(super) fn counts(&self) -> [(&'static str, u64); 5] {
        let count = |wanted| self.fates.values().filter(|fate| **fate == wanted).count() as u64;
        [
            ("entries promised", count(Fate::Promised)),
            ("entries refused", count(Fate::Refused)),
            ("entries with an unknown outcome", count(Fate::Unknown)),
            ("proofs of consistency", self.grown.len() as u64),
            ("new origins", self.origins().len().saturating_sub(1) as u64),
        ]
    }

    /// The rules that hold under every fault.
    pub(super) fn check_signed(&self) -> Result<(), Violation> {
        if let Some(error) = self.broken.first() {
            return Err(Violation::new("no_broken_answer", error.to_string()));
        }
        let mut roots = BTreeMap::new();
        for Checkpoint { origin, size, root, .. } in self.checkpoints() {
            if *roots.entry((origin, size)).or_insert(root) != root {
                return Err(Violation::new(
                    "one_tree",
                    format!("{origin} has signed two trees with {size} entries"),
                ));
            }
        }
        // A client may never have asked for the key of an origin that was short-lived.
        let keys: BTreeMap<&str, &VerifierKey> =
            self.statuses.iter().map(|status| (status.key.name(), &status.key)).collect();
        let mut places = BTreeMap::new();
        for (entry, proof) in &self.included {
            let origin = proof.checkpoint.claimed().origin.as_str();
            if *places.entry((origin, proof.index)).or_insert(entry) != entry {
                return Err(Violation::new(
                    "one_tree",
                    format!("{origin} has promised the index {} twice", proof.index),
                ));
            }
            if let Some(Err(reason)) = keys.get(origin).map(|key| proof.verify(key, entry)) {
                return Err(Violation::new("proofs", format!("{entry:?}: {reason}\n{proof}")));
            }
        }
        for (old, proof) in
            self.grown.iter().filter(|(old, proof)| old.origin == proof.checkpoint.claimed().origin)
        {
            if let Some(Err(reason)) = keys.get(old.origin.as_str()).map(|key| proof.verify(key, old)) {
                return Err(Violation::new("proofs", format!("{reason}\n{proof}")));
            }
        }
        Ok(())
    }

    /// Compares all answers with the entries that the log has in the end.
    pub(super) fn check_last(&self, may_lose: bool) -> Result<(), Violation> {
        let broken = |story| Err(Violation::new("no_lost_entry", story));
        let Some((last, entries)) = &self.last else {
            return broken("no client has read the log".to_owned());
        };
        if !may_lose && self.origins().len() > 1 {
            return Err(Violation::new(
                "one_origin",
                format!("no majority was lost, and there are {:?}", self.origins()),
            ));
        }
        let mut tree = Frontier::default();
        let mut roots = vec![tree.root()];
        for entry in entries {
            tree.push(leaf_hash(entry), |_, _| ());
            roots.push(tree.root());
        }
        let is_lost = |signed: &&Checkpoint| {
            signed.origin == last.origin && roots.get(signed.size as usize) != Some(&signed.root)
        };
        if let Some(Checkpoint { size, .. }) = self.checkpoints().find(is_lost) {
            return broken(format!(
                "the last {} entries do not begin with the signed tree of {size}",
                entries.len()
            ));
        }
        let mut met = BTreeSet::new();
        let is_wrong = |entry: &&Bytes| {
            !met.insert(Bytes::clone(entry))
                || self.fates.get(*entry).is_none_or(|fate| *fate == Fate::Refused)
        };
        match entries.iter().find(is_wrong) {
            Some(entry) => Err(Violation::new(
                "no_phantom",
                format!("{entry:?} was refused or never sent, or is there twice"),
            )),
            None => Ok(()),
        }
    }

    fn checkpoints(&self) -> impl Iterator<Item = &Checkpoint> {
        let of_proofs = self
            .included
            .iter()
            .map(|(_, proof)| &proof.checkpoint)
            .chain(self.grown.iter().map(|(_, proof)| &proof.checkpoint));
        of_proofs.chain(self.statuses.iter().map(|status| &status.checkpoint)).map(|signed| signed.claimed())
    }

    fn origins(&self) -> BTreeSet<&str> {
        self.checkpoints().map(|checkpoint| checkpoint.origin.as_str()).collect()
    }
}
