//! The search for an order: depth first, remembering where it has been.
//!
//! The calls and answers are a list in the order of their times. The walk goes along the list and places the first
//! call with a step that fits the state. A placed call leaves the list with its answer, and the walk begins again. If the
//! walk comes to an answer before its call is placed, it takes the last placed call back and tries the next one. Each set of
//! placed calls is tried once with each state. A call of a pipeline fits only after its predecessor is placed.
//!
//! Invariant: an answer at the same time as a call comes after it, so operations that touch count as concurrent.
//! Source: Wing and Gong, "Testing and Verifying Concurrent Objects" (1993); Lowe, "Testing for
//! Linearizability" (2017), for the list and the memory.

use std::collections::BTreeSet;

use super::model::{State, Step};

/// One operation in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span<'h> {
    /// Its place in the history it is from.
    pub place: usize,
    /// When it was called.
    pub start_ms: u64,
    /// When it was answered. None when its outcome is unknown: then it may happen at any later time, or never.
    pub end_ms: Option<u64>,
    /// Its effect.
    pub step: Step<'h>,
}

/// An operation in a search over several keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call<'h> {
    pub(super) place: usize,
    pub(super) start_ms: u64,
    pub(super) end_ms: Option<u64>,
    pub(super) effect: Effect<'h>,
    /// The index of the call that must take effect first, although their times overlap.
    pub(super) predecessor: Option<usize>,
}

/// What a call does to the keys, which are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect<'h> {
    OnKey(usize, Step<'h>),
    /// Exchanges two databases: the first half of the keys, and the second half.
    Swap,
}

impl<'h> Call<'h> {
    pub(super) fn on_key(key: usize, span: Span<'h>) -> Self {
        let Span { place, start_ms, end_ms, step } = span;
        Self { place, start_ms, end_ms, effect: Effect::OnKey(key, step), predecessor: None }
    }
}

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order.
    Linearizable,
    /// There is none.
    Broken {
        /// The place of the last operation that the search reached, but could not put in order.
        stuck_at: Option<usize>,
    },
    /// The search took too many steps.
    Undecided,
}

