//! Requests that share one transaction across shards, as the jobs of a leader share one entry.
//!
//! A transaction holds its locks for several round trips, so transactions on a hot key would run slowly, one by one. Instead, a node
//! queues the requests in a [lane](crate::lanes), and runs all that have gathered in sequence under the same locks. The requests of a
//! pipeline also share a transaction, if they name the same shards.
//!
//! Invariant: after a rejection, each request runs alone. So none is rejected for another.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::{Error, Moment, Position, Together};
use slipring_replica::fetched::Wanted;
use slipring_replica::locks::Target;
use slipring_requests::{Item, Pipeline, Requests};

use crate::lanes::{Ended, Needs};

/// A pipeline brings no further request into a group after this many commands.
const COMMANDS_MAX: usize = 128;
/// A request with more keys runs alone.
const NAMES_MAX: usize = 256;

/// A pipeline that begins with requests across shards.
pub(crate) struct Member {
    pipeline: Box<Pipeline>,
    /// How many requests of the pipeline the group may run, and how many the last run has reached.
    count: usize,
    ran: usize,
    needs: Needs,
}

pub(crate) struct Group(Vec<Member>);

impl AsRef<Needs> for Member {
    fn as_ref(&self) -> &Needs {
        &self.needs
    }
}

impl Member {
    /// Also returns whether the pipeline should wait in a lane: it writes, and may share a transaction.
    pub(crate) fn new(mut pipeline: Box<Pipeline>, shards: u8, now: Moment) -> (Self, bool) {
        let deadline = pipeline.deadline();
        let mut needs = Needs { late_at: now.after(deadline.since(now) / 2), deadline, ..Needs::default() };
        let (mut count, mut commands, mut has_write) = (0, 0, false);
        needs.is_blind = true;
        let together = pipeline.together().clone();
        for request in pipeline.requests_mut() {
            let Some(positions) = shared_positions(request, &together) else { break };
            let own_shards = positions.iter().fold(0, |all, position| all | 1 << position.shard(shards));
            if commands >= COMMANDS_MAX || count > 0 && own_shards != needs.shards {
                break;
            }
            needs.shards = own_shards;
            needs.keys.extend(positions.into_iter().map(Target::of));
            count += 1;
            commands += request.commands();
            has_write |= !request.is_read();
            needs.is_blind &= request.ignores_values() && !request.is_read();
        }
        needs.weight = commands.max(needs.keys.len());
        (Self { pipeline, count: count.max(1), ran: 0, needs }, has_write)
    }

    fn requests(&mut self) -> impl Iterator<Item = &mut Item> {
        self.pipeline.requests_mut().take(self.count)
    }
}

impl Group {
    pub(crate) fn of(member: Member) -> Self {
        Self(vec![member])
    }

    pub(crate) fn of_all(members: Vec<Member>) -> Option<Self> {
        (!members.is_empty()).then_some(Self(members))
    }

    /// Whether the group contains more than one request.
    pub(crate) fn is_shared(&self) -> bool {
        self.0.iter().map(|member| member.count).sum::<usize>() > 1
    }

    pub(crate) fn has_one_client(&self) -> bool {
        self.0.len() == 1
    }

    pub(crate) fn pipelines(&self) -> impl Iterator<Item = &Pipeline> {
        self.0.iter().map(|member| &*member.pipeline)
    }

    pub(crate) fn requests(&mut self) -> impl Iterator<Item = &mut Item> {
        self.0.iter_mut().flat_map(Member::requests)
    }

    /// The keys of its requests, if all are blind writes, which use no others.
    pub(crate) fn blind_keys(&self) -> Option<BTreeSet<Target>> {
        let needs = || self.0.iter().map(|member| &member.needs);
        needs().all(|needs| needs.is_blind).then(|| needs().flat_map(|needs| &needs.keys).copied().collect())
    }

    /// The names that its requests will probably read, each once.
    pub(crate) fn declared_names(&mut self) -> Vec<Bytes> {
        let together =
            self.pipelines().next().map(|pipeline| pipeline.together().clone()).unwrap_or_default();
        let mut names: Vec<Bytes> =
            self.requests().flat_map(|request| request.declared_names(&together)).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The cheapest form in which to fetch a record for this group. The requests share the records, so each may read any of them.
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

    /// Splits the group into one group for each member, containing only that member's first request.
    pub(crate) fn disband(self) -> impl Iterator<Item = Self> {
        self.0.into_iter().map(|member| Self::of(Member { count: 1, ..member }))
    }

    /// Answers the requests that have run, and resumes their pipelines. Also returns the number of their commands.
    pub(crate) fn answer(self, requests: &Requests, result: &Result<(), Error>) -> (usize, Ended<Member>) {
        let is_shared = self.is_shared();
        let mut commands = 0;
        let mut ended = Ended { ran: 0, left: Vec::new() };
        for mut member in self.0 {
            let ran = if is_shared { member.ran } else { 1 };
            if ran == 0 {
                ended.left.push(member);
                continue;
            }
            ended.ran += member.needs.weight;
            for request in member.requests().take(ran) {
                commands += request.commands();
                if result.is_err() {
                    request.set_outcome(result.clone());
                }
            }

            member.pipeline.note_ran(ran);
            member.pipeline.answer(requests, if is_shared { result.clone() } else { Ok(()) });
        }
        (commands, ended)
    }
}

/// The positions of the keys that a request names, unless it must run alone.
fn shared_positions(request: &Item, together: &Together) -> Option<Vec<Position>> {
    let names = request.may_share_transaction().then(|| request.declared_names(together))?;
    (1..=NAMES_MAX).contains(&names.len()).then(|| names.iter().map(|name| Position::of(name)).collect())
}
