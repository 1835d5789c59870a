//! A model of five nodes around one group. It checks the promises of Raft after each step.

use std::collections::{BTreeMap, BTreeSet};

use super::super::*;

const NODES: usize = 5;
const TICK_MS: u64 = 100;
pub(super) const TIME_MS: u64 = 1_800_000_000_000;

pub(super) fn node(at: usize) -> NodeId {
    NodeId([at as u8; 32])
}

#[derive(Clone)]
pub(super) struct Disk {
    vote: Vote,
    base: Base,
    entries: BTreeMap<u64, Entry>,
    is_in_doubt: bool,
}

struct Host {
    raft: Raft,
    sleep: Option<Sleep>,
    written: Disk,
    syncing: Option<Disk>,
    synced: Disk,
    /// The part of `synced` whose damage would not pass for a torn write.
    marked: Disk,
    is_sync_marked: bool,
    sync_due_ms: u64,
    /// The nodes that its poll has yet to ask, and the answers so far.
    unpolled: Vec<NodeId>,
    polled: Vec<PolledLog>,
}

#[derive(Clone)]
struct Packet {
    from: usize,
    to: usize,
    envelope: Envelope,
    due_ms: u64,
}

pub(super) struct Group {
    hosts: Vec<Host>,
    founders: Voters,
    network: Vec<Packet>,
    pub(super) cut: BTreeSet<usize>,
    /// The nodes that receive no messages, but still send.
    pub(super) deaf: BTreeSet<usize>,
    /// Whether a replica assumes a promise at its start.
    pub(super) has_leases: bool,
    pub(super) desired: DesiredVoters,
    pub(super) committed: BTreeMap<u64, EntryId>,
    leaders: BTreeMap<u64, Member>,
    /// The rounds that wait, each with its node, its term, and the last index that was committed before it.
    reads: Vec<(usize, u64, u64, u64)>,
    pub(super) restarts: u64,
    /// Whether idle replicas sleep in `run`.
    pub(super) may_sleep: bool,
    /// A leader that proposes an entry as soon as its last one is applied, before it flushes. So does a replica under load.
    pub(super) busy: Option<usize>,
    pub(super) delivered: u64,
    has_restored: bool,
    now_ms: u64,
    /// The ticks that a sync of each node takes in `run`.
    pub(super) sync_ticks: [u64; NODES],
    /// The ticks that each message takes in `run`, and the further ticks of a message that is not urgent.
    pub(super) delay_ticks: u64,
    pub(super) data_ticks: u64,
    random: u64,
}

impl Group {
    pub(super) fn found(seed: u64, founders: &[usize]) -> Self {
        let target: Vec<NodeId> = founders.iter().copied().map(node).collect();
        let mut group = Self {
            hosts: Vec::new(),
            founders: Voters::founding(&target),
            network: Vec::new(),
            cut: BTreeSet::new(),
            deaf: BTreeSet::new(),
            has_leases: false,
            desired: DesiredVoters { target, epoch: 1, ..DesiredVoters::default() },
            committed: BTreeMap::new(),
            leaders: BTreeMap::new(),
            reads: Vec::new(),
            restarts: 0,
            may_sleep: false,
            busy: None,
            delivered: 0,
            has_restored: false,
            now_ms: TIME_MS,
            sync_ticks: [0; NODES],
            delay_ticks: 0,
            data_ticks: 0,
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
        };
        for at in 0..NODES {
            let host = group.open(
                Member { node: node(at), generation: u64::from(!founders.contains(&at)) },
                group.empty(),
            );
            group.hosts.push(host);
        }
        group
    }

    pub(super) fn raft(&mut self, at: usize) -> &mut Raft {
        let uptime = self.uptime(at);
        let host = &mut self.hosts[at];
        host.raft.set_uptime(uptime);
        if let Some(sleep) = host.sleep.take() {
            host.raft.wake(&sleep, self.now_ms);
        }
        &mut host.raft
    }

