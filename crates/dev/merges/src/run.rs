//! Performs each step on the replicas and in the oracle, and compares them after it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{Floor, Floors, Position, record_name};
use slipring_oracle::cases::{SOURCES, START_MS};
use slipring_oracle::{History, Keys, Kind, Record, Rejection, Seen, score};

use crate::case::{Case, Part, Step};
use crate::replica::{Replica, partition, tagged};
use crate::{custom, redis};

/// The error describes a disagreement with the oracle.
pub(crate) type Verdict<T = ()> = Result<T, String>;

/// A real replica, and the writes that it has seen according to the oracle.
struct Site {
    replica: Replica,
    seen: Seen,
}

/// One record on its way.
struct Message {
    to: usize,
    name: Bytes,
    cell: Option<Bytes>,
    writes: Seen,
}

struct Run<'c> {
    case: &'c Case,
    keys: Vec<&'static str>,
    history: History,
    /// A cache of the stored names.
    names: RefCell<BTreeMap<Record, Bytes>>,
    sites: Vec<Site>,
    delayed: Vec<Message>,
    /// The names of records with their losing values, from all replicas.
    journal: BTreeSet<(Bytes, String)>,
    floors: Floors,
    now_ms: u64,
}

pub(crate) fn run(case: &Case) -> Verdict {
    let site = |number| Site { replica: Replica::new(case, number), seen: Seen::new() };
    let mut run = Run {
        case,
        keys: vec!["k"],
        history: History::new(case.settings),
        sites: (0..case.replicas).map(site).collect(),
        names: RefCell::default(),
        delayed: Vec::new(),
        journal: BTreeSet::new(),
        floors: Floors::default(),
        now_ms: START_MS,
    };
    for (key, creation) in SOURCES {
        if case.requests().any(|request| request.split(' ').any(|word| word == *key)) {
            run.keys.push(key);
            run.step(&Step::Run(0, creation))?;
            run.exchange();
        }
    }
    case.steps.iter().try_for_each(|step| run.step(step))
}

fn describe((name, value): &(Bytes, String)) -> String {
    match record_name::split(name).1.and_then(|subkey| slipring_types::shown_member(subkey, &[])) {
        Some((member, _)) => format!("{}={value}", member.escape_ascii()),
        None => value.clone(),
    }
}

