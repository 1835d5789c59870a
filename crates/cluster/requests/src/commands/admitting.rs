//! Checks commands, and hands them to the committer of their bucket.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error};
use slipring_service::Footprint;

use super::{CommandRequest, Commands, access_of};
use crate::admission::{Lookup, check_key, check_options};
use crate::call::{Call, CallOptions};
use crate::commit::{Admitted, Committers};
use crate::entrance::{Address, ReplyTo, ToFuture, after_fence};
use crate::labels::check_resolved;
use crate::local_node::arrival::Arrival;
use crate::permission::check_rights;
use crate::protocol::{Protocol, check_owner};
use crate::requests::Requests;
use crate::target::Target;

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
    let (name, target) = Target::of_key(&arrival.view, bucket, key, position)?;
    let name = name.unwrap_or_else(|| key.clone());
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
    requests.check_open()?;
    let bucket = target.bucket.bucket.id;
    check_rights(bucket, key, access_of(commands), || Footprint::Header)?;
    requests.hot_keys.note_shared(bucket, key, commands.is_read());
    check_key(key)?;
    check_owner(target.bucket, C::OWNER, C::NAME)?;
    check_options(target, options, || access_of(commands))
}