    /// Each clock has its own start, and its rate is 5 % too low or too high.
    fn uptime(&self, at: usize) -> Moment {
        let us_per_ms = if at.is_multiple_of(2) { 950 } else { 1050 };
        Moment((self.now_ms - TIME_MS) * us_per_ms + at as u64 * 7_000_000)
    }

    /// Lets time pass without any tick.
    pub(super) fn pass_ms(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    pub(super) fn renew_lease(&mut self, at: usize) {
        let mut effects = Vec::new();
        self.raft(at).renew_lease(&mut effects);
        self.finish(at, effects);
    }

    /// Lets a little time pass, or a leader renew its lease.
    pub(super) fn disturb_leases(&mut self) {
        let at = self.draw(NODES);
        match self.draw(1000) {
            ..300 => self.renew_lease(at),
            300..900 => self.pass_ms(3),
            900..903 => self.pass_ms(200),
            _ => {}
        }
    }

    /// Cuts the power of a node.
    pub(super) fn restart(&mut self, at: usize) {
        self.hosts[at] = self.open(self.hosts[at].raft.me(), self.disk(at));
    }

    pub(super) fn sleepers(&self) -> usize {
        self.hosts.iter().filter(|host| host.sleep.is_some()).count()
    }

    /// Passes a tick to a replica or to its sleep.
    fn tick(&mut self, at: usize) {
        let Some(sleep) = self.hosts[at].sleep.as_mut().filter(|sleep| !sleep.is_over()) else {
            return self.input(at, Input::Ticked { time_ms: self.now_ms });
        };
        sleep.tick();
        let is_due = (self.now_ms / TICK_MS + at as u64).is_multiple_of(NODE_HEARTBEAT_TICKS.into());
        let last = sleep.last();
        let receivers: Vec<usize> = sleep.peers().map(|node| usize::from(node.0[0])).collect();
        for to in receivers {
            if !is_due || self.cut.contains(&at) || self.cut.contains(&to) {
                continue;
            }
            match &mut self.hosts[to].sleep {
                Some(sleep) => sleep.hear(node(at), last),
                None => self.input(to, Input::HeardSleeping(node(at), last)),
            }
        }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.hosts.iter().position(|host| host.raft.leads_since().is_some())
    }

    pub(super) fn describe(&self) -> String {
        let describe = |Host { raft, .. }: &Host| {
            let voters: Vec<_> =
                raft.log().voters().members.iter().map(|one| (one.node.0[0], one.generation)).collect();
            format!(
                "life {}, term {}, {:?}, voters {voters:?}\n",
                raft.me().generation,
                raft.vote().term,
                raft.log().last()
            )
        };
        self.hosts.iter().map(describe).collect()
    }

    pub(super) fn propose(&mut self, at: usize) -> Option<EntryId> {
        let (raft, mut effects) = (self.raft(at), Vec::new());
        let totals = Totals { revision: raft.log().totals().revision + 1, ..Totals::default() };
        let id = raft.accepts_changes().then(|| raft.propose(totals, Default::default(), &mut effects));
        self.finish(at, effects);
        id
    }

    pub(super) fn input(&mut self, at: usize, input: Input) {
        let mut effects = Vec::new();
        self.raft(at).handle(input, &mut effects);
        self.finish(at, effects);
    }

    pub(super) fn desire(&mut self, desired: DesiredVoters) {
        (0..NODES).for_each(|at| self.input(at, Input::Configured(desired.clone())));
        self.desired = desired;
    }

    pub(super) fn lose_log(&mut self, at: usize) {
        let me = self.hosts[at].raft.me();
        self.hosts[at] = self.open(Member { generation: me.generation + 1, ..me }, self.empty());
    }

    /// Cuts the power of a node during a write that was not synced.
    pub(super) fn tear(&mut self, at: usize) {
        self.hosts[at] = self.open(self.hosts[at].raft.me(), Disk { is_in_doubt: true, ..self.disk(at) });
    }

    /// The disk of a node, for [`Self::start_copy`].
    pub(super) fn copy(&self, at: usize) -> Disk {
        self.disk(at)
    }

    /// Restarts a node from an earlier copy of its disk.
    pub(super) fn start_copy(&mut self, at: usize, copy: Disk) {
        self.hosts[at] = self.open(self.hosts[at].raft.me(), copy);
        self.hosts[at].raft.doubt_copy();
    }

    /// Cuts the power of a node, and damages the writes of its last sync.
    pub(super) fn lose_last_sync(&mut self, at: usize) {
        self.hosts[at].synced = self.hosts[at].marked.clone();
        self.tear(at);
    }

    /// Sometimes tears a log, or continues a poll. Only the disk that also loses whole logs has damage, and never as the only copy.
    pub(super) fn disturb_tails(&mut self) {
        let at = self.draw(NODES);
        let has_copies = self.hosts.iter().all(|host| host.raft.log().voters().members.len() > 1);
        match self.draw(1000) {
            ..100 => self.poll(at),
            100..103 => self.tear(at),
            103..112 if has_copies => self.lose_last_sync(2),
            _ => {}
        }
    }

    /// Asks one node, so the answers of one poll are of different times.
    fn poll(&mut self, at: usize) {
        if !self.hosts[at].raft.is_in_doubt() {
            return;
        }
        let Some(node) = self.hosts[at].unpolled.pop() else {
            let answers = std::mem::take(&mut self.hosts[at].polled);
            self.hosts[at].unpolled = self.raft(at).nodes_to_poll();
            return self.input(at, Input::Polled(answers));
        };
        let other = usize::from(node.0[0]);
        if !self.cut.contains(&at) && !self.cut.contains(&other) {
            let answer = self.raft(other).answer_poll();
            self.hosts[at].polled.push(answer);
        }
    }

    pub(super) fn disk(&self, at: usize) -> Disk {
        self.hosts[at].synced.clone()
    }

    /// Starts a node with an earlier copy of its disk. The entries that were committed since then may be lost.
    pub(super) fn restore(&mut self, at: usize, disk: Disk) {
        self.hosts[at] = self.open(self.hosts[at].raft.me(), disk);
        let last = self.raft(at).log().last().index;
        self.committed.retain(|index, _| *index <= last);
        self.has_restored = true;
    }

    pub(super) fn take_over_alone(&mut self, at: usize) {
        self.raft(at).commit_alone();
        self.finish(at, Vec::new());
        let highest = |of: fn(&Raft) -> u64| self.hosts.iter().map(|host| of(&host.raft)).max().unwrap();
        let beyond = EntryId {
            term: highest(|raft| raft.vote().term),
            index: highest(|raft| raft.log().last().index),
        };
        let mut effects = Vec::new();
        self.raft(at).take_over_alone(beyond, 0, &mut effects);
        self.finish(at, effects);
    }

    /// Runs some ticks without faults, apart from the nodes that are cut off.
    pub(super) fn run(&mut self, ticks: usize) {
        for at in (0..NODES).cycle().take(ticks * NODES) {
            if at == 0 {
                self.now_ms += TICK_MS;
            }
            self.tick(at);
            self.poll(at);
            for step in 0.. {
                assert!(step < 10_000, "the messages never end");
                let is_synced = |host: &Host| host.syncing.is_some() && host.sync_due_ms <= self.now_ms;
                if let Some(at) = self.hosts.iter().position(is_synced) {
                    self.sync(at);
                } else if let Some(nth) = self.network.iter().position(|packet| packet.due_ms <= self.now_ms)
                {
                    self.deliver(nth);
                } else if let Some(at) =
                    self.hosts.iter().position(|host| host.raft.are_commit_notices_paused())
                {
                    self.input(at, Input::NoticePauseEnded);
                } else {
                    break;
                }
            }
        }
    }

    /// Completes all syncs and messages, without any timer.
    pub(super) fn drain(&mut self) {
        loop {
            for at in 0..NODES {
                self.sync(at);
            }
            if self.network.is_empty() {
                return;
            }
            self.deliver(0);
        }
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.desire(self.desired.clone());
        self.run(120);
        // One of two voters may have lost its log.
        let heir = (0..NODES)
            .max_by_key(|at| (self.hosts[*at].raft.log().last(), self.hosts[*at].raft.is_voter()))
            .unwrap();
        if self.leader().is_none() && self.raft(heir).is_stranded() {
            self.take_over_alone(heir);
            self.run(120);
        }
    }

    /// One random event or fault.
    pub(super) fn disturb(&mut self) {
        let (at, oldest) = (self.draw(NODES), self.draw(self.network.len().clamp(1, 4)));
        match self.draw(1000) {
            ..500 if self.network.is_empty() => self.sync(at),
            ..480 => self.deliver(oldest),
            480..490 => drop(self.network.remove(oldest)),
            490..500 => self.network.push(self.network[oldest].clone()),
            500..700 => self.sync(at),
            700..830 => self.input(at, Input::Ticked { time_ms: TIME_MS }),
            830..920 => _ = self.propose(at),
            920..950 => self.read(at),
            950..960 => self.compact(at),
            960..975 => self.input(at, Input::Configured(self.desired.clone())),
            975..980 => {
                self.leader().into_iter().for_each(|leader| self.input(at, Input::Disconnected(node(leader))))
            }
            980..984 => _ = self.cut.insert(at),
            984..992 => _ = self.cut.pop_first(),
            992..996 => self.restart(at),
            // More lost logs could stop the group for good.
            996 if at == 2 && self.hosts.iter().all(|host| host.raft.log().voters().members.len() > 2) => {
                self.lose_log(at);
            }
            _ => {
                let count = if self.draw(4) == 0 { 1 + self.draw(2) } else { 3 + self.draw(3) };
                let target = (at..at + count).map(|at| node(at % NODES)).collect();
                self.desired = DesiredVoters {
                    target,
                    epoch: self.desired.epoch + 1,
                    is_moving: true,
                    lost: BTreeSet::new(),
                };
            }
        }
    }

    fn empty(&self) -> Disk {
        let base = Base { voters: self.founders.clone(), ..Base::default() };
        Disk { vote: Vote::default(), base, entries: BTreeMap::new(), is_in_doubt: false }
    }

    fn open(&mut self, me: Member, disk: Disk) -> Host {
        let mut log = Log::new(disk.base.clone());
        disk.entries.values().for_each(|entry| log.push(entry));
        let mut raft = Raft::new(me, (disk.vote, log, disk.base.id.index), self.draw(1 << 30) as u64);
        if disk.is_in_doubt {
            raft.doubt_tail();
        }
        raft.set_uptime(self.uptime(usize::from(me.node.0[0])));
        if self.has_leases {
            raft.assume_promise();
        }
        raft.handle(Input::Configured(self.desired.clone()), &mut Vec::new());
        raft.handle(Input::Examined(Health::GOOD), &mut Vec::new());
        Host {
            raft,
            sleep: None,
            written: disk.clone(),
            syncing: None,
            synced: disk.clone(),
            marked: disk,
            is_sync_marked: false,
            sync_due_ms: 0,
            unpolled: Vec::new(),
            polled: Vec::new(),
        }
    }

    fn draw(&mut self, count: usize) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random >> 16) as usize % count
    }

    fn deliver(&mut self, nth: usize) {
        let Packet { from, to, envelope, .. } = self.network.remove(nth);
        if !self.cut.contains(&from) && !self.cut.contains(&to) && !self.deaf.contains(&to) {
            self.delivered += 1;
            self.input(to, Input::Received(node(from), envelope));
        }
    }

    fn sync(&mut self, at: usize) {
        if let Some(disk) = self.hosts[at].syncing.take() {
            let host = &mut self.hosts[at];
            let before = std::mem::replace(&mut host.synced, disk);
            host.marked = if host.is_sync_marked { host.synced.clone() } else { before };
            self.input(at, Input::Synced);
        }
    }

    fn read(&mut self, at: usize) {
        let known = self.committed.last_key_value().map_or(0, |(index, _)| *index);
        let raft = self.raft(at);
        if raft.leads_since().is_some() {
            // The state is read now, so it must be complete now if the round is ever confirmed.
            let read =
                (at, raft.vote().term, raft.begin_round(), known.saturating_sub(raft.applied().0.index));
            self.reads.push(read);
            self.finish(at, Vec::new());
        }
    }

    pub(super) fn compact(&mut self, at: usize) {
        let Host { raft, written, .. } = &mut self.hosts[at];
        raft.compact(u64::MAX);
        written.base = base_of(raft);
        written.entries.retain(|index, _| *index > written.base.id.index);
    }

    fn finish(&mut self, at: usize, mut effects: Vec<Effect>) {
        let Host { raft, written, syncing, is_sync_marked, sync_due_ms, .. } = &mut self.hosts[at];
        if self.busy == Some(at) {
            raft.count_answers();
            apply(raft, &mut self.committed);
            if raft.accepts_changes() && raft.applied().0 == raft.log().last() {
                raft.propose(raft.log().totals(), Default::default(), &mut effects);
            }
        }
        raft.flush(&mut effects);
        for effect in effects {
            match effect {
                Effect::Send { to, mut envelope, entries: indices } => {
                    if let (Message::Append { entries, .. }, Some(indices)) = (&mut envelope.message, indices)
                    {
                        *entries = indices.map(|index| written.entries[&index].clone()).collect();
                    }
                    let ticks =
                        self.delay_ticks + if envelope.message.is_urgent() { 0 } else { self.data_ticks };
                    let due_ms = self.now_ms + ticks * TICK_MS;
                    self.network.push(Packet { from: at, to: usize::from(to.0[0]), envelope, due_ms });
                }
                Effect::ReportDivergence => {
                    assert!(self.has_restored, "histories differ without a restored disk")
                }
                Effect::SaveVote => written.vote = raft.vote(),
                Effect::Save(entry) => drop(written.entries.insert(entry.id.index, entry)),
                Effect::Remove(indices) => written.entries.retain(|index, _| !indices.contains(index)),
                Effect::Restart { .. } => {
                    (written.base, written.entries) = (base_of(raft), BTreeMap::new());
                    self.restarts += 1;
                }
            }
        }
        apply(raft, &mut self.committed);
        written.is_in_doubt = raft.is_in_doubt();
        if raft.begin_sync() {
            *is_sync_marked = raft.needs_marked_sync();
            *syncing = Some(written.clone());
            *sync_due_ms = self.now_ms + self.sync_ticks[at] * TICK_MS;
        }
        self.hosts[at].sleep = self.hosts[at].raft.sleep().filter(|_| self.may_sleep);
        self.check(at);
        self.check_leases();
    }

    fn check_leases(&mut self) {
        let latest_term = self.leaders.last_key_value().map_or(0, |(term, _)| *term);
        for at in (0..NODES).filter(|_| self.has_leases) {
            let uptime = self.uptime(at);
            let raft = &mut self.hosts[at].raft;
            raft.set_uptime(uptime);
            assert!(
                !raft.holds_lease() || raft.vote().term == latest_term,
                "the holder of a lease has a successor"
            );
        }
    }

    fn check(&mut self, at: usize) {
        let raft = &self.hosts[at].raft;
        let term = raft.vote().term;
        if raft.leader() != Some(node(at)) {
            return;
        }
        assert_eq!(*self.leaders.entry(term).or_insert(raft.me()), raft.me(), "a term has two leaders");
        let confirmed =
            self.reads.extract_if(.., |read| (read.0, read.1) == (at, term) && read.2 <= raft.confirmed());
        confirmed
            .for_each(|(.., missed)| assert_eq!(missed, 0, "a confirmed read has missed committed entries"));
    }
}

fn apply(raft: &mut Raft, committed: &mut BTreeMap<u64, EntryId>) {
    while raft.applied().0.index < raft.commit() {
        raft.note_applied();
        let id = raft.applied().0;
        assert_eq!(*committed.entry(id.index).or_insert(id), id, "two entries are committed at one index");
    }
}

fn base_of(raft: &Raft) -> Base {
    let (id, totals) = raft.applied();
    Base { id, totals, voters: raft.log().voters_at(id.index).clone() }
}
