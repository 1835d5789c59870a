//! The whole terminal as one page, and the keys that end it.

use std::io;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use slipring_client::output;

/// Switches to the second page of the terminal, hides the cursor, and cuts long lines.
const OPEN: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?7l";
/// Reverts `OPEN`.
const CLOSE: &[u8] = b"\x1b[?7h\x1b[?25h\x1b[?1049l";
/// The keys that end the page: q, Ctrl-C and Ctrl-D.
const END: [u8; 3] = [b'q', 3, 4];
/// The time that the page waits for a key.
const WAIT: Duration = Duration::from_secs(1);

/// The page. Its end restores the terminal.
pub(super) struct Screen {
    before: Termios,
}

impl Screen {
    pub(super) fn open() -> anyhow::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut modes = before.clone();
        // Each key arrives at once, and Ctrl-C as a key.
        modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
        // A read waits for the first byte, for this number of tenths of a second.
        modes.special_codes[SpecialCodeIndex::VMIN] = 0;
        modes.special_codes[SpecialCodeIndex::VTIME] = (WAIT.as_millis() / 100) as u8;
        tcsetattr(io::stdin(), OptionalActions::Now, &modes)?;
        let screen = Self { before };
        output::bytes(OPEN)?;
        Ok(screen)
    }

    /// Replaces the text. Lines below the end of the terminal are left out.
    pub(super) fn show(&self, text: &str) -> anyhow::Result<()> {
        let size = tcgetwinsize(io::stdout()).ok().map(|size| usize::from(size.ws_row));
        // Some consoles report no size.
        let rows = size.filter(|rows| *rows > 0).unwrap_or(24);
        let lines: Vec<&str> = text.lines().take(rows).collect();
        output::bytes(format!("\x1b[H{}\x1b[K\x1b[J", lines.join("\x1b[K\n")).as_bytes())
    }

    /// Waits one second for a key. Returns whether it ends the page.
    pub(super) fn is_ended(&self) -> bool {
        let (start, mut keys) = (Instant::now(), [0; 16]);
        match rustix::io::read(io::stdin(), &mut keys) {
            // If the terminal is gone, the read does not wait.
            Ok(0) => start.elapsed() < WAIT / 2,
            Ok(count) => keys.iter().take(count).any(|key| END.contains(key)),
            Err(error) => error != Errno::INTR,
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Both fail only without a terminal.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
        let _ = output::bytes(CLOSE);
    }
}
