//! CLIENT REPLY: whether the node replies to commands.

/// The replies that a client receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    /// All replies.
    #[default]
    On,
    /// No replies.
    Off,
    /// No reply to the current command, which is CLIENT REPLY SKIP, and to the next one.
    SkipNext,
    /// No reply to the current command.
    Skip,
}

impl ReplyMode {
    /// Begins the next command.
    #[inline]
    pub(crate) fn next(&mut self) {
        *self = match *self {
            Self::SkipNext => Self::Skip,
            Self::Skip => Self::On,
            same => same,
        };
    }

    /// Whether the current command gets no reply.
    pub(crate) fn is_silent(self) -> bool {
        self != Self::On
    }

    /// Skips the next reply, for CLIENT REPLY SKIP.
    pub(crate) fn skip(&mut self) {
        if *self != Self::Off {
            *self = Self::SkipNext;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skip_ends_after_one_command() {
        let mut mode = ReplyMode::default();
        mode.next();
        mode.skip();
        let mut answered = vec![!mode.is_silent()];
        for _ in 0..3 {
            mode.next();
            answered.push(!mode.is_silent());
        }
        assert_eq!(answered, [false, false, true, true]);
    }
}
