//! The model of a key when one operation happens at a time: a register or a counter.

use crate::history::{Action, Operation, Outcome};

use super::search::Span;

/// The content of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum State<'h> {
    /// No value.
    #[default]
    Absent,
    /// The value of one write.
    Register(&'h str),
    /// A sum.
    Counter(i64),
}

/// One operation with its effect, as far as that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'h> {
    /// Wrote a value.
    Write(&'h str),
    /// Wrote a value if the expected one was there.
    CompareAndSet {
        /// The expected value; none when the key had to be absent.
        expected: Option<&'h str>,
        /// The new value.
        value: &'h str,
        /// Whether the new value was written; unknown when absent.
        is_done: Option<bool>,
    },
    /// Deleted.
    Delete {
        /// Whether there was a value; unknown when absent.
        is_done: Option<bool>,
    },
    /// Read this value, or none.
    Read(Option<&'h str>),
    /// Added to the counter.
    Add {
        /// How much.
        delta: i64,
        /// The sum after it; unknown when absent.
        after: Option<i64>,
    },
    /// Read this sum.
    Total(i64),
    /// This value reached its time and was removed.
    Expire(&'h str),
}

impl<'h> State<'h> {
    /// The state after a step; `None` when the step cannot have gone as it says.
    #[must_use]
    pub fn after(self, step: &Step<'h>) -> Option<Self> {
        match *step {
            Step::Write(value) => Some(Self::Register(value)),
            Step::Read(seen) => (self == Self::register(seen)).then_some(self),
            Step::CompareAndSet { expected, value, is_done } => {
                let is_equal = self == Self::register(expected);
                let after = if is_equal { Self::Register(value) } else { self };
                is_done.is_none_or(|done| done == is_equal).then_some(after)
            }
            Step::Delete { is_done } => {
                let is_there = self != Self::Absent;
                is_done.is_none_or(|done| done == is_there).then_some(Self::Absent)
            }
            Step::Add { delta, after } => {
                let sum = self.sum()?.checked_add(delta)?;
                after.is_none_or(|after| after == sum).then_some(Self::Counter(sum))
            }
            Step::Expire(value) => (self == Self::Register(value)).then_some(Self::Absent),
            Step::Total(seen) => (self.sum()? == seen).then_some(self),
        }
    }

    fn register(value: Option<&'h str>) -> Self {
        value.map_or(Self::Absent, Self::Register)
    }

    fn sum(self) -> Option<i64> {
        match self {
            Self::Absent => Some(0),
            Self::Counter(sum) => Some(sum),
            Self::Register(_) => None,
        }
    }
}

/// The time and the effect of the operation at `place`; `None` if the operation says nothing about the key.
pub(super) fn span(place: usize, operation: &Operation) -> Option<Span<'_>> {
    let outcome = operation.end.as_ref().map(|(_, outcome)| outcome);
    if matches!(outcome, Some(Outcome::Refused(_) | Outcome::Broken(_))) {
        return None;
    }
    let step = match (&operation.action, outcome) {
        (Action::Set { value, .. }, _) => Step::Write(value),
        (Action::CompareAndSet { expected, value }, outcome) => {
            let is_done = match outcome {
                Some(Outcome::Written) => Some(true),
                Some(Outcome::Unequal) => Some(false),
                _ => None,
            };
            Step::CompareAndSet { expected: expected.as_deref(), value, is_done }
        }
        (Action::Delete, Some(Outcome::Written)) => Step::Delete { is_done: Some(true) },
        (Action::Delete, Some(Outcome::NothingThere)) => Step::Delete { is_done: Some(false) },
        (Action::Delete, _) => Step::Delete { is_done: None },
        (Action::Add(delta), Some(Outcome::Added(after))) => Step::Add { delta: *delta, after: Some(*after) },
        (Action::Add(delta), _) => Step::Add { delta: *delta, after: None },
        (Action::Get, Some(Outcome::Found(value))) => Step::Read(value.as_deref()),
        (Action::Total, Some(Outcome::Counted(total))) => Step::Total(*total),
        (Action::Get | Action::GetAll | Action::Total | Action::Replace { .. }, _) => return None,
    };
    let end_ms = match &operation.end {
        None | Some((_, Outcome::Unknown(_))) => None,
        Some((at, _)) => Some(*at),
    };
    Some(Span { place, start_ms: operation.start_ms, end_ms, step })
}

/// The expiry of the value that the operation at `place` may have written: at any time from `early_ms` before its time.
pub(super) fn expiry(place: usize, operation: &Operation, early_ms: u64) -> Option<Span<'_>> {
    let Action::Set { value, expires_at: Some(at) } = &operation.action else { return None };
    let start_ms = at.saturating_sub(early_ms).max(operation.start_ms);
    operation.may_have_written().then_some(Span { place, start_ms, end_ms: None, step: Step::Expire(value) })
}
