//! The stored state of one name.
//!
//! A cluster begins a new life when it joins a federation. That voids all its votes at once, because each record names its life.

use crate::Register;
use serde::{Deserialize, Serialize};

use crate::acceptor::claim::Claim;

/// The state of a name in one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    life: u32,
    /// The latest page of the log that lists the name.
    pub page: u64,
    /// The promise and the vote, or the decision.
    pub register: Register<Claim>,
    /// A decision of this cluster that its federation does not share: not yet, or because another claim has the name.
    pub former: Option<Claim>,
}

impl Record {
    /// The decision, if this cluster knows it.
    #[must_use]
    pub fn decided(&self) -> Option<&Claim> {
        match &self.register {
            Register::Decided(claim) => Some(claim),
            Register::Open { .. } => None,
        }
    }

    /// The claim that has this cluster's vote, while it knows no decision.
    #[must_use]
    pub fn reserved(&self) -> Option<&Claim> {
        match &self.register {
            Register::Open { vote, .. } => vote.as_ref().map(|vote| &vote.value),
            Register::Decided(_) => None,
        }
    }

    /// The claim of an earlier life that the cluster must still submit.
    #[must_use]
    pub fn unsubmitted(&self) -> Option<&Claim> {
        self.former.as_ref().filter(|_| self.decided().is_none())
    }

    /// The claim that had the name in this cluster, and has lost it.
    #[must_use]
    pub fn lost(&self) -> Option<&Claim> {
        self.former.as_ref().filter(|_| self.decided().is_some())
    }

    pub(crate) fn in_life(self, life: u32) -> Self {
        if self.life == life {
            return self;
        }
        let former = self.decided().cloned().or(self.former);
        Self { life, page: self.page, register: Register::default(), former }
    }

    /// Forgets the former claim if it has got the name.
    pub(crate) fn settle(&mut self) {
        if self
            .decided()
            .zip(self.former.as_ref())
            .is_some_and(|(now, former)| now.is_of_same_request(former))
        {
            self.former = None;
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let claims = [self.decided(), self.reserved(), self.former.as_ref()];
        claims.into_iter().flatten().map(|claim| claim.value.len() + size_of::<Claim>()).sum()
    }
}
