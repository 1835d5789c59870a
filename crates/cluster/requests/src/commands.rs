//! The commands of a gateway: several in one request, each of which finds its keys while it runs.
//!
//! They are no service. A service answers one typed request on cells that it names in advance. Commands share a transaction, have an
//! outcome each, and may be answered only in part.

mod request;

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error, Position};
use slipring_service::keyspace::{BatchLimits, Indexer, KeyUse, Keyspace, Reach, Transactor};
use slipring_service::{Access, Footprint, Rules};

use crate::admission::{Lookup, check_key, check_options, name_of};
use crate::call::{Call, CallOptions};
use crate::commit::{Admitted, Committers};
use crate::entrance::{Address, ReplyTo, ToFuture, after_fence};
use crate::labels::check_resolved;
use crate::local_node::arrival::Arrival;
use crate::permission::check_rights;
use crate::protocol::{Protocol, check_owner};
use crate::requests::Requests;
use crate::target::Target;
pub(crate) use request::{CommandRequest, Decoder};

/// Some consecutive commands of one client, for one shard or one hash tag.
pub trait Commands: Send + Sync + Sized + 'static {
    /// The replies to the first commands.
    type Replies: Replies;

    /// Their name in messages between nodes.
    const NAME: &'static str;
    /// The service in whose buckets they run.
    const OWNER: &'static str;
    /// Brings the header of a collection up to date in a quorum bucket.
    const INDEXER: Indexer;
    /// The rules of the owner for its cells.
    const RULES: &'static dyn Rules;

    /// The number of commands. It is never 0.
    fn count(&self) -> usize;

    /// Whether no command changes anything.
    fn is_read(&self) -> bool;

    /// Whether a command runs code of its client, so that its duration says nothing about the health of its coordinator.
    fn has_script(&self) -> bool;

    /// Whether they only replace, delete or measure values. Across shards, no long value then travels.
    fn ignores_values(&self) -> bool;

    /// The shards that they may use.
    fn reach(&self) -> Reach;

    /// The keys that they may use in a quorum bucket. A transaction across shards locks these before its first run.
    fn key_uses(&self) -> Vec<KeyUse>;

    /// Says that a transaction across shards has dropped their run and waits for the next one, or that it no longer does.
    fn set_between_runs(&self, is_between_runs: bool);

    /// Runs the first commands as one transaction, and adds their replies.
    ///
    /// # Errors
    /// No command has had an effect.
    fn run_together(&self, keys: &Keyspace<'_>, replies: &mut Self::Replies) -> Result<(), Error>;

    /// Runs the first commands in a shard, each with an outcome of its own. It adds no reply if the very first one must wait.
    fn run_each(&self, limits: BatchLimits<'_>, shard: &mut dyn Transactor, replies: &mut Self::Replies);

    /// Appends their encoding for another node.
    fn encode(&self, bytes: &mut Vec<u8>);
}

/// The replies to some commands.
pub trait Replies: Default + Send + Sync + 'static {
    /// The number of commands that they answer.
    fn count(&self) -> usize;

    /// Their size.
    fn bytes(&self) -> usize;

    /// Removes all replies. It may keep a little memory for the next ones.
    fn clear(&mut self);

    /// Appends their encoding for another node.
    fn encode(&self, bytes: &mut Vec<u8>);

    /// Adds the replies that another node has encoded.
    ///
    /// # Errors
    /// The bytes are invalid.
    fn decode(&mut self, bytes: &[u8]) -> Result<(), Error>;
}

/// Runs commands on their own, in no order with other requests. They go on even if the call is dropped.
pub fn call_commands<C: Commands>(
    requests: &Arc<Requests>,
    bucket: BucketId,
    key: Bytes,
    commands: C,
    options: CallOptions,
) -> Call<C::Replies> {
    let arrival = &Arrival::at(&requests.local);
    let Some(bucket) = arrival.view.unfenced(bucket) else {
        // The waiting task has no caller.
        if let Err(error) = check_rights(bucket, &key, access_of(&commands), || Footprint::Header) {
            return Call::Ready(Err(error));
        }
        return after_fence(requests, bucket, options, move |requests, bucket, options| {
            call_commands(requests, bucket, key, commands, options)
        });
    };
    let mut committers = Committers::default();
    let address = Address { arrival, bucket, key: &key, position: None, options: &options };
    let call = enter(requests, &mut committers, address, commands, ToFuture);
    committers.start(requests);
    call
}

/// Admits commands, and leaves them with their committer.
pub(crate) fn enter<C: Commands, R: ReplyTo<C::Replies>>(
    requests: &Arc<Requests>,
    committers: &mut Committers,
    address: Address<'_>,
    commands: C,
    reply: R,
) -> R::Answer {
    let (name, target) = match admit_at(requests, address, &commands) {
        Ok(admitted) => admitted,
        Err(error) => return reply.now(Err(error)),
    };
    let (recipient, answer) = reply.later();
    let request = Box::new(CommandRequest::new(name, commands, Some(recipient)));
    let admitted = Admitted { requests, target, options: address.options, began: address.arrival.now };
    committers.of(Protocol::of(target.bucket)).committer().add(admitted, request, Lookup::OnDemand, None);
    answer
}

/// Returns the name of the header of the first key, and its place.
#[inline]
pub(crate) fn admit_at<'a, C: Commands>(
    requests: &Requests,
    Address { arrival, bucket, key, position, options }: Address<'a>,
    commands: &C,
) -> Result<(Bytes, Target<'a>), Error> {
    check_resolved(&arrival.view, bucket)?;
    let name = if position.is_some() { key.clone() } else { name_of(key.clone()) };
    let target = Target::of(&arrival.view, bucket, position.unwrap_or_else(|| Position::of(&name)))?;
    admit(requests, target, key, commands, options)?;
    Ok((name, target))
}

#[inline]
pub(crate) fn admit<C: Commands>(
    requests: &Requests,
    target: Target<'_>,
    key: &Bytes,
    commands: &C,
    options: &CallOptions,
) -> Result<(), Error> {
    let bucket = target.bucket.bucket.id;
    check_rights(bucket, key, access_of(commands), || Footprint::Header)?;
    requests.hot_keys.note_shared(bucket, key, commands.is_read());
    check_key(key)?;
    check_owner(target.bucket, C::OWNER, C::NAME)?;
    check_options(target, options, || access_of(commands))
}

#[inline]
fn access_of(commands: &impl Commands) -> Access {
    if commands.is_read() { Access::Read } else { Access::ReadModifyWrite }
}
