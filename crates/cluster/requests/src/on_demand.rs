//! Commands on collections, and scripts, in a quorum bucket. Each is a transaction on the keys that it declares.
//!
//! Named members are read from a quorum like any other cells. For counts, ranks and ranges, `compare` first brings all that a quorum
//! has of the key into the coordinator's copy.

pub(crate) mod compare;

use std::cell::Cell;
use std::time::Duration;

use slipring_clients::ClientMemory;
use slipring_model::{Error, ErrorKind, limits};
use slipring_replica::transaction::{self, Runner};
use slipring_replica::{CellAddress, Executed, Refusal};
use slipring_service::keyspace::{Keyspace, Outcome};
use slipring_tasks::{block_in_place, warn_limited};

use crate::execution::contain;
use crate::operation::Operation;
use crate::operation::needs::OnDemand;
use crate::operation::together::Together;
use crate::requests::Requests;
use crate::target::Target;

/// The time of the first attempt. A transaction that needs more begins again on a thread without other tasks.
const MOMENT: Duration = Duration::from_millis(5);
/// The longest run. Other requests on the partition wait for two seconds at most.
const RUN_MAX: Duration = Duration::from_secs(1);

/// Runs requests on a keyspace, in order. Their responses count in `memory`.
pub(crate) fn run_steps(
    steps: &mut [Box<dyn Operation>],
    keys: &Keyspace<'_>,
    memory: &ClientMemory,
) -> Result<(), Error> {
    loop {
        let Err(error) = run_once(steps, keys, memory) else { return Ok(()) };
        for step in steps.iter_mut() {
            step.drop_response();
        }
        if !keys.restart() {
            return Err(error);
        }
        keys.check_time()?;
    }
}

fn run_once(
    steps: &mut [Box<dyn Operation>],
    keys: &Keyspace<'_>,
    memory: &ClientMemory,
) -> Result<(), Error> {
    let refused =
        |problem| Err(Error::new(ErrorKind::Invalid, format!("{problem}; nothing was done, split it")));
    if !steps.iter().all(|step| step.is_on_demand()) {
        return refused(
            "the transaction has commands for collections or scripts, and those of another service",
        );
    }
    let mut bytes = 0;
    for step in steps {
        bytes += contain(step.service(), || step.run_on_demand(keys))??;
        if bytes > limits::RESPONSE_BYTES_MAX {
            return refused("the replies of the transaction have more than 18 MiB");
        }
        keys.end_request()?;
        step.hold_response(memory)?;
    }
    Ok(())
}

impl Requests {
    /// Runs such a transaction on this node's copies. Stores all its changes or none.
    pub(crate) fn execute_on_demand(
        &self,
        Target { view, bucket, .. }: Target<'_>,
        address: &CellAddress<'_>,
        (steps, on_demand): (&mut [Box<dyn Operation>], &OnDemand),
    ) -> Result<(Executed<Result<(), Error>>, Vec<slipring_service::KeyEvent>), Refusal> {
        let (local, wants_events) = (&self.local, view.layout.key_events().are_on());
        let (longest, end, is_over) =
            (RUN_MAX.min(local.timeouts.request / 2), Cell::new(local.now()), Cell::new(false));
        let check_time = &|| {
            is_over.set(local.now() >= end.get());
            if is_over.get() { Err(too_long(longest)) } else { Ok(()) }
        };
        let runner = Runner { indexer: on_demand.indexer, rules: on_demand.rules, check_time };
        let (at, mut events) = ((local.context(&bucket.bucket.policy), view.epoch()), Vec::new());
        let executed = transaction::execute_on_demand(
            &bucket.bucket,
            address,
            at,
            (&on_demand.uses, runner),
            |source, context| {
                let mut attempt = |limit| -> Result<Outcome, Error> {
                    end.set(local.now().after(limit));
                    let keys = Keyspace::new(source, context, wants_events);
                    run_steps(steps, &keys, &self.clients.memory).map(|()| keys.finish())
                };
                let first = attempt(MOMENT);
                let last = if is_over.take() { block_in_place(|| attempt(longest)) } else { first };
                if is_over.get() {
                    self.metrics.scripts_stopped.inc();
                    warn_limited!(bucket = %bucket.bucket.name, "a script or command was stopped at its time limit");
                }
                let mut outcome = last?;
                // If the clocks of the nodes disagree, none of them may decide when a value expires.
                if outcome.sets_expiry {
                    local.peering.time.check_agreed()?;
                }
                events = std::mem::take(&mut outcome.events);
                Ok(outcome)
            },
        )?;
        Ok((executed, events))
    }
}

impl Together {
    /// Runs a transaction with such requests.
    pub(crate) fn execute_on_demand(
        &mut self,
        requests: &Requests,
        target: Target<'_>,
        address: &CellAddress<'_>,
    ) -> Option<Result<Executed<Result<(), Error>>, Refusal>> {
        let executed =
            requests.execute_on_demand(target, address, (&mut self.steps, self.on_demand.as_ref()?));
        Some(executed.map(|(executed, events)| {
            self.events = events.into_iter().map(|event| (target.bucket.bucket.id, event)).collect();
            executed
        }))
    }
}

fn too_long(limit: Duration) -> Error {
    let message = format!(
        "the script or command was stopped after {} ms; nothing was done: let it do less at once",
        limit.as_millis()
    );
    Error::new(ErrorKind::Invalid, message)
}
