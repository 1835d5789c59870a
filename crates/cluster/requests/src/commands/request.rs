//! Commands on their way to a shard or a coordinator, with the replies of their last run.

use bytes::Bytes;
use slipring_clients::{ClientMemory, Held, Waiting, counted};
use slipring_model::{Error, ErrorKind};
use slipring_peering::Peering;
use slipring_service::keyspace::{BatchLimits, Indexer, KeyUse, Keyspace, Reach, Transactor};
use slipring_service::{Access, Consistency, Rules};

use super::{Commands, Replies, access_of};
use crate::batching::list::Lists;
use crate::operation::forwarder::Forwarder;
use crate::operation::services::{Reader, for_another_node};
use crate::operation::{Channel, Operation, Recipient, after_run, no_room_for_answer};

pub(crate) struct CommandRequest<C: Commands, R = Channel<<C as Commands>::Replies>> {
    /// The name of the header of the first key.
    name: Bytes,
    /// Absent while the request waits for its next use.
    commands: Option<C>,
    /// Empty unless the last run counts.
    replies: C::Replies,
    /// The memory of these replies.
    held: Option<Held>,
    /// Whether they count from their first byte, because they are among very many.
    counts_all_bytes: bool,
    /// Absent for a peer's request, and for a lent one. That keeps its outcome until its connection has it back.
    client: Option<R>,
    failure: Option<Error>,
    waiting: Option<Waiting>,
}

impl<C: Commands, R> CommandRequest<C, R> {
    pub(crate) fn new(name: Bytes, commands: C, client: Option<R>) -> Self {
        Self {
            name,
            commands: Some(commands),
            replies: C::Replies::default(),
            held: None,
            counts_all_bytes: false,
            client,
            failure: None,
            waiting: None,
        }
    }

    /// Uses a request again after [`Self::take_outcome`].
    #[inline]
    pub(crate) fn refill(&mut self, name: Bytes, commands: C) {
        assert!(self.commands.is_none(), "a request has one use at a time");
        self.name = name;
        self.commands = Some(commands);
    }

    /// Exchanges the replies for a buffer whose replies have left, and lets go of the client's input.
    ///
    /// # Errors
    /// The commands have failed as a whole.
    #[inline]
    pub(crate) fn take_outcome(&mut self, replies: &mut C::Replies) -> Result<(), Error> {
        self.name = Bytes::new();
        self.commands = None;
        self.held = None;
        replies.clear();
        std::mem::swap(&mut self.replies, replies);
        self.failure.take().map_or(Ok(()), Err)
    }

    #[inline]
    fn commands(&self) -> &C {
        self.commands.as_ref().expect("a request on its way has commands")
    }
}

impl<C: Commands, R: Recipient<C::Replies>> Operation for CommandRequest<C, R> {
    fn service(&self) -> &'static str {
        C::NAME
    }

    fn count_in_load(&mut self, waiting: Waiting) {
        self.waiting = Some(waiting);
    }

    fn key(&self) -> &Bytes {
        &self.name
    }

    fn access(&self) -> Access {
        access_of(self.commands())
    }

    fn is_on_demand(&self) -> bool {
        true
    }

    fn run_on_demand(&mut self, keys: &Keyspace<'_>) -> Result<usize, Error> {
        self.replies.clear();
        let commands = self.commands.as_ref().expect("a request on its way has commands");
        commands.run_together(keys, &mut self.replies).map(|()| self.replies.bytes())
    }

    fn batch_length(&self) -> usize {
        self.commands().count()
    }

    fn run_batch(&mut self, limits: BatchLimits<'_>, shard: &mut dyn Transactor) -> bool {
        self.drop_response();
        let commands = self.commands.as_ref().expect("a request on its way has commands");
        commands.run_each(limits, shard, &mut self.replies);
        self.replies.count() > 0
    }

    fn keep_held(&mut self, held: Option<Held>) {
        self.held = held;
    }

    fn is_unfinished(&self) -> bool {
        (1..self.batch_length()).contains(&self.replies.count())
    }

    fn count_small_response(&mut self) {
        self.counts_all_bytes = true;
    }

    fn hold_response(&mut self, memory: &ClientMemory) -> Result<(), Error> {
        self.held = None;
        let bytes = if self.counts_all_bytes { self.replies.bytes() } else { counted(self.replies.bytes()) };
        if bytes > 0 {
            self.held = Some(memory.hold(bytes).inspect_err(|_| self.replies.clear())?);
        }
        Ok(())
    }

    fn drop_response(&mut self) {
        self.replies.clear();
        self.held = None;
    }

    fn indexer(&self) -> Option<(Indexer, &'static dyn Rules)> {
        Some((C::INDEXER, C::RULES))
    }

    fn key_uses(&self) -> Vec<KeyUse> {
        self.commands().key_uses()
    }

    fn reach(&self) -> Reach {
        self.commands().reach()
    }

    fn is_script(&self) -> bool {
        self.commands().has_script()
    }

    fn set_between_runs(&self, is_between_runs: bool) {
        self.commands().set_between_runs(is_between_runs);
    }

    fn ignores_value(&self) -> bool {
        self.commands().ignores_values()
    }

    fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        self.commands().encode(bytes);
        Ok(())
    }

    fn encode_response(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        assert!(self.replies.count() > 0, "a request that succeeds has a reply");
        self.replies.encode(bytes);
        Ok(())
    }

    fn take_response(&mut self, response: Bytes) -> Result<(), Error> {
        self.drop_response();
        self.replies.decode(&response).map_err(|error| after_run(error, self.is_read()))
    }

    fn answer(&mut self, mut result: Result<(), Error>, _: &Peering, memory: &ClientMemory) {
        self.waiting = None;
        if result.is_ok() && self.held.is_none() {
            result =
                self.hold_response(memory).map_err(|refusal| no_room_for_answer(refusal, self.is_read()));
        }
        if result.is_err() {
            self.drop_response();
        }
        match self.client.take() {
            Some(client) => {
                client.receive((result.map(|()| std::mem::take(&mut self.replies)), self.held.take()))
            }
            None => self.failure = result.err(),
        }
    }
}

/// Decodes the commands that peers forward.
pub(crate) struct Decoder<F>(pub(crate) F);

impl<C: Commands, F: Fn(&Bytes) -> Result<C, Error> + Send + Sync> Reader for Decoder<F> {
    fn read_into(&self, _: &mut dyn Lists, _: Bytes, _: Bytes, _: Forwarder) -> Result<(), Error> {
        Err(Error::new(ErrorKind::Invalid, "a peer sent commands outside of a transaction; nothing was done"))
    }

    fn read_step(&self, name: Bytes, request: Bytes) -> Result<Box<dyn Operation>, Error> {
        let commands = self.0(&request).map_err(for_another_node)?;
        Ok(Box::new(CommandRequest::<C>::new(name, commands, None)))
    }

    fn rules(&self) -> &'static dyn Rules {
        C::RULES
    }

    fn needs(&self) -> Consistency {
        Consistency::Linearizable
    }
}
