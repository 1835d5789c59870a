//! The outcome of a write that runs as several parts, such as one for each key.
//!
//! Invariant: the write counts as refused only if no part has had an effect, and none may have had one.

use crate::bug::planted;
use crate::outcome::{Error, ErrorKind};

/// Collects the outcomes of the parts.
#[derive(Debug, Default)]
pub struct Parts {
    done: usize,
    /// The first unknown outcome, or else the first refusal.
    error: Option<Error>,
}

impl Parts {
    /// Notes a part that is done, and may have changed something.
    pub fn note_done(&mut self) {
        self.done += 1;
    }

    /// Notes a part that has failed.
    pub fn note_error(&mut self, error: Error) {
        let is_unknown = |error: &Error| error.kind == ErrorKind::OutcomeUnknown;
        if self.error.as_ref().is_none_or(|first| is_unknown(&error) && !is_unknown(first)) {
            self.error = Some(error);
        }
    }

    /// The outcome of the whole write. `name` names the parts, in the plural.
    ///
    /// # Errors
    /// `OutcomeUnknown` if a part has failed and another one may have had an effect. Otherwise the error of the first part
    /// that has failed.
    pub fn outcome(self, name: &str) -> Result<(), Error> {
        let Some(error) = self.error else { return Ok(()) };
        // Planted bug: a write with several keys is reported as refused, although some of them were written.
        if self.done == 0 || planted("RefusePartlyDone") {
            return Err(error);
        }
        // After its cause, a message has the outcome of that one part.
        let cause = error.message.split(';').next().unwrap_or_default();
        let message = format!(
            "the request was carried out for {} of its {name} and failed for others, so check them before trying again: {cause}",
            self.done
        );
        Err(Error::new(ErrorKind::OutcomeUnknown, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: Option<ErrorKind> = Some(ErrorKind::Unavailable);
    const UNKNOWN: Option<ErrorKind> = Some(ErrorKind::OutcomeUnknown);

    fn outcome(kinds: &[Option<ErrorKind>]) -> Result<(), Error> {
        let mut parts = Parts::default();
        for kind in kinds {
            match kind {
                None => parts.note_done(),
                Some(kind) => parts.note_error(Error::new(*kind, "too few replicas; nothing was done")),
            }
        }
        parts.outcome("keys")
    }

    #[test]
    fn write_is_refused_only_if_all_its_parts_are() {
        let all = [None, REFUSED, UNKNOWN];
        for kinds in all.iter().flat_map(|a| all.iter().flat_map(move |b| all.map(|c| [*a, *b, c]))) {
            let expected = [None, REFUSED].into_iter().find(|one| kinds == [*one; 3]).unwrap_or(UNKNOWN);
            assert_eq!(outcome(&kinds).err().map(|error| error.kind), expected, "{kinds:?}");
        }
    }

    #[test]
    fn partial_write_names_its_cause_and_denies_no_effect() {
        let message = outcome(&[None, REFUSED, None]).expect_err("one has failed").message;
        assert!(
            message.contains("for 2 of its keys") && message.ends_with(": too few replicas"),
            "{message}"
        );
    }
}
