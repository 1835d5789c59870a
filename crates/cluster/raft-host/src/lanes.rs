//! The lanes of a node: writes across shards that need a common key wait for each other, and then run as one [group](crate::group).
//!
//! A lane runs one group at a time, and claims the keys of that group. A request joins the lane that has claimed one of its keys, or
//! else opens a new lane. So a hot key gathers its requests whatever else they name, and requests on different keys do not wait.
//!
//! Blind writes are the exception once a node runs many at a time. They then gather in one lane whatever their keys are, because a
//! transaction costs far more than a further command in it.
//!
//! Invariant: a lane exists exactly while a task runs its group. That task asks for the next group, so no request is left behind.

use std::collections::BTreeMap;

use slipring_model::Moment;
use slipring_replica::locks::Target;

/// The weight of the first groups of a lane, and of its largest ones.
const WINDOW_FIRST: usize = 128;
const WINDOW_MAX: usize = 4096;
/// Blind writes begin to gather in one lane once they run in this many lanes. So a few clients keep their low latency.
const BLIND_LANES_MAX: usize = 4;

/// What a lane knows of a request.
#[derive(Default)]
pub(crate) struct Needs {
    /// The locks of the keys that it names.
    pub(crate) keys: Vec<Target>,
    /// The shards of those keys, with one bit each.
    pub(crate) shards: u64,
    /// The number of its commands or of its keys, whichever is higher.
    pub(crate) weight: usize,
    /// Whether the request only writes, and reads no value. It then needs one round, and cannot delay the rest of its group.
    pub(crate) is_blind: bool,
    /// The moment at which half of the request's timeout has passed. `deadline` is its end.
    pub(crate) late_at: Moment,
    pub(crate) deadline: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaneId(u64);

/// The end of a group.
pub(crate) struct Ended<R> {
    /// The weight of the requests that have run.
    pub(crate) ran: usize,
    /// The requests that the group had no room for.
    pub(crate) left: Vec<R>,
}

/// The lanes of one bucket.
pub(crate) struct Lanes<R> {
    open: BTreeMap<LaneId, Lane<R>>,
    claims: BTreeMap<Target, LaneId>,
    last_id: u64,
    /// The lanes that blind writes have opened. If one of them gathers all blind writes, it is the only one here.
    blind: Vec<LaneId>,
    is_gathering: bool,
}

struct Lane<R> {
    claimed: Vec<Target>,
    waiting: Vec<R>,
    /// The next group takes no further request beyond this weight. A group fetches the keys of all its requests, also of those that
    /// it then has no room for, so the window follows what the last group has achieved.
    window: usize,
    has_moved: bool,
}

impl<R> Default for Lanes<R> {
    fn default() -> Self {
        Self {
            open: BTreeMap::new(),
            claims: BTreeMap::new(),
            last_id: 0,
            blind: Vec::new(),
            is_gathering: false,
        }
    }
}

impl<R: AsRef<Needs>> Lanes<R> {
    pub(crate) fn waiting(&self) -> usize {
        self.open.values().map(|lane| lane.waiting.len()).sum()
    }

    /// Lets a request wait, or returns it with a new lane in which it must run now.
    pub(crate) fn enter(&mut self, request: R) -> Option<(LaneId, R)> {
        let Needs { keys, is_blind, .. } = request.as_ref();
        if self.blind.len() >= BLIND_LANES_MAX {
            self.blind.drain(..self.blind.len() - 1);
            self.is_gathering = true;
        }
        let gathering = self.blind.last().filter(|_| *is_blind && self.is_gathering);
        if let Some(id) = gathering.or_else(|| keys.iter().find_map(|key| self.claims.get(key))) {
            self.open.get_mut(id).expect("a claim ends with its lane").waiting.push(request);
            return None;
        }
        self.last_id += 1;
        let id = LaneId(self.last_id);
        self.blind.extend(is_blind.then_some(id));
        self.claims.extend(keys.iter().map(|key| (*key, id)));
        self.open.insert(
            id,
            Lane { claimed: keys.clone(), waiting: Vec::new(), window: WINDOW_FIRST, has_moved: true },
        );
        Some((id, request))
    }

