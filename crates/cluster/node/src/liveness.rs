//! Measures how long each member has been silent, for the reconciler. Every node does, so a new leader need not begin again.
//!
//! Invariant: time counts towards `replace_after_ms` only while this process runs and follows a leader. Otherwise the fault may be
//! its own.

use std::collections::BTreeMap;
use std::time::Duration;

use slipring_model::{Moment, NodeId};
use slipring_peering::Presence;
use slipring_ring::reconciler::Liveness;

/// A member is away after this silence. Most restarts are shorter, and should not move a vote.
const AWAY_AFTER: Duration = Duration::from_secs(5);
/// A member that returns twice within this time flaps, for the same time.
const FLAPPING_FOR: Duration = Duration::from_secs(60);
/// If two observations are this far apart, the process was paused, and knows nothing of the time between them.
const LATE: Duration = Duration::from_secs(2);

/// What this node sees of a member at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Contact {
    pub(crate) node: NodeId,
    /// Its latest start in the layout.
    pub(crate) incarnation: u64,
    pub(crate) is_connected: bool,
    pub(crate) presence: Presence,
}

/// The silences of all members.
#[derive(Default)]
pub(crate) struct Silences {
    members: BTreeMap<NodeId, Silence>,
    observed_at: Option<Moment>,
}

#[derive(Default)]
struct Silence {
    incarnation: u64,
    unreachable_for: Duration,
    /// The part of that time in which gossip has agreed. A member that only this node cannot reach is never given up.
    down_for: Duration,
    returned_at: Option<Moment>,
    flaps_until: Moment,
}

impl Silences {
    pub(crate) fn observe(&mut self, now: Moment, has_leader: bool, contacts: impl Iterator<Item = Contact>) {
        let elapsed =
            self.observed_at.replace(now).map(|before| now.since(before)).filter(|elapsed| *elapsed < LATE);
        let mut before = std::mem::take(&mut self.members);
        for contact in contacts {
            let mut silence = before.remove(&contact.node).unwrap_or_default();
            if contact.is_connected && silence.unreachable_for >= AWAY_AFTER {
                if silence.returned_at.is_some_and(|last| now.since(last) < FLAPPING_FOR) {
                    silence.flaps_until = now.after(FLAPPING_FOR);
                }
                silence.returned_at = Some(now);
            }
            let is_same_start =
                std::mem::replace(&mut silence.incarnation, contact.incarnation) == contact.incarnation;
            let elapsed = elapsed.filter(|_| is_same_start && !contact.is_connected);
            silence.unreachable_for =
                elapsed.map_or(Duration::ZERO, |elapsed| silence.unreachable_for + elapsed);
            silence.down_for = match elapsed.filter(|_| contact.presence == Presence::Absent) {
                Some(elapsed) if has_leader => silence.down_for + elapsed,
                Some(_) => silence.down_for,
                None => Duration::ZERO,
            };
            self.members.insert(contact.node, silence);
        }
    }

    /// A `replace_after` of zero makes no member overdue.
    pub(crate) fn liveness(&self, now: Moment, contact: Contact, replace_after: Duration) -> Liveness {
        let unseen = Silence::default();
        let silence = self.members.get(&contact.node).unwrap_or(&unseen);
        if contact.is_connected {
            return if now < silence.flaps_until { Liveness::Flapping } else { Liveness::Up };
        }
        if !replace_after.is_zero() && silence.down_for >= replace_after {
            Liveness::Overdue
        } else if silence.unreachable_for >= AWAY_AFTER {
            Liveness::Away
        } else {
            Liveness::Silent
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: Contact =
        Contact { node: NodeId([1; 32]), incarnation: 1, is_connected: true, presence: Presence::Present };
    const DOWN: Contact = Contact { is_connected: false, presence: Presence::Absent, ..UP };

    #[derive(Default)]
    struct Observer(Silences, Moment);

    impl Observer {
        /// Observes once a second, and judges with a limit of 10 s.
        fn sees(&mut self, contact: Contact, seconds: u32, has_leader: bool) -> Liveness {
            for _ in 0..seconds {
                self.1 = self.1.after(Duration::from_secs(1));
                self.0.observe(self.1, has_leader, [contact].into_iter());
            }
            self.0.liveness(self.1, contact, Duration::from_secs(10))
        }
    }

    #[test]
    fn time_counts_only_while_the_observer_runs_and_follows_a_leader() {
        let mut observer = Observer::default();
        assert_eq!(observer.sees(UP, 1, true), Liveness::Up);
        assert_eq!(observer.sees(DOWN, 4, true), Liveness::Silent);
        assert_eq!(observer.sees(DOWN, 60, false), Liveness::Away);
        assert_eq!(
            observer.sees(DOWN, 6, true),
            Liveness::Overdue,
            "an election does not begin the count again"
        );
        observer.1 = observer.1.after(LATE);
        assert_eq!(observer.sees(DOWN, 9, true), Liveness::Away, "the observer was paused");
        assert_eq!(
            observer.sees(Contact { incarnation: 2, ..DOWN }, 9, true),
            Liveness::Away,
            "the member was back"
        );
    }

    #[test]
    fn member_that_others_hear_is_never_overdue() {
        let cut_off = Contact { is_connected: false, ..UP };
        assert_eq!(Observer::default().sees(cut_off, 100, true), Liveness::Away);
    }

    #[test]
    fn member_flaps_after_its_second_return() {
        let mut observer = Observer::default();
        for expected in [Liveness::Up, Liveness::Flapping] {
            assert_eq!(observer.sees(DOWN, 8, true), Liveness::Away);
            assert_eq!(observer.sees(UP, 2, true), expected);
        }
        assert_eq!(observer.sees(UP, 60, true), Liveness::Up);
    }
}
