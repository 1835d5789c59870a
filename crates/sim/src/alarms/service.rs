//! A service that keeps a list of all that has taken effect on each key.

use serde::{Deserialize, Serialize};
use slipring_model::Error;
use slipring_service::{Access, Cells, Consistency, Context, Envelope, Service};

use crate::guest::BUCKET_NAME;

/// The queue of all messages. The body of each is the number of its request.
pub(super) const QUEUE: &str = "effects";

/// The state of each key with this ending is large enough to be stored in pieces.
const LARGE_KEYS: &[u8] = b"1";
const BALLAST_BYTES: usize = 18_000;

pub(super) struct Reminders;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Sets the alarm, unless one is set. It sends a message when it is due.
    Arm {
        number: u64,
        delay_ms: u64,
    },
    /// Sends a message.
    Send {
        number: u64,
    },
    Read,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct State {
    /// The number of each alarm that was set, and its time.
    pub(super) armed: Vec<(u64, u64)>,
    /// Puts the lists into different pieces, which must change together.
    ballast: String,
    /// The same as `armed` for each run of `wake`.
    pub(super) woken: Vec<(u64, u64)>,
    /// The number of each message.
    pub(super) sent: Vec<u64>,
}

impl State {
    pub(super) fn is_waiting(&self) -> bool {
        self.woken.len() < self.armed.len()
    }

    fn of(envelope: &Envelope<'_>) -> Self {
        envelope.state().map_or_else(Self::default, |state| serde_json::from_slice(state).expect("a state"))
    }

    fn send(&mut self, number: u64, envelope: &mut Envelope<'_>) {
        self.sent.push(number);
        envelope.enqueue(QUEUE, number.to_string());
    }

    fn put(&mut self, envelope: &mut Envelope<'_>) {
        if self.ballast.is_empty() && envelope.key().ends_with(LARGE_KEYS) {
            let mut rng = fastrand::Rng::with_seed(0);
            self.ballast = std::iter::repeat_with(|| rng.alphanumeric()).take(BALLAST_BYTES).collect();
        }
        envelope.set_state(serde_json::to_vec(self).expect("a state is plain data"));
    }
}

impl Service for Reminders {
    type Request = Request;
    type Response = State;

    const NAME: &'static str = "reminders";
    const BUCKET: Option<&'static str> = Some(BUCKET_NAME);
    const NEEDS: Consistency = Consistency::Linearizable;
    const HAS_ALARMS: bool = true;
    const HAS_STATE_IN_PIECES: bool = true;

    fn access(&self, request: &Request) -> Access {
        if matches!(request, Request::Read) { Access::Read } else { Access::ReadModifyWrite }
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> State {
        let mut envelope = Envelope::open(context, cells).unwrap_or_else(|error| cells.reject(error));
        let mut state = State::of(&envelope);
        match request {
            Request::Arm { number, delay_ms } if !state.is_waiting() => {
                state.armed.push((number, context.now_ms + delay_ms));
                envelope.wake_at(context.now_ms + delay_ms);
            }
            Request::Send { number } => state.send(number, &mut envelope),
            Request::Arm { .. } | Request::Read => return state,
        }
        state.put(&mut envelope);
        envelope.store(cells).unwrap_or_else(|error| cells.reject(error));
        state
    }

    fn wake(&self, context: &Context, envelope: &mut Envelope<'_>) -> Result<(), Error> {
        let mut state = State::of(envelope);
        let (number, _) = *state.armed.last().expect("an alarm was set");
        state.woken.push((number, context.now_ms));
        state.send(number, envelope);
        state.put(envelope);
        Ok(())
    }
}
