//! The two writes with which a leader works off the envelope of a key.
//!
//! Invariant: the write that runs an alarm also removes it, and the write that hands out a publication also removes that. So any
//! node may repeat these writes at any time. A message stays until its queue has it.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring_model::{Backoff, Error, ErrorKind, planted};

use super::agenda::Alarm;
use super::{Enqueued, Envelope, Publication};
use crate::{Access, BuiltIn, Cells, Consistency, Context, Service};

const AFTER_FAILED_WAKE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));
/// Its limit is low, because a periodic alarm that catches up after an outage also meets this backoff.
const AFTER_IMMEDIATE_ALARM: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_secs(1));
const AFTER_FAILED_DELIVERY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// Runs in the buckets of `S`, under its name. Its requests never leave their node, so no client or peer can send one.
pub struct Waking<S>(PhantomData<fn() -> S>);

/// A write of the leader.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub enum Request<S: 'static> {
    /// Runs the alarm if it is due, and collects the effects that are due.
    #[serde(skip)]
    Collect(&'static S),
    /// Ends an attempt to deliver messages.
    Confirm {
        /// The ids of those that have reached their queues.
        delivered: BTreeSet<String>,
        /// Whether others have not.
        has_failed: bool,
    },
}

/// The result of a [`Request`].
#[derive(Default, Serialize, Deserialize)]
pub struct Collected {
    /// Present if the alarm was due.
    pub wake: Option<WakeOutcome>,
    /// The messages to deliver and to confirm.
    pub messages: Vec<Enqueued>,
    /// The publications, which the key no longer has.
    pub publications: Vec<Publication>,
    /// The time of the key's next work.
    pub due_ms: Option<u64>,
    /// The time of the shard.
    pub now_ms: u64,
}

/// The end of a call of [`Service::wake`].
#[derive(Serialize, Deserialize)]
pub enum WakeOutcome {
    /// It has taken effect.
    Done,
    /// It has taken effect, and has set an alarm that was due at once. That alarm waits for this time.
    Repeats(Duration),
    /// It has had no effect, and runs again after this time.
    Failed(Error, Duration),
}

impl<S> Waking<S> {
    /// The service.
    pub const SERVICE: Self = Self(PhantomData);
}

impl<S> Clone for Request<S> {
    fn clone(&self) -> Self {
        match self {
            Self::Collect(service) => Self::Collect(service),
            Self::Confirm { delivered, has_failed } => {
                Self::Confirm { delivered: delivered.clone(), has_failed: *has_failed }
            }
        }
    }
}

impl<S: Service> Service for Waking<S> {
    type Request = Request<S>;
    type Response = Collected;

    const NAME: &'static str = S::NAME;
    const NEEDS: Consistency = Consistency::Linearizable;
    const HAS_ALARMS: bool = true;
    const HAS_STATE_IN_PIECES: bool = S::HAS_STATE_IN_PIECES;
    const BUILT_IN: BuiltIn<Request<S>, Collected> = BuiltIn::PLAIN;

    fn access(&self, _request: &Request<S>) -> Access {
        Access::ReadModifyWrite
    }

    fn consumes(&self, request: &Request<S>) -> bool {
        matches!(request, Request::Confirm { .. })
    }

    fn execute(&self, context: &Context, request: Request<S>, cells: &mut Cells<'_>) -> Collected {
        let mut envelope = Envelope::open(context, cells).unwrap_or_else(|error| cells.reject(error));
        let mut collected = Collected { now_ms: context.now_ms, ..Collected::default() };
        match request {
            Request::Collect(service) => {
                collected.wake = run_alarm(&mut envelope, &|envelope| service.wake(context, envelope));
                collect_effects(&mut envelope, &mut collected);
            }
            Request::Confirm { delivered, has_failed } => confirm(&mut envelope, &delivered, has_failed),
        }
        collected.due_ms = envelope.agenda.due_ms();
        envelope.write(cells);
        collected
    }

    fn response_bytes(&self, collected: &Collected) -> usize {
        let bodies = collected.messages.iter().map(|message| message.body.len());
        bodies.chain(collected.publications.iter().map(|publication| publication.message.len())).sum()
    }

    fn encode_request(&self, _request: &Request<S>, _bytes: &mut Vec<u8>) -> Result<(), Error> {
        Err(Error::unavailable("another node leads the shard now, and runs its alarms"))
    }
}

fn run_alarm(
    envelope: &mut Envelope<'_>,
    wake: &dyn Fn(&mut Envelope<'_>) -> Result<(), Error>,
) -> Option<WakeOutcome> {
    let now_ms = envelope.context.now_ms;
    let alarm = envelope.agenda.alarm.filter(|alarm| alarm.due_ms <= now_ms)?;
    let mut woken = envelope.clone();
    // Planted bug: the write that runs an alarm keeps it, so the alarm takes effect again.
    if !planted("KeepAlarm") {
        woken.cancel_alarm();
    }
    let result = catch_unwind(AssertUnwindSafe(|| wake(&mut woken))).unwrap_or_else(|_| {
        Err(Error::new(ErrorKind::Internal, "`wake` panicked; the log of the node has the panic's message"))
    });
    let delayed =
        |at_ms, delay| Alarm { at_ms, due_ms: after(now_ms, delay), delays: alarm.delays.saturating_add(1) };
    if let Err(error) = result.and_then(|()| woken.check()) {
        let delay = AFTER_FAILED_WAKE.delay_after(alarm.delays);
        envelope.agenda.alarm = Some(delayed(alarm.at_ms, delay));
        envelope.is_changed = true;
        return Some(WakeOutcome::Failed(error, delay));
    }
    *envelope = woken;
    let Some(at_ms) = envelope.alarm_ms().filter(|at_ms| *at_ms <= now_ms) else {
        return Some(WakeOutcome::Done);
    };
    let delay = AFTER_IMMEDIATE_ALARM.delay_after(alarm.delays);
    envelope.agenda.alarm = Some(delayed(at_ms, delay));
    Some(WakeOutcome::Repeats(delay))
}

fn collect_effects(envelope: &mut Envelope<'_>, collected: &mut Collected) {
    let agenda = &mut envelope.agenda;
    collected.publications = take(&mut agenda.publications);
    envelope.is_changed |= !collected.publications.is_empty();
    if agenda.delivery_ms <= envelope.context.now_ms {
        collected.messages.clone_from(&agenda.messages);
    }
    // Planted bug: a message leaves the outbox before its queue has it.
    if planted("ForgetBeforeDelivery") && !collected.messages.is_empty() {
        agenda.messages.clear();
        envelope.is_changed = true;
    }
}

fn confirm(envelope: &mut Envelope<'_>, delivered: &BTreeSet<String>, has_failed: bool) {
    let agenda = &mut envelope.agenda;
    agenda.messages.retain(|message| !delivered.contains(&message.id));
    if has_failed && !agenda.messages.is_empty() {
        let delay = AFTER_FAILED_DELIVERY.delay_after(agenda.failed_deliveries);
        agenda.delivery_ms = after(envelope.context.now_ms, delay);
        agenda.failed_deliveries = agenda.failed_deliveries.saturating_add(1);
    } else {
        agenda.delivery_ms = 0;
        agenda.failed_deliveries = 0;
    }
    envelope.is_changed = true;
}

fn after(now_ms: u64, delay: Duration) -> u64 {
    now_ms.saturating_add(delay.as_millis() as u64)
}
