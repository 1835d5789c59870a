//! The memory of commands with many arguments. Seven bytes of input can become a request that takes a hundred times as much.
//!
//! A command holds this memory in the node's budget before it runs, and until its connection has no pending reply.
//!
//! Invariant: `EXEC` holds the memory of all its commands, so none of them is rejected here while others run.

use bytes::Bytes;
use slipring_model::limits;
use slipring_node::{Held, Internals, REQUEST_BYTES};

use super::Session;
use crate::reply::error_text;
use crate::spec::flags::Combination;
use crate::spec::{Spec, requests};

/// The most requests of one command that run at the same time, outside of a transaction.
pub(super) const REQUESTS_AT_ONCE: usize = limits::TRANSACTION_REQUESTS_MAX;
/// The memory of an argument in a command, and in the copies of its request.
const ARGUMENT_BYTES: usize = 128;
/// A response up to this size counts nowhere else until the connection has taken it.
const SMALL_RESPONSE_BYTES: usize = 1024;
/// The limit on pending replies covers commands with so few arguments.
const FEW_ARGUMENTS: usize = 4;
/// The first bytes of a connection do not count, so that small commands run while the budget is full.
const FREE_BYTES: usize = 32 * 1024;
/// The bytes from which a pipeline waits for its replies.
const PIPELINE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The memory of the pending commands of one connection.
#[derive(Default)]
pub(super) struct RequestMemory {
    bytes: usize,
    held: Option<Held>,
    is_of_transaction: bool,
}

impl RequestMemory {
    /// Whether the next command must wait for the pending ones.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PIPELINE_BYTES_MAX && !self.is_of_transaction
    }
}

impl Session {
    /// Holds the memory of a command that is about to run. Returns the error reply if there is no room.
    #[inline(always)]
    pub(super) fn hold_request_memory(&mut self, spec: &Spec, words: &[Bytes]) -> Result<(), String> {
        let is_covered = words.len() <= FEW_ARGUMENTS && !spec.facts.is_exec || self.transaction.is_running();
        if is_covered { Ok(()) } else { self.hold(spec, words) }
    }

    fn hold(&mut self, spec: &Spec, words: &[Bytes]) -> Result<(), String> {
        let bytes = if spec.facts.is_exec { self.cost_of_transaction() } else { self.cost(spec, words) };
        if self.pipeline.is_empty() {
            self.pipeline.request_memory = RequestMemory::default();
        }
        let memory = &mut self.pipeline.request_memory;
        let total = memory.bytes + bytes;
        if total > FREE_BYTES {
            let held =
                memory.held.get_or_insert_with(|| Internals::of(&self.node).budget().execution().held());
            if !held.try_set(total - FREE_BYTES) {
                return Err(error_text(&held.refusal()));
            }
        }
        memory.bytes = total;
        memory.is_of_transaction = spec.facts.is_exec;
        Ok(())
    }

    fn cost_of_transaction(&self) -> usize {
        let commands = self.transaction.commands();
        let costs = commands.iter().map(|command| self.cost(command.spec, &command.words));
        if self.is_transaction_strong() || commands.len() <= limits::TRANSACTION_REQUESTS_MAX {
            return costs.sum();
        }
        // These commands run as a pipeline, so only some of them are pending at a time.
        let largest = costs.clone().max().unwrap_or(0);
        costs.sum::<usize>().min(largest * limits::PIPELINE_IN_FLIGHT_MAX)
    }

    fn cost(&self, spec: &Spec, words: &[Bytes]) -> usize {
        let has_many = spec.service.is_some() && spec.has_request_per_key();
        let mut running = if has_many { requests(spec, words).len() } else { 1 };
        // Only a transaction has all its requests at once.
        if running > REQUESTS_AT_ONCE && !self.rules.is_atomic && !spec.is_all_or_none(words) {
            running = REQUESTS_AT_ONCE;
        }
        // The further responses of a transaction count with their true size, as they arise.
        let responses =
            if spec.combination() == Combination::Array { running.min(REQUESTS_AT_ONCE) } else { 0 };
        // Each request of `MSETEX` has a copy of the options.
        let arguments = if spec.facts.is_msetex { 2 * words.len() } else { words.len() };
        arguments * ARGUMENT_BYTES + running * REQUEST_BYTES + responses * SMALL_RESPONSE_BYTES
    }
}