    /// Returns the next group of a lane. An empty one closes the lane. `leaderless` has a bit for each shard without a known leader.
    ///
    /// A group fails as a whole, at its earliest deadline. So its requests have the same prospects: they need the same leaderless
    /// shards, and either all or none of them are late.
    pub(crate) fn advance(&mut self, id: LaneId, ended: Ended<R>, leaderless: u64, now: Moment) -> Vec<R> {
        let lane = self.open.get_mut(&id).expect("only its own task closes a lane");
        for key in lane.claimed.drain(..) {
            self.claims.remove(&key);
        }
        let least_window = if ended.left.is_empty() { lane.window } else { 1 };
        lane.window = (2 * ended.ran).clamp(least_window, WINDOW_MAX);
        lane.waiting.splice(..0, ended.left);
        lane.has_moved = true;

        let prospects =
            |needs: &Needs| (needs.shards & leaderless, now >= needs.late_at, now >= needs.deadline);
        let Some(of_first) = lane.waiting.first().map(|first| prospects(first.as_ref())) else {
            self.open.remove(&id);
            self.blind.retain(|other| *other != id);
            self.is_gathering &= !self.blind.is_empty();
            return Vec::new();
        };
        let mut weight = 0;
        let is_taken = |request: &mut R| {
            let needs = (*request).as_ref();
            let fits = weight < lane.window && prospects(needs) == of_first;
            weight += if fits { needs.weight } else { 0 };
            fits
        };
        let group: Vec<R> = lane.waiting.extract_if(.., is_taken).collect();
        for key in group.iter().flat_map(|request| &request.as_ref().keys) {
            self.claims.entry(*key).or_insert_with(|| {
                lane.claimed.push(*key);
                id
            });
        }
        group
    }