/// Looks for an order of `spans`, trying at most `steps_max` times to place one of them.
#[must_use]
pub fn search(spans: &[Span<'_>], steps_max: u64) -> Verdict {
    let calls = Vec::from_iter(spans.iter().map(|&span| Call::on_key(0, span)));
    search_calls(&calls, 1, steps_max)
}

/// Looks for one order of all calls on the given number of keys, in which each follows its predecessor.
pub(super) fn search_calls(calls: &[Call<'_>], keys: usize, steps_max: u64) -> Verdict {
    let mut list = List::new(calls);
    let mut prefix =
        Prefix { placed: Placed(vec![0; calls.len().div_ceil(64)]), states: vec![State::Absent; keys] };
    let mut visited = BTreeSet::new();
    let mut stack = Vec::new();
    let mut steps = 0;
    let mut furthest = None;
    let mut at = list.first();
    while list.answers_left > 0 {
        let event = list.event(at.expect("an answer is left and the walk stops at it"));
        let call = calls.get(event.span).expect("events number the calls they were made of");
        if event.is_call {
            steps += 1;
            if steps > steps_max {
                return Verdict::Undecided;
            }
            if let Some(longer) = prefix.followed_by(event.span, call)
                && visited.insert(longer.clone())
            {
                stack.push((event.at, prefix));
                prefix = longer;
                list.lift(event.at);
                at = list.first();
            } else {
                at = list.next(event.at);
            }
        } else {
            furthest = furthest.max(Some((event.at, call.place)));
            let Some((last_call, shorter)) = stack.pop() else {
                return Verdict::Broken { stuck_at: furthest.map(|(_, place)| place) };
            };
            prefix = shorter;
            list.unlift(last_call);
            at = list.next(last_call);
        }
    }
    Verdict::Linearizable
}

/// The beginning of an order: its calls, and the state of each key after them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Prefix<'h> {
    placed: Placed,
    states: Vec<State<'h>>,
}

impl<'h> Prefix<'h> {
    /// Returns `None` if the call with this index cannot come next.
    fn followed_by(&self, index: usize, call: &Call<'h>) -> Option<Self> {
        if call.predecessor.is_some_and(|predecessor| !self.placed.contains(predecessor)) {
            return None;
        }
        let states = match call.effect {
            Effect::OnKey(key, step) => {
                let state = self.states.get(key)?.after(&step)?;
                let mut states = self.states.clone();
                *states.get_mut(key)? = state;
                states
            }
            Effect::Swap => {
                let (first, second) = self.states.split_at(self.states.len() / 2);
                [second, first].concat()
            }
        };
        let mut placed = self.placed.clone();
        placed.insert(index);
        Some(Self { placed, states })
    }
}

/// Which spans are placed, a bit each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Placed(Vec<u64>);

impl Placed {
    fn contains(&self, number: usize) -> bool {
        self.0.get(number / 64).is_some_and(|word| word & (1 << (number % 64)) != 0)
    }

    fn insert(&mut self, number: usize) {
        *self.0.get_mut(number / 64).expect("there is a bit for each span") |= 1 << (number % 64);
    }
}

/// A call or an answer, and its neighbours that are still in the list.
#[derive(Clone, Copy, Debug)]
struct Event {
    at: usize,
    span: usize,
    is_call: bool,
    /// Where the answer to a call is, if there is one.
    answer: Option<usize>,
    previous: Option<usize>,
    next: Option<usize>,
}

/// The events that are not placed yet, in the order of their times.
struct List {
    events: Vec<Event>,
    first: Option<usize>,
    answers_left: usize,
}

impl List {
    fn new(spans: &[Call<'_>]) -> Self {
        let calls = spans.iter().enumerate().map(|(number, span)| (span.start_ms, false, number));
        let answers =
            spans.iter().enumerate().filter_map(|(number, span)| Some((span.end_ms?, true, number)));
        let mut order: Vec<(u64, bool, usize)> = calls.chain(answers).collect();
        order.sort_unstable();
        let mut answer_of = vec![None; spans.len()];
        for (at, (_, is_answer, number)) in order.iter().enumerate() {
            if *is_answer && let Some(answer) = answer_of.get_mut(*number) {
                *answer = Some(at);
            }
        }
        let last = order.len().checked_sub(1);
        let event = |(at, (_, is_answer, number)): (usize, &(u64, bool, usize))| Event {
            at,
            span: *number,
            is_call: !is_answer,
            answer: if *is_answer { None } else { answer_of.get(*number).copied().flatten() },
            previous: at.checked_sub(1),
            next: (Some(at) != last).then_some(at + 1),
        };
        let events: Vec<Event> = order.iter().enumerate().map(event).collect();
        let answers_left = answer_of.iter().flatten().count();
        Self { first: (!events.is_empty()).then_some(0), events, answers_left }
    }

    fn first(&self) -> Option<usize> {
        self.first
    }

    fn next(&self, at: usize) -> Option<usize> {
        self.event(at).next
    }

    fn event(&self, at: usize) -> Event {
        *self.events.get(at).expect("links stay within the list")
    }

    fn event_mut(&mut self, at: usize) -> &mut Event {
        self.events.get_mut(at).expect("links stay within the list")
    }

    /// Removes a call and its answer.
    fn lift(&mut self, call: usize) {
        self.unlink(call);
        if let Some(answer) = self.event(call).answer {
            self.unlink(answer);
            self.answers_left -= 1;
        }
    }

    /// Puts back the call that was removed last, with its answer.
    fn unlift(&mut self, call: usize) {
        if let Some(answer) = self.event(call).answer {
            self.link(answer);
            self.answers_left += 1;
        }
        self.link(call);
    }

    fn unlink(&mut self, at: usize) {
        let Event { previous, next, .. } = self.event(at);
        match previous {
            Some(previous) => self.event_mut(previous).next = next,
            None => self.first = next,
        }
        if let Some(next) = next {
            self.event_mut(next).previous = previous;
        }
    }

    fn link(&mut self, at: usize) {
        let Event { previous, next, .. } = self.event(at);
        match previous {
            Some(previous) => self.event_mut(previous).next = Some(at),
            None => self.first = Some(at),
        }
        if let Some(next) = next {
            self.event_mut(next).previous = Some(at);
        }
    }
}
