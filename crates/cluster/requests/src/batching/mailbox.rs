//! The answers for one connection. Its requests share one lock and one waker, so none needs a channel.
//!
//! Invariant: each ticket gets exactly one answer, also if its request is dropped.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

use futures::FutureExt;
use parking_lot::Mutex;
use slipring_model::Error;

use crate::call::{Call, dropped};
use crate::operation::{Answer, Recipient};

/// An empty mailbox keeps the memory for this many answers.
const SLOTS_KEPT: usize = 32;

/// Answers of the type `T`. One task takes them.
pub struct Mailbox<T>(Arc<Mutex<Slots<T>>>);

/// The answer to a request of a connection, now or later.
pub enum Delivery<T> {
    /// This node answered alone.
    Ready(Result<T, Error>),
    /// The answer comes to the mailbox of the turn.
    Posted(Ticket),
    /// The request runs outside of all batches.
    Pending(Pin<Box<dyn Future<Output = Result<T, Error>> + Send + Sync>>),
}

/// The right to take one answer, or several consecutive ones. Until it is used, the mailbox keeps a place for each later answer.
#[must_use = "the mailbox keeps the answer until it is taken"]
pub struct Ticket(Range<u64>);

/// The recipient of one response. It converts the response with `F`, and puts it into the mailbox.
pub(crate) struct Letter<T, F> {
    slots: Arc<Mutex<Slots<T>>>,
    number: u64,
    /// Taken with the answer.
    convert: Option<F>,
}

struct Slots<T> {
    slots: VecDeque<Slot<T>>,
    /// The number of the first slot.
    first: u64,
    /// The answers that the owner waits for, from the first missing one on.
    awaited: Option<(Range<u64>, Waker)>,
    /// The memory of an answer, if it can be far less than that of its response.
    bytes_of: Option<fn(&T) -> usize>,
    /// Whether the owner is gone.
    is_closed: bool,
}

enum Slot<T> {
    Empty,
    Filled(Answer<T>),
    Taken,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        let slots =
            Slots { slots: VecDeque::new(), first: 0, awaited: None, bytes_of: None, is_closed: false };
        Self(Arc::new(Mutex::new(slots)))
    }
}

/// An answer may contain requests with letters for this mailbox. They would keep each other in memory.
impl<T> Drop for Mailbox<T> {
    fn drop(&mut self) {
        let mut slots = self.0.lock();
        slots.is_closed = true;
        let answers = std::mem::take(&mut slots.slots);
        // Such a letter takes the lock when it is dropped.
        drop(slots);
        drop(answers);
    }
}

impl Ticket {
    /// Adds the ticket that the mailbox has issued next.
    ///
    /// # Panics
    /// If it is another one.
    #[inline]
    pub fn extend(&mut self, next: Self) {
        assert_eq!(self.0.end, next.0.start, "only consecutive answers share a ticket");
        self.0.end = next.0.end;
    }

    /// Whether all its answers are taken.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.0.is_empty()
    }
}

impl<T> Delivery<T> {
    /// The answer to a call. `convert` makes it from the response.
    pub fn of<R: Send + Sync + 'static>(
        call: Call<R>,
        convert: impl FnOnce(R) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Self
    where
        T: 'static,
    {
        match call {
            Call::Ready(result) => Self::Ready(result.and_then(convert)),
            Call::Pending(pending) => Self::Pending(Box::pin(pending.map(|result| result.and_then(convert)))),
        }
    }

    /// Waits for the answer. `mailbox` is that of the turn.
    ///
    /// # Errors
    /// Those of the request.
    pub async fn wait(self, mailbox: &Mailbox<T>) -> Result<T, Error> {
        match self {
            Self::Ready(result) => result,
            Self::Posted(ticket) => mailbox.take(ticket).await,
            Self::Pending(pending) => pending.await,
        }
    }
}

impl<T> Mailbox<T> {
    /// Lets each answer hold only its own memory while it waits.
    pub(crate) fn measure_with(&self, bytes_of: fn(&T) -> usize) {
        self.0.lock().bytes_of = Some(bytes_of);
    }

    /// Makes a place for one more answer.
    #[inline(always)]
    pub(crate) fn expect<F>(&self, convert: F) -> (Letter<T, F>, Ticket) {
        let mut slots = self.0.lock();
        let number = slots.first + slots.slots.len() as u64;
        slots.slots.push_back(Slot::Empty);
        (Letter { slots: Arc::clone(&self.0), number, convert: Some(convert) }, Ticket(number..number + 1))
    }

    /// Waits for an answer. From then on, the caller counts its memory.
    ///
    /// # Errors
    /// Those of the request, and `OutcomeUnknown` if the node has stopped.
    pub async fn take(&self, mut ticket: Ticket) -> Result<T, Error> {
        self.wait_for(&ticket).await;
        self.try_take(&mut ticket).unwrap_or_else(|| Err(dropped()))
    }

    /// Waits until all answers of a ticket have come.
    pub fn wait_for(&self, ticket: &Ticket) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            let mut slots = self.0.lock();
            let missing = slots.skip_filled(ticket.0.clone());
            if missing.is_empty() {
                return Poll::Ready(());
            }
            slots.awaited = Some((missing, context.waker().clone()));
            Poll::Pending
        })
    }

    /// Takes the next answer of a ticket, if it has come. From then on, the caller counts its memory.
    #[inline(always)]
    pub fn try_take(&self, ticket: &mut Ticket) -> Option<Result<T, Error>> {
        let (answer, _held) = self.0.lock().take(ticket.0.clone().next()?)?;
        ticket.0.start += 1;
        Some(answer)
    }
}

