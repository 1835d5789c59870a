//! Waiting for a condition, until the run is interrupted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;

/// Between two checks of a condition.
pub(crate) const LOOK: Duration = Duration::from_millis(50);

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Interrupts every run of this process: each ends soon, with an error, and cleans up.
pub fn interrupt() {
    IS_INTERRUPTED.store(true, Ordering::Relaxed);
}

pub(crate) fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}

/// Sleeps between two checks, at most this long.
///
/// # Errors
/// The run was interrupted.
pub(crate) fn rest(at_most: Duration) -> anyhow::Result<()> {
    std::thread::sleep(at_most.min(LOOK));
    if is_interrupted() {
        bail!("interrupted");
    }
    Ok(())
}

/// Waits until a condition holds; `false` if it does not in time.
pub(crate) fn wait(
    timeout: Duration,
    mut is_so: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<bool> {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if is_so()? {
            return Ok(true);
        }
        rest(LOOK)?;
    }
    Ok(false)
}
