//! The end of a batch whose shard has answered only its first commands.
//!
//! The client sends the other commands once it has taken the replies, so a slow client holds little memory. The later requests of its
//! pipeline come back with those replies, and stay with the client until then.
//!
//! Invariant: no request of a pipeline overtakes a command of an earlier batch.

use slipring_model::Error;

use crate::batching::mailbox::{Delivery, Letter, Mailbox};
use crate::entrance::ReplyTo;
use crate::operation::{Answer, HeldBack, Recipient};

/// The answer to a batch.
pub struct BatchAnswer<R> {
    /// The responses to its first commands, or an error. Only `OutcomeUnknown` allows that a command has had an effect.
    pub result: Result<R, Error>,
    /// Present if the client may send the unanswered commands to their shard again, and still keeps its order.
    pub held_back: Option<HeldBack>,
}

/// The caller takes a [`BatchAnswer`] from a mailbox.
pub(crate) struct ToBatch<'m, R>(pub(crate) &'m Mailbox<BatchAnswer<R>>);

type Unchanged<T> = fn(T) -> Result<T, Error>;

pub(crate) struct BatchLetter<R> {
    letter: Letter<BatchAnswer<R>, Unchanged<BatchAnswer<R>>>,
    held_back: Option<HeldBack>,
}

impl<R> From<Result<R, Error>> for BatchAnswer<R> {
    fn from(result: Result<R, Error>) -> Self {
        Self { result, held_back: None }
    }
}

impl<R: Send + 'static> ReplyTo<R> for ToBatch<'_, R> {
    type Answer = Delivery<BatchAnswer<R>>;
    type Recipient = BatchLetter<R>;
    const IS_PIPELINED: bool = true;

    fn now(self, result: Result<R, Error>) -> Self::Answer {
        Delivery::Ready(Ok(result.into()))
    }

    fn later(self) -> (BatchLetter<R>, Self::Answer) {
        let (letter, ticket) = self.0.expect::<Unchanged<_>>(Ok);
        (BatchLetter { letter, held_back: None }, Delivery::Posted(ticket))
    }
}

impl<R: Send + 'static> Recipient<R> for BatchLetter<R> {
    fn receive(self, (result, held): Answer<R>) {
        self.letter.receive((Ok(BatchAnswer { result, held_back: self.held_back }), held));
    }

    fn hold_back(&mut self, later: HeldBack) {
        self.held_back = Some(later);
    }
}
