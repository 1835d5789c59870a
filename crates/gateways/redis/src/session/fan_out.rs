//! The memory of commands with many arguments. Seven bytes of input can become a request that takes a hundred times as much.
//!
//! A command holds this memory in the node's budget before it runs, and until its connection has no pending reply.
//!
//! Invariant: `EXEC` holds the memory of all its commands, so none of them is rejected here while others run.

use slipring_model::limits;
use slipring_node::{Held, REQUEST_BYTES};
use slipring_resp::Command;

use super::Session;
use crate::reply::error_text;
use crate::spec::flags::Combination;
use crate::spec::{Spec, requests};

/// The memory of an argument in a command, and in the copies of its request.
const ARGUMENT_BYTES: usize = 128;
/// A response up to this size counts nowhere else.
const SMALL_RESPONSE_BYTES: usize = 1024;
/// The limit on pending replies covers commands with so few arguments.
const FEW_ARGUMENTS: usize = 4;
/// The first bytes of a connection do not count, so that small commands run while the budget is full.
const FREE_BYTES: usize = 32 * 1024;
/// With so many bytes, a pipeline waits for its replies.
const PIPELINE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The memory of the pending commands of one connection.
#[derive(Default)]
pub(super) struct FanOut {
    bytes: usize,
    held: Option<Held>,
    is_of_transaction: bool,
}

impl FanOut {
    /// Whether the next command must wait for the pending ones.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PIPELINE_BYTES_MAX && !self.is_of_transaction
    }
}

impl Session {
    /// Holds the memory of a command. Returns the error if there is no room.
    #[inline]
    pub(super) fn hold_fan_out(&mut self, spec: &Spec, command: &Command) -> Option<String> {
        let is_exec = self.transaction.is_open() && spec.name == "exec";
        let bytes = if is_exec {
            self.cost_of_transaction()
        } else if command.len() <= FEW_ARGUMENTS
            || self.transaction.is_running()
            || self.transaction.queues(spec)
        {
            return None;
        } else {
            cost(spec, command)
        };
        self.release_fan_out();
        let fan_out = &mut self.waiting.fan_out;
        let total = fan_out.bytes + bytes;
        if total > FREE_BYTES {
            let held = fan_out.held.get_or_insert_with(|| self.node.memory_budget().execution().held());
            if !held.try_set(total - FREE_BYTES) {
                return Some(error_text(&held.refusal()));
            }
        }
        fan_out.bytes = total;
        fan_out.is_of_transaction = is_exec;
        None
    }

    /// Frees that memory if no command is pending.
    #[inline]
    pub(super) fn release_fan_out(&mut self) {
        if self.waiting.len() == 0 && !self.transaction.is_running() {
            self.waiting.fan_out = FanOut::default();
        }
    }

    fn cost_of_transaction(&self) -> usize {
        let commands = self.transaction.commands();
        let costs = commands.iter().map(|command| cost(self.server.catalogue.find(command), command));
        if self.is_transaction_strong() || commands.len() <= limits::TRANSACTION_REQUESTS_MAX {
            return costs.sum();
        }
        // These commands run as a pipeline, so only some of them are pending at a time.
        let largest = costs.clone().max().unwrap_or(0);
        costs.sum::<usize>().min(largest * limits::PIPELINE_IN_FLIGHT_MAX)
    }
}

fn cost(spec: &Spec, command: &Command) -> usize {
    let has_many = spec.service.is_some()
        && spec.keys.are_many()
        && !spec.is_one_request()
        && spec.accepts(command.len());
    let count = if has_many { requests(spec, command).len() } else { 1 };
    let response = if spec.combination() == Combination::Array { SMALL_RESPONSE_BYTES } else { 0 };
    command.len() * ARGUMENT_BYTES + count * (REQUEST_BYTES + response)
}
