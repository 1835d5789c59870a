//! A connection lends its commands to their shards, and gets them back with their replies.
//!
//! The pipeline of a shard returns after each job that has answered commands. Whatever has not run is still in it, and runs only when
//! the connection resumes it. So a client that reads no replies causes no further ones.
//!
//! Invariant: no request of a pipeline overtakes a command of an earlier one.

use std::future::poll_fn;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position};

use super::Turn;
use crate::admission::name_of;
use crate::call::CallOptions;
use crate::commands::Commands;
use crate::commands::admitting::admit_at;
use crate::commit::Admitted;
use crate::entrance::Address;
use crate::protocol::Protocol;
use crate::requests::item::Item;
use crate::requests::item::batch::{BatchItem, Lent};
use crate::requests::pipeline::{Lost, Pipeline};

/// An idle connection keeps this many items for its next commands.
const ITEMS_KEPT: usize = 16;

/// The items that have returned to a turn.
#[derive(Default)]
pub(super) struct SpareItems(Vec<Box<BatchItem>>);

/// A pipeline that has returned from its shard.
pub struct Returned(Box<Pipeline>);

/// What has become of some lent commands.
pub struct CommandsOutcome {
    /// An error applies to all of them. Only `OutcomeUnknown` allows that one has had an effect.
    pub result: Result<(), Error>,
    /// Whether nothing has run behind them, so that those without a reply may run next.
    pub may_go_on: bool,
}

/// The commands that run first when a pipeline resumes.
pub struct Remainder<C> {
    /// As in [`lend_commands`].
    pub tag: u32,
    /// The first key of the commands that were lent first.
    pub key: Bytes,
    /// The commands.
    pub commands: C,
    /// The options of their client.
    pub options: CallOptions,
    /// Whether further commands must run before the rest of the pipeline.
    pub has_more: bool,
}

/// Adds commands to the pipeline of their shard. They return under `tag` after the turn has run.
///
/// # Errors
/// They are rejected.
#[inline]
pub fn lend_commands<C: Commands, T>(
    turn: &mut Turn<T>,
    address: Address<'_>,
    tag: u32,
    commands: C,
) -> Result<(), Error> {
    let requests = &turn.batch.requests;
    let (name, target) = admit_at(requests, address, &commands)?;
    if !matches!(Protocol::of(target.bucket), Protocol::Raft) {
        return Err(slipring_replica::switching());
    }
    let batch = turn.spare.fill(name, target.position, commands, Lent { tag, ..Lent::default() });
    let admitted = Admitted { requests, target, options: address.options, began: address.arrival.now };
    turn.batch.committers.raft.lend(admitted, batch);
    Ok(())
}

/// A pipeline that has returned, if there is one.
#[inline]
pub fn try_take_returned<T>(turn: &Turn<T>) -> Option<Returned> {
    turn.batch.committers.raft.lender()?.try_take().map(Returned)
}

/// Waits until a pipeline returns.
///
/// # Errors
/// `OutcomeUnknown`: the node has stopped.
pub fn take_returned<T>(turn: &Turn<T>) -> impl Future<Output = Result<Returned, Error>> {
    let lender = turn.batch.committers.raft.lender().expect("the turn has lent commands");
    poll_fn(|context| lender.poll_take(context).map_ok(Returned).map_err(stopped))
}

impl Returned {
    /// The tag of the next commands with an outcome.
    #[must_use]
    #[inline]
    pub fn next_tag(&self) -> Option<u32> {
        self.0.next_answered()
    }

    /// Takes the outcome of these commands, and exchanges their replies for `replies`.
    ///
    /// # Panics
    /// If there are none, or they have another type.
    #[inline]
    pub fn take_outcome<C: Commands, T>(
        &mut self,
        turn: &mut Turn<T>,
        replies: &mut C::Replies,
    ) -> CommandsOutcome {
        let mut batch = self.0.take_answered().expect("commands have an outcome");
        let result = batch.take_outcome::<C>(replies);
        let may_go_on = batch.lent.may_go_on;
        if turn.spare.0.len() < ITEMS_KEPT {
            turn.spare.0.push(batch);
        }
        CommandsOutcome { result, may_go_on }
    }

    /// Whether it has a request that has not run, and may change something.
    #[must_use]
    #[inline]
    pub fn has_writes(&self) -> bool {
        self.0.has_writes()
    }

    /// Sends the `remainder` and then the other requests to their shard. If `may_run` is an error, all get that error instead.
    #[inline]
    pub fn resume<C: Commands, T>(
        self,
        turn: &mut Turn<T>,
        remainder: Option<Remainder<C>>,
        may_run: Result<(), Error>,
    ) {
        let Self(mut pipeline) = self;
        let requests = &turn.batch.requests;
        if let Some(Remainder { tag, key, commands, options, has_more }) = remainder {
            let name = name_of(pipeline.together(), key);
            let position = Position::of(&name);
            let mut batch =
                turn.spare.fill(name, position, commands, Lent { tag, has_more, may_go_on: false });
            let mut waiting = requests.load.add();
            waiting.add_commands(batch.len() - 1);
            batch.waiting = Some(waiting);
            batch.state.set_options(&options);
            pipeline.push_front(Item::Batch(batch));
        }
        turn.batch.committers.raft.lend_again(requests, pipeline, may_run);
    }
}

impl SpareItems {
    #[inline]
    fn fill<C: Commands>(
        &mut self,
        name: Bytes,
        position: Position,
        commands: C,
        lent: Lent,
    ) -> Box<BatchItem> {
        let mut batch = self.0.pop().unwrap_or_else(BatchItem::empty::<C>);
        batch.fill(name, position, commands);
        batch.lent = lent;
        batch
    }
}

#[cold]
fn stopped(_: Lost) -> Error {
    Error::new(ErrorKind::OutcomeUnknown, "the node has stopped during the request; it may have happened")
}
