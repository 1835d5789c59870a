//! CLIENT PAUSE: delays commands of all clients, or only writes, until a given time.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::spec::Spec;
use crate::spec::flags::{MAY_WRITE, PUBLISHES, WRITE};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) until: Instant,
    pub(crate) takes_all: bool,
}

pub(crate) struct Pause {
    /// Whether a pause may be active. While it is `false`, commands need no lock.
    is_set: AtomicBool,
    span: watch::Sender<Option<Span>>,
}

impl Default for Pause {
    fn default() -> Self {
        Self { is_set: false.into(), span: watch::Sender::new(None) }
    }
}

impl Pause {
    /// Begins a pause, or extends the active one. As in Redis, an extension never makes the pause shorter or weaker.
    pub(crate) fn begin(&self, new: Span) {
        self.span.send_modify(|span| {
            let old = span.filter(|old| Instant::now() < old.until).unwrap_or(new);
            *span = Some(Span { until: old.until.max(new.until), takes_all: old.takes_all || new.takes_all });
            self.is_set.store(true, Relaxed);
        });
    }

    pub(crate) fn end(&self) {
        self.span.send_modify(|span| {
            *span = None;
            self.is_set.store(false, Relaxed);
        });
    }

    /// Whether a pause may be active.
    #[inline]
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Relaxed)
    }

    /// The number of clients that wait.
    pub(crate) fn waiting(&self) -> usize {
        self.span.receiver_count()
    }

    /// Whether a command must wait now.
    pub(crate) fn holds(&self, spec: &Spec) -> bool {
        self.is_set() && self.held_until(spec).is_some()
    }

    /// Waits until no pause delays the command.
    pub(crate) async fn pass(&self, spec: &Spec) {
        let mut spans = self.span.subscribe();
        while let Some(until) = self.held_until(spec) {
            tokio::select! {
                () = sleep_until(until) => {}
                changed = spans.changed() => if changed.is_err() { return },
            }
        }
    }

    /// The end of the pause, if it delays the command. CLIENT commands do not wait, because CLIENT UNPAUSE ends the
    /// pause. A second CLIENT PAUSE does, as in Redis: otherwise a long pause of writes would prolong a short pause of all commands.
    fn held_until(&self, spec: &Spec) -> Option<Instant> {
        let span = (*self.span.borrow())?;
        if span.until <= Instant::now() {
            self.span.send_if_modified(|now| {
                let is_over = *now == Some(span);
                if is_over {
                    *now = None;
                    self.is_set.store(false, Relaxed);
                }
                is_over
            });
            return None;
        }
        let is_exempt = spec.name.starts_with("client") && spec.name != "client|pause";
        let is_held = (span.takes_all || spec.has(WRITE | MAY_WRITE | PUBLISHES)) && !is_exempt;
        is_held.then_some(span.until)
    }
}
