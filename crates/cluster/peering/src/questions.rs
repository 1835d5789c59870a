//! Questions to peers that have no answer yet.
//!
//! Invariant: an answer counts only if this node sent the question to the peer that answers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::{NodeId, planted};
use slipring_wire::Reply;
use tokio::sync::oneshot;

/// Whether an id belongs to a question. Questions have odd ids, and requests of clients have even ones.
#[must_use]
pub fn is_question(id: u64) -> bool {
    id % 2 == 1
}

/// The open questions, by id.
pub(crate) struct Questions {
    open: Mutex<BTreeMap<u64, Open>>,
    last_id: AtomicU64,
}

struct Open {
    to: NodeId,
    answer: oneshot::Sender<Reply>,
}

/// A reply that no question waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unexpected {
    /// The question has ended.
    Late,
    /// The question was sent to another peer.
    Unasked,
}

/// One open question. Dropping it ends the question.
pub(crate) struct Question<'q> {
    pub(crate) id: u64,
    questions: &'q Questions,
    answer: oneshot::Receiver<Reply>,
}

impl Questions {
    /// The ids of each start begin beyond those of the previous start, so a late reply to that one finds no question.
    pub(crate) fn new(incarnation: u64) -> Self {
        Self { open: Mutex::default(), last_id: AtomicU64::new((incarnation << 40) + 1) }
    }

    /// Opens a question to a peer.
    pub(crate) fn open(&self, to: NodeId) -> Question<'_> {
        let id = self.last_id.fetch_add(2, Ordering::Relaxed) + 2;
        let (sender, answer) = oneshot::channel();
        self.open.lock().insert(id, Open { to, answer: sender });
        Question { id, questions: self, answer }
    }

    /// Passes a reply to its question.
    ///
    /// # Errors
    /// [`Unexpected`]: no question to this peer waits for it.
    pub(crate) fn answer(&self, from: NodeId, id: u64, reply: Reply) -> Result<(), Unexpected> {
        let mut open = self.open.lock();
        let asked = open.get(&id).ok_or(Unexpected::Late)?.to;
        // Planted bug: a reply from any node counts as the reply of the replica that was asked.
        if asked != from && !planted("TrustUnaskedReply") {
            return Err(Unexpected::Unasked);
        }
        let question = open.remove(&id).ok_or(Unexpected::Late)?;
        drop(open);
        question.answer.send(reply).map_err(|_| Unexpected::Late)
    }

    /// Ends the questions to a peer that has disconnected.
    pub(crate) fn end(&self, peer: NodeId) {
        self.open.lock().retain(|_, question| question.to != peer);
    }
}

impl Question<'_> {
    /// Waits for the answer. Returns `None` if none arrives in time, or if the peer disconnects.
    pub(crate) async fn answer(mut self, patience: Duration) -> Option<Reply> {
        tokio::time::timeout(patience, &mut self.answer).await.ok()?.ok()
    }
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        self.questions.open.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId([1; 32]);
    const OTHER: NodeId = NodeId([2; 32]);

    #[tokio::test(start_paused = true)]
    async fn answer_counts_once_and_only_from_the_peer_asked() {
        let questions = Questions::new(3);
        let question = questions.open(PEER);
        let id = question.id;
        assert!(is_question(id) && id > 3 << 40);
        assert_eq!(questions.answer(OTHER, id, Reply::Done), Err(Unexpected::Unasked));
        assert_eq!(questions.answer(PEER, id, Reply::Done), Ok(()));
        assert_eq!(questions.answer(PEER, id, Reply::Done), Err(Unexpected::Late));
        assert_eq!(question.answer(Duration::from_secs(1)).await, Some(Reply::Done));
    }

    #[tokio::test(start_paused = true)]
    async fn question_ends_with_its_timeout_or_its_peer() {
        let questions = Questions::new(1);
        assert_eq!(questions.open(PEER).answer(Duration::from_secs(1)).await, None);
        let (lost, kept) = (questions.open(PEER), questions.open(OTHER));
        questions.end(PEER);
        assert_eq!(lost.answer(Duration::from_secs(1)).await, None);
        assert_eq!(questions.open.lock().len(), 1, "the other question is open");
        drop(kept);
        assert!(questions.open.lock().is_empty());
    }
}