impl Run<'_> {
    fn site(&self, at: usize) -> &Site {
        self.sites.get(at).expect("the case has this replica")
    }

    fn step(&mut self, step: &Step) -> Verdict {
        self.advance(1);
        match *step {
            Step::Run(at, request) => {
                self.request(at, request)?;
                self.judge(at)?;
            }
            Step::Send { from, to, part } => {
                self.deliver(self.copies(from, to, part));
                self.judge(to)?;
            }
            Step::Delay { from, to, part } => self.delayed.extend(self.copies(from, to, part)),
            Step::Arrive => {
                if let Some(message) = self.delayed.pop() {
                    let to = message.to;
                    self.deliver(vec![message]);
                    self.judge(to)?;
                }
            }
            Step::Exchange => {
                self.exchange();
                self.judge_all()?;
            }
            Step::Wait { seconds } => self.advance(seconds * 1_000),
            Step::Sweep(at) => {
                // Within a cluster, a quorum holds every acknowledged write, and the sweep reads a quorum.
                if !self.case.is_global {
                    self.exchange();
                }
                self.sweep(at)?;
            }
            Step::Restart(at) => {
                self.sites.get_mut(at).expect("the case has this replica").replica.restart(self.case);
            }
            Step::Purge => self.purge()?,
            Step::Journal(expected) => {
                let kept: BTreeSet<String> = self.journal.iter().map(describe).collect();
                if !kept.iter().eq(expected) {
                    return Err(format!("the journals contain {kept:?}"));
                }
            }
        }
        Ok(())
    }

    fn advance(&mut self, by_ms: u64) {
        self.now_ms += by_ms;
        for site in &mut self.sites {
            site.replica.context.now_ms = self.now_ms;
        }
    }

    /// The keys as a request sees them, while headers may disagree with their members.
    fn keys_for(&mut self, at: usize, request: &str) -> Verdict<Keys> {
        let mut keys = self.judge(at)?;
        if self.case.settings.is_custom {
            return Ok(keys);
        }
        // The rules leave open what other commands do with members that the header denies.
        let is_denied = |key: &String| redis::read_header(&self.site(at).replica, key).is_none();
        let is_defined =
            ["DEL", "SADD", "HSET", "HINCRBY", "ZADD"].iter().any(|name| request.starts_with(name));
        if !is_defined && keys.keys().any(is_denied) {
            keys = self.repair(at)?;
            self.advance(1);
        }
        let replica = &self.site(at).replica;
        for key in &self.keys {
            if !keys.contains_key(*key)
                && let Some(header) = redis::read_header(replica, key)
                && !redis::counts_members(replica, request, key)
            {
                keys.insert((*key).to_owned(), header);
            }
        }
        Ok(keys)
    }

    fn request(&mut self, at: usize, request: &str) -> Verdict {
        let keys = self.keys_for(at, request)?;
        let site = self.sites.get_mut(at).expect("the case has this replica");
        let expected = self.history.run(&mut site.seen, keys, request, self.now_ms);
        if expected.contains(&Err(Rejection::NoRule)) {
            return Err(format!("the oracle has no rule for {request}"));
        }
        if self.case.settings.is_custom {
            custom::run(&site.replica, request);
        } else if expected != [Err(Rejection::Unpredictable)] {
            let outcomes = redis::run(&site.replica, request);
            if !outcomes.iter().map(Result::is_ok).eq(expected.iter().map(Result::is_ok)) {
                return Err(format!("{at} replies {outcomes:?}, but the oracle expects {expected:?}"));
            }
        }
        Ok(())
    }

    /// Even replicas get a header before its members, and odd replicas after them.
    fn copies(&self, from: usize, to: usize, part: Part) -> Vec<Message> {
        let Site { replica, seen } = self.site(from);
        let mut messages = Vec::new();
        for record in self.history.records().filter(|record| part.contains(record)) {
            let name = self
                .names
                .borrow_mut()
                .entry(record.clone())
                .or_insert_with(|| redis::stored_name(record))
                .clone();
            let cell = replica.bucket.cell(Position::of(&name), &name).expect("no damage");
            messages.push(Message { to, name, cell, writes: self.history.copy(seen, record) });
        }
        if to % 2 == 1 {
            messages.reverse();
        }
        messages
    }

    fn deliver(&mut self, messages: Vec<Message>) {
        for message in messages {
            let site = self.sites.get_mut(message.to).expect("the case has this replica");
            site.seen.extend(message.writes);
            if let Some(cell) = message.cell {
                site.replica.merge(&message.name, &cell);
            }
        }
        for (name, value) in self.sites.iter().flat_map(|site| site.replica.take_losers()) {
            self.journal.insert((name, redis::text(&value)));
        }
    }

    /// The second round returns the sums from which a deleting replica has subtracted what it held.
    fn exchange(&mut self) {
        self.broadcast();
        self.broadcast();
        self.history.settle();
    }

    fn broadcast(&mut self) {
        let mut messages = Vec::new();
        for from in 0..self.case.replicas {
            for to in (0..self.case.replicas).filter(|to| *to != from) {
                messages.extend(self.copies(from, to, Part::All));
            }
        }
        self.deliver(messages);
    }

    fn sweep(&mut self, at: usize) -> Verdict {
        self.site(at).replica.drop_expired();
        self.site(at).replica.sweep();
        self.repair(at).map(drop)
    }

    fn repair(&mut self, at: usize) -> Verdict<Keys> {
        for key in &self.keys {
            let Site { replica, seen } = self.sites.get_mut(at).expect("the case has this replica");
            let was_missing = redis::read_header(replica, key).is_none();
            replica.repair(&tagged(key));
            if was_missing && let Some(header) = redis::read_header(replica, key) {
                self.history.revive(seen, key, header.deadline);
            }
        }
        let keys = self.judge(at)?;
        self.check_headers(at, &keys)?;
        Ok(keys)
    }

    /// A round begins when all replicas have exchanged their records. Its fence rejects older messages.
    fn purge(&mut self) -> Verdict {
        self.exchange();
        self.delayed.clear();
        let stamps = self.sites.iter().map(|site| site.replica.bucket.quorum().stock(partition()).0);
        let floor = Floor { stamp: stamps.max().unwrap_or_default(), expired_ms: self.now_ms };
        self.floors = self.floors.advanced(self.floors.epoch + 1, floor);
        for site in &mut self.sites {
            site.replica.purge(self.floors);
        }
        (0..self.case.replicas).try_for_each(|at| self.sweep(at))
    }

    /// Returns the keys of a replica, if the oracle allows them.
    fn judge(&self, at: usize) -> Verdict<Keys> {
        let Site { replica, seen } = self.site(at);
        let read = if self.case.settings.is_custom { custom::read } else { redis::read };
        let mut keys = Keys::new();
        for key in &self.keys {
            let entry = read(replica, key);
            let allowed = self.history.allowed(seen, key, self.now_ms);
            if !allowed.contains(entry.as_ref()) {
                let shown = entry.map_or("no key".to_owned(), |entry| entry.to_string());
                return Err(format!("{at} shows for {key}: {shown}\n  the oracle allows: {allowed}"));
            }
            keys.extend(entry.map(|entry| ((*key).to_owned(), entry)));
        }
        Ok(keys)
    }

    /// Judges replicas that have seen the same writes.
    fn judge_all(&self) -> Verdict {
        let first = self.judge(0)?;
        for at in 1..self.case.replicas {
            let keys = self.judge(at)?;
            if keys != first {
                return Err(format!("the replicas 0 and {at} differ: {first:?} and {keys:?}"));
            }
        }
        self.check_journal(&first)
    }

    fn check_headers(&self, at: usize, keys: &Keys) -> Verdict {
        for key in self.keys.iter().filter(|_| !self.case.settings.is_custom) {
            let shown = redis::read_header(&self.site(at).replica, key).map(|header| header.kind);
            let expected = keys.get(*key).map(|entry| entry.kind);
            let is_waiting = expected.is_none() && self.history.awaits_members(&self.site(at).seen, key);
            if shown != expected && !is_waiting {
                return Err(format!(
                    "after the repair on {at}, TYPE {key} is {shown:?} and not {expected:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_journal(&self, keys: &Keys) -> Verdict {
        for record in self.history.records() {
            let is_score = record.member.as_ref().is_some_and(|member| member.kind == Kind::SortedSet);
            let shown = keys.get(&record.key).map(|entry| entry.kind);
            for loser in self.history.losers(&self.site(0).seen, record, shown, self.now_ms) {
                let stored_name = redis::stored_name(record);
                let mut kept = self.journal.iter().filter(|(name, _)| *name == stored_name);
                if !kept.any(|(_, text)| {
                    *text == loser || is_score && text.parse().is_ok_and(|number| score(number) == loser)
                }) {
                    return Err(format!("the losing value {loser:?} is in no journal"));
                }
            }
        }
        Ok(())
    }
}
