//! The progress bar of a transfer, and the clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

/// The steps of a bar without a unit.
const SHARES: u64 = 1000;

/// One bar that shows each phase in turn. It appears only on a terminal, and disappears when its last clone is dropped.
#[derive(Clone)]
pub(crate) struct Progress(pub(crate) ProgressBar);

impl Progress {
    pub(crate) fn new(is_json: bool) -> Self {
        let target = if is_json { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stderr() };
        let bar = ProgressBar::with_draw_target(None, target).with_finish(ProgressFinish::AndClear);
        let progress = Self(bar);
        progress.waiting("connecting");
        progress.0.enable_steady_tick(Duration::from_millis(200));
        progress
    }

    pub(crate) fn bytes(&self, action: &'static str, total: u64) {
        self.begin("{msg} {bar:30} {bytes}/{total_bytes}, {eta} left", action, total);
    }

    pub(crate) fn keys(&self, action: &'static str, total: u64) {
        self.begin("{msg} {bar:30} {human_pos}/{human_len} keys, {eta} left", action, total);
    }

    /// Begins work on an unknown number of keys.
    pub(crate) fn counting(&self, action: &'static str) {
        self.begin("{spinner} {msg}: {human_pos} keys", action, 0);
    }

    /// Begins work whose position is set by [`Self::set_share`].
    pub(crate) fn shares(&self, action: &'static str) {
        self.begin("{msg} {bar:30} {percent} %, {eta} left", action, SHARES);
    }

    pub(crate) fn set_share(&self, share: f64) {
        self.0.set_position((share * SHARES as f64) as u64);
    }

    pub(crate) fn waiting(&self, text: impl Into<String>) {
        self.begin("{spinner} {wide_msg}", text, 0);
    }

    fn begin(&self, template: &str, text: impl Into<String>, total: u64) {
        self.0.set_style(ProgressStyle::with_template(template).expect("the templates are valid"));
        self.0.set_message(text.into());
        self.0.set_length(total);
        self.0.reset();
    }
}

/// The milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}
