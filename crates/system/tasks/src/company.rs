//! Decides whether a task should let other tasks run first, so that they can join its work.
//!
//! Under load, this makes batches. A task that is alone would only lose time, and could wake another thread. So after a few
//! attempts without company, it tries only rarely.

/// After this many attempts in a row without company, the attempts pause.
const LONELY_MAX: u8 = 4;
/// The number of attempts that a pause leaves out.
const PAUSE: u8 = 32;

/// The outcome of the last attempts.
#[derive(Debug, Default)]
pub struct Company {
    lonely: u8,
    paused: u8,
}

impl Company {
    /// Decides whether to make the next attempt. Each attempt that is left out shortens the pause.
    #[inline]
    pub fn try_next(&mut self) -> bool {
        let is_due = self.paused == 0;
        self.paused = self.paused.saturating_sub(1);
        is_due
    }

    /// Notes whether others have joined an attempt.
    #[inline]
    pub fn note(&mut self, has_come: bool) {
        self.lonely = if has_come { 0 } else { self.lonely.saturating_add(1) };
        if self.lonely >= LONELY_MAX {
            self.paused = PAUSE;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lone_task_tries_rarely_until_company_comes() {
        let mut company = Company::default();
        let mut attempts = |has_come| {
            (0..1_000).filter(|_| company.try_next().then(|| company.note(has_come)).is_some()).count()
        };
        assert!(attempts(false) < 40);
        assert!(attempts(true) >= 1_000 - usize::from(PAUSE));
    }
}