    /// Takes the requests that must wait no longer: their time is over, or no running group needs their keys. Blind writes stay in a
    /// lane that has begun a group since the last call.
    pub(crate) fn take_due(&mut self, now: Moment) -> Vec<R> {
        let mut due = Vec::new();
        for lane in self.open.values_mut() {
            let is_moving = std::mem::take(&mut lane.has_moved);
            due.extend(lane.waiting.extract_if(.., |request| {
                let needs = (*request).as_ref();
                let may_stay = is_moving && needs.is_blind;
                now >= needs.deadline
                    || !may_stay && !needs.keys.iter().any(|key| self.claims.contains_key(key))
            }));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOT: u32 = 0;
    const NOW: Moment = Moment(0);
    const LATE: Moment = Moment(100);
    const OVER: Moment = Moment(200);

    struct Request(u32, Needs);

    impl AsRef<Needs> for Request {
        fn as_ref(&self) -> &Needs {
            &self.1
        }
    }

    /// A request that is named after its first key. The shard of a key is the key modulo 8.
    fn request(keys: &[u32]) -> Request {
        let needs = Needs {
            keys: keys.iter().copied().map(Target::Key).collect(),
            shards: keys.iter().fold(0, |all, key| all | 1 << (key % 8)),
            weight: keys.len(),
            is_blind: false,
            late_at: LATE,
            deadline: OVER,
        };
        Request(keys[0], needs)
    }

    fn names(requests: &[Request]) -> Vec<u32> {
        requests.iter().map(|request| request.0).collect()
    }

    fn ran(weight: usize) -> Ended<Request> {
        Ended { ran: weight, left: Vec::new() }
    }

    /// A lane that runs a request on the hot key, while one waits for each of these keys.
    fn gathered(keys: impl IntoIterator<Item = u32>) -> (Lanes<Request>, LaneId) {
        let mut lanes = Lanes::default();
        let (id, _) = lanes.enter(request(&[HOT])).expect("a new lane");
        for key in keys {
            assert!(lanes.enter(request(&[key, HOT])).is_none());
        }
        (lanes, id)
    }

    #[test]
    fn hot_key_gathers_requests_whatever_else_they_name() {
        let (mut lanes, id) = gathered(1..=3);
        let (other, _) = lanes.enter(request(&[4, 5])).expect("other keys do not wait");
        assert_eq!(names(&lanes.advance(id, ran(1), 0, NOW)), [1, 2, 3]);
        assert!(lanes.enter(request(&[2, 6])).is_none(), "the group has claimed all its keys");
        assert_eq!(names(&lanes.advance(id, ran(6), 0, NOW)), [2]);

        assert!(
            lanes.advance(id, ran(2), 0, NOW).is_empty() && lanes.advance(other, ran(2), 0, NOW).is_empty()
        );
        assert!(lanes.open.is_empty() && lanes.claims.is_empty());
    }

    #[test]
    fn many_blind_writes_gather_on_any_keys_but_leave_a_stuck_lane() {
        let blind = |key| Request(key, Needs { is_blind: true, ..request(&[key]).1 });
        let mut lanes = Lanes::default();
        let ids: Vec<_> = (1..=4).map(|key| lanes.enter(blind(key)).expect("a few do not wait").0).collect();
        assert!((5..=7).all(|key| lanes.enter(blind(key)).is_none()));
        assert!(lanes.enter(request(&[8])).is_some(), "a script does not wait for them");
        assert!(lanes.take_due(NOW).is_empty());
        assert!(lanes.advance(ids[0], ran(1), 0, NOW).is_empty());
        assert_eq!(names(&lanes.advance(ids[3], ran(1), 0, NOW)), [5, 6, 7]);

        assert!(lanes.enter(blind(9)).is_none());
        assert!(lanes.take_due(NOW).is_empty());
        assert_eq!(names(&lanes.take_due(NOW)), [9], "the group has taken a whole tick");
        assert!(lanes.advance(ids[3], ran(3), 0, NOW).is_empty());
        assert!(lanes.enter(blind(10)).is_some() && lanes.enter(blind(11)).is_some(), "the load is over");
    }

    #[test]
    fn groups_grow_while_all_their_requests_run_and_shrink_otherwise() {
        let (mut lanes, id) = gathered(1..=1_000);
        let sizes = [1, 128].map(|weight| lanes.advance(id, ran(weight), 0, NOW).len());
        assert_eq!(sizes, [64, 128]);
        let mut group = lanes.advance(id, ran(256), 0, NOW);
        let left = group.split_off(2);
        assert_eq!(names(&lanes.advance(id, Ended { ran: 4, left }, 0, NOW)), [195, 196, 197, 198]);
    }

    #[test]
    fn request_for_a_leaderless_shard_shares_with_no_other_one() {
        let (mut lanes, id) = gathered([1, 2, 9, 3]);
        assert_eq!(names(&lanes.advance(id, ran(1), 1 << 1, NOW)), [1, 9]);
        assert_eq!(names(&lanes.advance(id, ran(4), 1 << 1, NOW)), [2, 3]);
    }

    #[test]
    fn late_request_does_not_shorten_the_time_of_a_new_one() {
        let (mut lanes, id) = gathered([1, 2]);
        let Request(name, needs) = request(&[3, HOT]);
        assert!(lanes.enter(Request(name, Needs { late_at: OVER, ..needs })).is_none());
        assert_eq!(names(&lanes.advance(id, ran(1), 0, LATE)), [1, 2]);
    }

    #[test]
    fn request_leaves_at_its_deadline_or_when_nothing_is_in_its_way() {
        let mut lanes = Lanes::default();
        let (id, _) = lanes.enter(request(&[1, 2])).expect("a new lane");
        for keys in [[9, 1], [17, 1], [3, 2]] {
            assert!(lanes.enter(request(&keys)).is_none());
        }
        assert!(lanes.take_due(LATE).is_empty(), "the group may only be slow");
        assert_eq!(names(&lanes.advance(id, ran(2), 1 << 1, NOW)), [9, 17]);
        assert_eq!(names(&lanes.take_due(NOW)), [3]);

        assert!(lanes.enter(request(&[1])).is_none());
        assert_eq!((names(&lanes.take_due(OVER)), lanes.waiting()), (vec![1], 0));
    }
}
