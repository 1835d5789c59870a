//! Requests that share one transaction across shards, as the jobs of a leader share one entry.
//!
//! A transaction keeps its keys for several round trips, so those on a hot key would crawl through it one by one. Instead, a node lets
//! them wait in a *lane*, and runs all that have gathered one after the other on the same locks. The requests of a pipeline also share.
//!
//! Invariant: requests share only if they name the same shards, and after a rejection each runs alone. So none fails for another.

use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, Moment, Position};
use slipring_replica::fetched::Wanted;
use slipring_replica::locks::Target;
use slipring_requests::{Item, Pipeline, Requests};

/// A group takes no further request after so many commands.
const COMMANDS_MAX: usize = 128;
/// A request with more keys runs alone.
const NAMES_MAX: usize = 256;
/// A request leaves its lane after this time. The transaction ahead of it may be a long script, or may wait for another key.
const PATIENCE: Duration = Duration::from_millis(250);

/// Writes that conflict with each other: their shards with one bit each, and their first lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane(u64, Target);

/// A pipeline that begins with requests across shards.
pub(crate) struct Member {
    pipeline: Box<Pipeline>,
    /// The number of its requests that the group may run, and their commands.
    count: usize,
    commands: usize,
    /// The number of those that the last run has reached.
    ran: usize,
    since: Moment,
}

pub(crate) struct Group(Vec<Member>);

impl Member {
    /// Also returns its lane, if it should wait for others.
    pub(crate) fn new(mut pipeline: Box<Pipeline>, shards: u8, now: Moment) -> (Self, Option<Lane>) {
        let mut lane = None;
        let (mut count, mut commands, mut is_read) = (0, 0, true);
        for request in pipeline.requests_mut() {
            let Some(own) = lane_of(request, shards) else { break };
            if commands >= COMMANDS_MAX || own.0 != lane.get_or_insert(own).0 {
                break;
            }
            count += 1;
            commands += request.commands();
            is_read &= request.is_read();
        }
        (Self { pipeline, count: count.max(1), commands, ran: 0, since: now }, lane.filter(|_| !is_read))
    }

    pub(crate) fn is_impatient(&self, now: Moment) -> bool {
        now.since(self.since) > PATIENCE
    }

    fn requests(&mut self) -> impl Iterator<Item = &mut Item> {
        self.pipeline.requests_mut().take(self.count)
    }
}

impl Group {
    pub(crate) fn of(member: Member) -> Self {
        Self(vec![member])
    }

    /// Takes the first members of a lane.
    pub(crate) fn take(waiting: &mut Vec<Member>) -> Option<Self> {
        let mut commands = 0;
        let has_room = |member: &&Member| {
            commands += member.commands;
            commands - member.commands < COMMANDS_MAX
        };
        let count = waiting.iter().take_while(has_room).count();
        (count > 0).then(|| Self(waiting.drain(..count).collect()))
    }

    /// Whether it has more than one request.
    pub(crate) fn is_shared(&self) -> bool {
        self.0.iter().map(|member| member.count).sum::<usize>() > 1
    }

    pub(crate) fn pipelines(&self) -> impl Iterator<Item = &Pipeline> {
        self.0.iter().map(|member| &*member.pipeline)
    }

    pub(crate) fn requests(&mut self) -> impl Iterator<Item = &mut Item> {
        self.0.iter_mut().flat_map(Member::requests)
    }

    /// The names that its requests will probably read, each once.
    pub(crate) fn declared_names(&mut self) -> Vec<Bytes> {
        let mut names: Vec<Bytes> = self.requests().flat_map(|request| request.declared_names()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The smallest question for a record that serves all its requests. They share the records, so each may meet any of them.
    pub(crate) fn question(&mut self) -> fn(Bytes) -> Wanted {
        if self.requests().all(|request| request.ignores_values() && request.is_read()) {
            Wanted::Length
        } else if self.requests().all(|request| request.ignores_values() && !request.is_read()) {
            Wanted::Header
        } else {
            Wanted::Record
        }
    }

    /// Runs the requests in order, while `run` returns that there is room for more.
    pub(crate) fn run(&mut self, mut run: impl FnMut(&mut Item) -> Result<bool, Error>) -> Result<(), Error> {
        let mut has_room = true;
        for member in &mut self.0 {
            let mut ran = 0;
            for request in member.requests() {
                if !has_room {
                    break;
                }
                has_room = run(request)?;
                ran += 1;
                if request.leaves_commands() {
                    break;
                }
            }
            member.ran = ran;
        }
        Ok(())
    }

    /// See [`Item::set_between_runs`].
    pub(crate) fn set_between_runs(&mut self, is_between_runs: bool) {
        for request in self.requests() {
            request.set_between_runs(is_between_runs);
        }
    }

    pub(crate) fn postpone(&mut self, deadline: Moment) {
        self.0.iter_mut().for_each(|member| member.pipeline.postpone(deadline));
    }

    /// A group for the first request of each member.
    pub(crate) fn disband(self) -> impl Iterator<Item = Self> {
        self.0.into_iter().map(|member| Self::of(Member { count: 1, ..member }))
    }

    /// Answers the requests that have run, and resumes their pipelines. Returns the number of their commands, and the other members.
    pub(crate) fn answer(self, requests: &Requests, result: &Result<(), Error>) -> (usize, Vec<Member>) {
        let is_shared = self.is_shared();
        let (mut commands, mut left) = (0, Vec::new());
        for mut member in self.0 {
            let ran = if is_shared { member.ran } else { 1 };
            if ran == 0 {
                left.push(member);
                continue;
            }
            for request in member.requests().take(ran) {
                commands += request.commands();
                if result.is_err() {
                    request.set_outcome(result.clone());
                }
            }

            member.pipeline.note_ran(ran);
            member.pipeline.answer(requests, if is_shared { result.clone() } else { Ok(()) });
        }
        (commands, left)
    }
}

fn lane_of(request: &Item, shards: u8) -> Option<Lane> {
    let names = request
        .may_share_transaction()
        .then(|| request.declared_names())
        .filter(|names| names.len() <= NAMES_MAX)?;
    let positions = names.iter().map(|name| Position::of(name));
    Some(Lane(
        positions.clone().fold(0, |all, position| all | 1 << position.shard(shards)),
        Target::of(positions.min()?),
    ))
}
