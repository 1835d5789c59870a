//! Reads the restorable window when somebody asks for it, and keeps the result.
//!
//! A reading fetches every manifest. So only one runs at a time, and a rest in proportion to its duration follows it.

use std::sync::Arc;
use std::time::Duration;

use slipring_node::Node;
use slipring_node::backup_schedule::{TARGET_TIME, Window};
use slipring_ring::BackupSchedule;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{Instant, timeout_at};

use super::{PATIENCE, ReadKey, open, stall_limit};
use crate::watchdog::Watchdog;
use crate::window;

/// After a reading, the last result serves for this many times its duration.
const REST_FACTOR: u32 = 5;
/// A shorter reading needs no rest.
const QUICK_TIME: Duration = Duration::from_secs(1);
/// The longest that a question waits for a reading if there is an earlier result.
const REFRESH_TIME: Duration = Duration::from_secs(3);

pub(super) struct Survey {
    /// It is locked during a reading.
    watchdog: Arc<Mutex<Watchdog>>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    last: Option<Reading>,
    running_since: Option<Instant>,
}

struct Reading {
    schedule: BackupSchedule,
    window: Window,
    rests_until: Instant,
}

impl Survey {
    pub(super) fn new() -> Self {
        Self { watchdog: Arc::new(Mutex::new(Watchdog::of("reading"))), state: watch::Sender::default() }
    }

    pub(super) async fn window(&self, node: &Node, schedule: &BackupSchedule, read_key: ReadKey) -> Window {
        let rests_until = self.state.borrow().of(schedule).map(|last| last.rests_until);
        if rests_until.is_none_or(|until| until <= Instant::now())
            && let Ok(watchdog) = Arc::clone(&self.watchdog).try_lock_owned()
        {
            self.state.send_modify(|state| state.running_since = Some(Instant::now()));
            let reading = read(node.clone(), watchdog, schedule.clone(), read_key, self.state.clone());
            node.spawn("reading of the backup target", reading);
        }
        let running_since = self.state.borrow().running_since;
        if let Some(since) = running_since {
            let patience = if rests_until.is_some() { REFRESH_TIME } else { TARGET_TIME };
            let mut state = self.state.subscribe();
            drop(
                timeout_at(since + patience, state.wait_for(|state| state.running_since != Some(since)))
                    .await,
            );
        }
        self.state.borrow().of(schedule).map(|last| last.window.clone()).unwrap_or_else(|| {
            let problem = format!(
                "the restorable window is unknown, because node {} is still reading {}; ask again",
                node.id().short(),
                schedule.target
            );
            Window { problems: vec![problem], ..Window::default() }
        })
    }
}

impl State {
    fn of(&self, schedule: &BackupSchedule) -> Option<&Reading> {
        self.last.as_ref().filter(|last| last.schedule == *schedule)
    }
}

async fn read(
    node: Node,
    mut watchdog: OwnedMutexGuard<Watchdog>,
    schedule: BackupSchedule,
    read_key: ReadKey,
    state: watch::Sender<State>,
) {
    let began = Instant::now();
    let cluster = node.layout().cluster().to_string();
    let now_ms = node.wall_ms();
    let read = schedule.clone();
    let work = move |pulse| {
        let archive = open(pulse, &read, read_key, PATIENCE)?;
        let window = window::read(&archive, &cluster, now_ms)?;
        // Pruning may have removed a manifest after the listing.
        if window.problems.is_empty() { Ok(window) } else { window::read(&archive, &cluster, now_ms) }
    };
    let outcome = watchdog.run(&schedule.target, stall_limit(&schedule), work).await;
    let took = began.elapsed();
    // The time of a failure is that of its timeouts, and says nothing about the size of the target.
    let rest = if took < QUICK_TIME || outcome.is_err() { Duration::ZERO } else { took * REST_FACTOR };
    state.send_modify(|state| {
        let window = outcome.unwrap_or_else(|error| Window {
            problems: vec![format!("node {} cannot read the backups: {error}", node.id().short())],
            ..state.of(&schedule).map(|last| last.window.clone()).unwrap_or_default()
        });
        state.last = Some(Reading { schedule, window, rests_until: Instant::now() + rest });
        state.running_since = None;
    });
}
