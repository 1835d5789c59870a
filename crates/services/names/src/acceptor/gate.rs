//! The state that all names of a cluster share.
//!
//! A request must name its keys before it runs, so it cannot know the number of the next page of the log. New names therefore wait in
//! the gate, until a request comes that has guessed that number.

use crate::{Fence, Member, Members};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The place of a cluster in a federation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Seat {
    /// The random id of the federation.
    pub federation: u64,
    /// The number of the cluster.
    pub member: Member,
}

/// The part of the federation's document that votes depend on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The cluster votes only for requests with this seat. `None` if it does not vote.
    pub seat: Option<Seat>,
    /// Rises when the cluster joins a federation.
    pub life: u32,
    /// The members that it knows.
    pub members: Members,
}

/// The counters of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of times that the document was saved.
    pub version: u64,
    /// The first page of the present life.
    pub first_page: u64,
    /// The number of the next page.
    pub pages: u64,
    /// The number of names that ever entered the log. It falls only if the cluster loses data.
    pub logged: u64,
    /// The number of clients' names with a decision.
    pub stored: u64,
    /// The number of claims that have lost their names in the present life.
    pub lost: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gate {
    pub(crate) seat: Option<Seat>,
    pub(crate) life: u32,
    /// The epoch in which this cluster is the only member. Its vote is then the decision.
    pub(crate) alone_in: Option<u64>,
    pub(crate) fence: Fence,
    pub(crate) progress: Progress,
    /// The names of the next page.
    pub(crate) tail: Vec<Bytes>,
}

impl Gate {
    /// Follows a new document. If it begins a life, the tail must be empty.
    pub(crate) fn follow(&mut self, Terms { seat, life, members }: Terms) {
        if life != self.life {
            self.fence = Fence::default();
            self.progress = Progress { first_page: self.progress.pages, stored: 0, lost: 0, ..self.progress };
        }
        self.fence.raise(&members);
        let is_alone = seat.is_some_and(|seat| members.all().all(|member| member == seat.member));
        (self.seat, self.life, self.alone_in) = (seat, life, is_alone.then(|| members.epoch()));
        self.progress.version += 1;
    }

    pub(crate) fn tail_bytes(&self) -> usize {
        self.tail.iter().map(|name| name.len() + 1).sum()
    }
}
