//! Requests that may run for long, such as scripts.
//!
//! Such a request first runs like any other. If it needs more than a moment, it begins again on a thread without other tasks, and the
//! timer of the shard sends the heartbeats. The first attempt has had no effect, because changes join the proposal only at the end.
//! A request that names many keys has no first attempt.

use std::cell::Cell;
use std::time::Duration;

use slipring_model::{Error, ErrorKind, Moment};
use slipring_requests::LocalNode;
use slipring_tasks::{block_in_place, warn_limited};

use super::{Replica, ReplicaContext};
use crate::message::Body;
use crate::queues::{Keepalive, Leader};

/// The time of the first attempt.
const MOMENT: Duration = Duration::from_millis(5);
/// A step may take so long, besides the time of its long requests. After that the disk may hang, and another replica should lead.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// Fails once a moment has passed since `began`.
pub(crate) fn check_moment(local: &LocalNode, began: Moment) -> Result<(), Error> {
    match local.now().since(began) < MOMENT {
        true => Ok(()),
        false => {
            Err(Error::unavailable("the request needs the leader of its shard; nothing was done: try again"))
        }
    }
}

impl Replica {
    /// Lets the timer speak for this replica, in case the step takes long.
    pub(super) fn renew_keepalive(&mut self, ctx: &ReplicaContext<'_>, has_ticked: bool) {
        let leader = self.raft.leader().map(|node| Leader { node, term: self.raft.vote().term });
        if std::mem::replace(&mut self.keepalive_leader, leader) == leader && !has_ticked {
            return;
        }
        let until = ctx.local.now().after(GRACE);
        ctx.shard.queues.lock().keepalive = self.raft.keepalive().map(|(receivers, envelope)| Keepalive {
            body: Body::Raft(envelope),
            receivers,
            until,
        });
    }

    /// Calls `run` once or twice, with the check of its time.
    pub(super) fn run_long<R>(
        &self,
        ctx: &ReplicaContext<'_>,
        mut run: impl FnMut(&dyn Fn() -> Result<(), Error>) -> Result<R, Error>,
    ) -> Result<R, Error> {
        let local = ctx.local;
        let (began, is_long) = (local.now(), Cell::new(false));
        let first = run(&|| check_moment(local, began).inspect_err(|_| is_long.set(true)));
        if !is_long.get() {
            return first;
        }
        // The first attempt may have ended at a pause of the process.
        let began = local.now();
        let limit = limit(local);
        let check_time = || if local.now().since(began) < limit { Ok(()) } else { Err(too_long(ctx, limit)) };
        self.run_apart(ctx, || run(&check_time))
    }

    /// Calls `run` on a thread without other tasks, while the timer sends the heartbeats. It does so until the step ends,
    /// because the entry of such a request also needs long to be stored.
    pub(super) fn run_apart<R>(&self, ctx: &ReplicaContext<'_>, run: impl FnOnce() -> R) -> R {
        if let Some(keepalive) = &mut ctx.shard.queues.lock().keepalive {
            keepalive.until = ctx.local.now().after(limit(ctx.local) + GRACE);
        }
        block_in_place(run)
    }
}

/// The time of one request. Those behind it keep half of theirs.
fn limit(local: &LocalNode) -> Duration {
    local.timeouts.request / 2
}

fn too_long(ctx: &ReplicaContext<'_>, limit: Duration) -> Error {
    ctx.shard.host.requests().metrics.scripts_stopped.inc();
    warn_limited!(bucket = %ctx.bucket.name, "a script or command was stopped at its time limit");
    let message = format!(
        "the script or command was stopped after {} ms, half of the time limit of requests; nothing was done: let it do less at once",
        limit.as_millis()
    );
    Error::new(ErrorKind::Invalid, message)
}
