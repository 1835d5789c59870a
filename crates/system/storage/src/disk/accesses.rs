//! The accesses to the disk that are under way, so that another thread can see that one of them hangs.
//!
//! Accesses count in one of two rounds. The watcher begins the next round when the earlier one is empty.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use slipring_tasks::access_disk;

/// The numbers of accesses in the two rounds.
#[derive(Default)]
pub(super) struct Accesses {
    is_odd: AtomicBool,
    odd: AtomicU32,
    even: AtomicU32,
}

/// Ends an access, also after a panic.
struct Access<'a>(&'a AtomicU32);

impl Drop for Access<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Accesses {
    fn round(&self, is_odd: bool) -> &AtomicU32 {
        if is_odd { &self.odd } else { &self.even }
    }

    /// Runs a short access, as [`access_disk`] does.
    #[inline]
    pub(super) fn run<R>(&self, access: impl FnOnce() -> R) -> R {
        let round = self.round(self.is_odd.load(Ordering::Relaxed));
        round.fetch_add(1, Ordering::Relaxed);
        let _access = Access(round);
        access_disk(access)
    }

    /// As [`crate::Engine::probe`].
    pub(super) fn probe(&self) -> bool {
        let is_odd = self.is_odd.load(Ordering::Relaxed);
        let has_ended = self.round(!is_odd).load(Ordering::Relaxed) == 0;
        if has_ended {
            self.is_odd.store(!is_odd, Ordering::Relaxed);
        }
        has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_access_is_seen_among_quick_ones() {
        let accesses = Accesses::default();
        accesses.run(|| {
            assert!(accesses.probe(), "it has just begun");
            for _ in 0..3 {
                accesses.run(|| ());
                assert!(!accesses.probe());
            }
        });
        assert!(accesses.probe() && accesses.probe());
    }
}
