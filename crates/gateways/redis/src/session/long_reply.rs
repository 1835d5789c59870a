//! Replies that the port makes itself, and that can be far longer than their command.

use slipring_model::limits;

use super::{SMALL_BYTES, Session};

const TOO_LONG: &str = "ERR the reply has more than 72 MiB; nothing was done: name less in one command";

impl Session {
    /// Whether the reply from `start` on fits into the memory for clients. If not, an error replaces it.
    pub(crate) fn check_long_reply(&mut self, start: usize) -> bool {
        let bytes = self.writer.out.len() - start;
        let is_too_long = bytes > limits::RESPONSE_BYTES_MAX;
        if !is_too_long && (bytes <= SMALL_BYTES || self.has_room()) {
            return true;
        }
        self.writer.out.truncate(start);
        self.writer.out.shrink_to_fit();
        self.recount();
        match is_too_long {
            true => self.writer.error(TOO_LONG),
            false => self.write_no_room(false),
        }
        false
    }
}
