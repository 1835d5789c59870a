//! The commands of one connection for one shard, with the replies of their last run. The connection uses the item again.

mod run;

use std::any::Any;

use bytes::Bytes;
use slipring_clients::{ClientMemory, Held, Waiting, counted};
use slipring_model::{Error, ErrorKind, Position, check_message_size};
use slipring_service::keyspace::{BatchLimits, KeyUse, Reach, Transactor};

use super::parts::{check_response_size, invalid_response, put_address, put_part, take_part};
use super::state::ItemState;
use crate::commands::{Commands, Replies};
use crate::operation::no_room_for_answer;

/// The bytes of the items, or of their responses, after which a forwarded job ends.
pub(crate) const JOB_BYTES: usize = 1024 * 1024;
/// No write follows this many bytes of responses in a forwarded job, because the write's receipt must contain them.
pub(crate) const RECEIPT_BYTES: usize = 64 * 1024;

/// A batch of commands in a pipeline.
pub struct BatchItem<B: ?Sized = dyn Body> {
    pub(crate) state: ItemState,
    /// The name of the header of the first key.
    name: Bytes,
    /// The number of its commands, and of those that the last run has answered.
    len: usize,
    answered: usize,
    pub(crate) lent: Lent,
    /// The memory of the replies.
    held: Option<Held>,
    pub(crate) waiting: Option<Waiting>,
    body: B,
}

/// What a connection and its pipeline tell each other about a batch.
#[derive(Clone, Copy, Default)]
pub(crate) struct Lent {
    pub(crate) tag: u32,
    /// Whether the connection has further commands that must run before the next item.
    pub(crate) has_more: bool,
    /// Whether nothing has run behind the batch.
    pub(crate) may_go_on: bool,
}

/// Commands and their replies, without the types of their gateway. [`Commands`] and [`Replies`] have the contracts.
pub trait Body: Any + Send + Sync {
    fn name(&self) -> &'static str;
    fn reach(&self) -> Reach;
    fn key_uses(&self) -> Vec<KeyUse>;
    fn ignores_values(&self) -> bool;
    fn needs_keyspace(&self) -> bool;
    fn set_between_runs(&self, is_between_runs: bool);
    /// Returns the number of replies.
    fn run(&mut self, limits: BatchLimits<'_>, shard: &mut dyn Transactor) -> Result<usize, Error>;
    fn reply_bytes(&self) -> usize;
    fn clear_replies(&mut self);
    fn encode(&self, bytes: &mut Vec<u8>);
    fn encode_replies(&self, bytes: &mut Vec<u8>);
    /// Returns the number of replies.
    fn decode_replies(&mut self, bytes: &[u8]) -> Result<usize, Error>;
}

struct Typed<C: Commands> {
    /// Absent while the item waits for its next use.
    commands: Option<C>,
    replies: C::Replies,
}

impl BatchItem {
    /// An item that has no commands yet.
    pub(crate) fn empty<C: Commands>() -> Box<Self> {
        Box::new(BatchItem {
            state: ItemState::default(),
            name: Bytes::new(),
            len: 0,
            answered: 0,
            lent: Lent::default(),
            held: None,
            waiting: None,
            body: Typed::<C> { commands: None, replies: C::Replies::default() },
        })
    }

    /// Gives it commands, whose first key has this name and position.
    #[inline]
    pub(crate) fn fill<C: Commands>(&mut self, name: Bytes, position: Position, commands: C) {
        assert!(self.len == 0, "an item has one use at a time");
        self.name = name;
        self.len = commands.count();
        self.state.position = position;
        self.state.is_read = commands.is_read();
        self.state.spans_shards = false;
        self.state.is_elsewhere = false;
        self.typed::<C>().commands = Some(commands);
    }

    /// Exchanges the replies for a buffer whose replies have left, and lets go of the client's input.
    ///
    /// # Errors
    /// The commands have failed as a whole.
    #[inline]
    pub(crate) fn take_outcome<C: Commands>(&mut self, replies: &mut C::Replies) -> Result<(), Error> {
        self.name = Bytes::new();
        self.len = 0;
        self.held = None;
        let typed = self.typed::<C>();
        typed.commands = None;
        replies.clear();
        std::mem::swap(&mut typed.replies, replies);
        self.state.failure.take().map_or(Ok(()), Err)
    }

