//! The function that runs a command.

use futures::future::BoxFuture;
use slipring_formats::resp::Command;
use slipring_node::ServiceCommand;

use super::Session;
use crate::executor::keyless::{NowFunction, WaitFunction};
use crate::spec::Spec;

#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// Replies at once.
    Now(fn(&mut Session, &Command)),
    /// As `Now` and `Wait`, and scripts can call it too.
    Anywhere(NowFunction),
    WaitAnywhere(WaitFunction),
    /// Calls a service for each key, and replies at once or when other nodes have answered.
    Service(&'static ServiceCommand),
    /// Sends the command to the executor of its shard.
    Executor,
    /// Finds a script, and sends it to the executor.
    Script(fn(&mut Session, &'static Spec, &mut Command)),
    /// Waits for other nodes before it replies.
    Wait(for<'s> fn(&'s mut Session, &'s Command) -> BoxFuture<'s, ()>),
}