impl<T> Slots<T> {
    fn slot(&mut self, number: u64) -> &mut Slot<T> {
        self.slots.get_mut((number - self.first) as usize).expect("a slot stays until its answer is taken")
    }

    /// The numbers from the first one without an answer on.
    fn skip_filled(&mut self, mut numbers: Range<u64>) -> Range<u64> {
        while !numbers.is_empty() && !matches!(self.slot(numbers.start), Slot::Empty) {
            numbers.start += 1;
        }
        numbers
    }

    #[inline(always)]
    fn take(&mut self, number: u64) -> Option<Answer<T>> {
        let slot = Some(self.slot(number)).filter(|slot| matches!(slot, Slot::Filled(_)))?;
        let Slot::Filled(answer) = std::mem::replace(slot, Slot::Taken) else { return None };
        while self.slots.pop_front_if(|slot| matches!(slot, Slot::Taken)).is_some() {
            self.first += 1;
        }
        if self.slots.is_empty() {
            // The next answers begin at the start of the buffer again, which is still in the processor's cache.
            self.slots.clear();
            self.slots.shrink_to(SLOTS_KEPT);
        }
        Some(answer)
    }
}

impl<T, F> Letter<T, F> {
    #[inline(always)]
    fn deliver(&self, mut answer: Answer<T>) {
        let mut slots = self.slots.lock();
        if slots.is_closed {
            drop(slots);
            return drop(answer);
        }
        if let (Ok(converted), Some(held)) = &mut answer
            && let Some(bytes_of) = slots.bytes_of
        {
            held.set(bytes_of(converted).min(held.bytes()));
        }
        *slots.slot(self.number) = Slot::Filled(answer);
        let Some((numbers, waker)) = slots.awaited.take_if(|(numbers, _)| numbers.start == self.number)
        else {
            return;
        };
        let missing = slots.skip_filled(numbers);
        if missing.is_empty() {
            drop(slots);
            return waker.wake();
        }
        slots.awaited = Some((missing, waker));
    }
}

impl<R, T, F> Recipient<R> for Letter<T, F>
where
    T: Send + 'static,
    F: FnOnce(R) -> Result<T, Error> + Send + Sync + 'static,
{
    #[inline(always)]
    fn receive(mut self, (response, held): Answer<R>) {
        let Some(convert) = self.convert.take() else { return };
        self.deliver((response.and_then(convert), held));
    }
}

impl<T, F> Drop for Letter<T, F> {
    fn drop(&mut self) {
        if self.convert.is_some() {
            self.deliver((Err(dropped()), None));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_ticket_gets_its_own_answer_in_any_order() {
        let mailbox = Mailbox::default();
        let [first, second, third] =
            [1, 2, 3].map(|more| mailbox.expect(move |number: u8| Ok(number + more)));
        third.0.receive((Ok(30), None));
        drop(second.0);
        assert_eq!(mailbox.take(third.1).now_or_never(), Some(Ok(33)));
        let mut waiting = Box::pin(mailbox.take(first.1));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        first.0.receive((Ok(10), None));
        assert_eq!(waiting.now_or_never(), Some(Ok(11)));
        assert_eq!(mailbox.take(second.1).now_or_never(), Some(Err(dropped())));
        assert!(mailbox.0.lock().slots.is_empty());
    }

    #[test]
    fn answers_that_contain_letters_are_freed_with_the_mailbox() {
        type Anything = Box<dyn Send + Sync>;
        let mailbox = Mailbox::<Anything>::default();
        let slots = Arc::downgrade(&mailbox.0);
        let [early, first, late, second] = [(); 4].map(|()| mailbox.expect(Ok::<Anything, Error>).0);
        early.receive((Ok(Box::new(first)), None));
        drop(mailbox);
        late.receive((Ok(Box::new(second)), None));
        assert!(slots.upgrade().is_none());
    }

    #[test]
    fn shared_ticket_wakes_its_owner_once_with_the_last_answer() {
        #[derive(Default)]
        struct Wakes(Mutex<usize>);
        impl std::task::Wake for Wakes {
            fn wake(self: Arc<Self>) {
                *self.0.lock() += 1;
            }
        }
        let (mailbox, wakes) = (Mailbox::default(), Arc::new(Wakes::default()));
        let [(first, mut ticket), (second, more), (third, last)] =
            [(); 3].map(|()| mailbox.expect(Ok::<u8, Error>));
        [more, last].into_iter().for_each(|next| ticket.extend(next));
        let waker = Waker::from(Arc::clone(&wakes));
        assert!(
            mailbox.wait_for(&ticket).poll_unpin(&mut std::task::Context::from_waker(&waker)).is_pending()
        );
        first.receive((Ok(1), None));
        third.receive((Ok(3), None));
        assert_eq!(*wakes.0.lock(), 0);
        second.receive((Ok(2), None));
        assert_eq!(*wakes.0.lock(), 1);
        assert!(
            std::iter::from_fn(|| mailbox.try_take(&mut ticket)).eq([1, 2, 3].map(Ok)) && ticket.is_used()
        );
    }
}