    #[inline]
    fn typed<C: Commands>(&mut self) -> &mut Typed<C> {
        (&mut self.body as &mut dyn Any).downcast_mut().expect("an item has one type of commands")
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn body(&self) -> &dyn Body {
        &self.body
    }

    #[inline]
    pub(super) fn ends_job(&self) -> bool {
        self.lent.has_more
    }

    #[inline]
    pub(crate) fn leaves_commands(&self) -> bool {
        match &self.state.failure {
            _ if self.ends_job() => true,
            None => (1..self.len).contains(&self.answered),
            Some(error) => {
                self.len > 1 && !matches!(error.kind, ErrorKind::OutcomeUnknown | ErrorKind::Unavailable)
            }
        }
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let start = bytes.len();
        put_part(bytes, |_| Ok(()))?;
        put_address(bytes, self.body.name(), &self.name);
        put_part(bytes, |bytes| {
            self.body.encode(bytes);
            Ok(())
        })?;
        check_message_size(bytes.len() - start, "the request has")
    }

    pub(super) fn encode_response(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        assert!(self.answered > 0, "a batch that succeeds has a reply");
        let start = bytes.len();
        put_part(bytes, |bytes| {
            self.body.encode_replies(bytes);
            Ok(())
        })?;
        check_response_size(bytes.len() - start, self.state.is_read)
    }

    pub(super) fn take_response(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        self.held = None;
        self.answered = self.body.decode_replies(&take_part(&mut bytes).ok_or_else(invalid_response)?)?;
        Ok(())
    }

    /// Ends its wait. It keeps its outcome, and the memory of its replies, until its connection has it back.
    #[inline]
    pub(crate) fn settle(&mut self, memory: &ClientMemory) {
        self.waiting = None;
        self.state.trace = None;
        if self.state.failure.is_none() && self.held.is_none() {
            let bytes = counted(self.body.reply_bytes());
            match (bytes > 0).then(|| memory.hold(bytes)).transpose() {
                Ok(held) => self.held = held,
                Err(refusal) => self.state.failure = Some(no_room_for_answer(refusal, self.state.is_read)),
            }
        }
        if self.state.failure.is_some() {
            self.body.clear_replies();
            self.held = None;
        }
    }
}

impl<C: Commands> Typed<C> {
    fn commands(&self) -> &C {
        self.commands.as_ref().expect("an item on its way has commands")
    }
}

impl<C: Commands> Body for Typed<C> {
    fn name(&self) -> &'static str {
        C::NAME
    }

    fn reach(&self) -> Reach {
        self.commands().reach()
    }

    fn key_uses(&self) -> Vec<KeyUse> {
        self.commands().key_uses()
    }

    fn ignores_values(&self) -> bool {
        self.commands().ignores_values()
    }

    fn needs_keyspace(&self) -> bool {
        self.commands().needs_keyspace()
    }

    fn set_between_runs(&self, is_between_runs: bool) {
        self.commands().set_between_runs(is_between_runs);
    }

    fn run(&mut self, limits: BatchLimits<'_>, shard: &mut dyn Transactor) -> Result<usize, Error> {
        self.replies.clear();
        let commands = self.commands.as_ref().expect("an item on its way has commands");
        commands.run_each(limits, shard, &mut self.replies).map(|()| self.replies.count())
    }

    fn reply_bytes(&self) -> usize {
        self.replies.bytes()
    }

    fn clear_replies(&mut self) {
        self.replies.clear();
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        self.commands().encode(bytes);
    }

    fn encode_replies(&self, bytes: &mut Vec<u8>) {
        self.replies.encode(bytes);
    }

    fn decode_replies(&mut self, bytes: &[u8]) -> Result<usize, Error> {
        self.replies.clear();
        self.replies.decode(bytes).map(|()| self.replies.count())
    }
}
