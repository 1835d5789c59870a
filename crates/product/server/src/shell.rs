//! `slipring cli`: sends Redis commands to the cluster, from arguments, from a pipe or from a prompt.

mod docs;
mod format;
mod nodes;
mod prompt;

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use slipring_resp::{Command, words};

use crate::client::Client;
use crate::connection::Reply;
use crate::credentials;
use crate::output::note;
use format::Format;
use nodes::{Nodes, is_queued, name_of};

/// The end of the help.
pub(crate) const EXAMPLES: &str = "\
Examples:
  slipring cli                        open a prompt with history and completion
  slipring cli SET greeting hello
  slipring cli --json MGET greeting other
  slipring cli SUBSCRIBE news         print messages until Ctrl-C
  slipring cli < commands.txt         run one command per line

The exit code is 1 if a node replied with an error, or if no node replied.";

/// The options of the shell.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The address of a node for Redis clients, as host:port. May be repeated. By default, the node at --node tells the
    /// addresses of all nodes.
    #[arg(long, value_name = "ADDR")]
    redis: Vec<String>,
    /// Send each command to a random node. A transaction stays on one node.
    #[arg(long)]
    random: bool,
    /// The number of the bucket, as for SELECT.
    #[arg(short = 'n', value_name = "BUCKET", default_value_t = 0)]
    bucket: u32,
    /// Print strings as they are, without quotes and types. The default if the output is not a terminal.
    #[arg(long)]
    raw: bool,
    /// Print quotes and types even if the output is not a terminal.
    #[arg(long, conflicts_with = "raw")]
    no_raw: bool,
    /// The command and its arguments. Without them, the shell reads one command per line from its input.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<OsString>,
}

/// The nodes, and the format of their replies.
struct Shell {
    nodes: Nodes,
    format: Format,
}

/// Runs one command, or those of the input. Returns `false` if a node replied with an error.
pub(crate) fn run(options: Options, client: &Client, limit: Duration, is_json: bool) -> anyhow::Result<bool> {
    let addresses = nodes::addresses(options.redis, client)?;
    let mut nodes = Nodes::new(addresses, options.random, limit)?;
    if let Some(command) = credentials::auth_command() {
        nodes.prepare(command);
    }
    if options.bucket > 0 {
        nodes.prepare(["SELECT".to_owned(), options.bucket.to_string()]);
    }
    if is_json {
        // Only version 3 of the protocol distinguishes maps from lists.
        nodes.prepare(["HELLO".to_owned(), "3".to_owned()]);
    }
    let is_on_terminal = io::stdout().is_terminal();
    let format = match is_json {
        true => Format::Json,
        false if options.raw || !options.no_raw && !is_on_terminal => Format::Raw,
        false => Format::Human,
    };
    let mut shell = Shell { nodes, format };
    if !options.command.is_empty() {
        return shell.run(&options.command.into_iter().map(|word| Bytes::from(word.into_vec())).collect());
    }
    if is_on_terminal && io::stdin().is_terminal() {
        return prompt::run(&mut shell).map(|()| true);
    }
    shell.run_lines(io::stdin().lock())
}

impl Shell {
    /// Runs a command and prints its reply. Returns `false` if the reply is an error.
    fn run(&mut self, command: &Command) -> anyhow::Result<bool> {
        let name = name_of(command);
        if name == "CLIENT" && command.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"REPLY")) {
            bail!("CLIENT REPLY is not available here, because the shell waits for every reply");
        }
        loop {
            let mut reply = self.nodes.send(command)?;
            // A subscription has no other reply than such a message.
            while matches!(reply, Reply::Push(_)) && !name.ends_with("SUBSCRIBE") {
                self.format.print(&reply)?;
                reply = self.nodes.receive()?;
            }
            let mut is_read = self.format.print(&reply)?;
            let is_error = matches!(reply, Reply::Error(_));
            if is_error || is_queued(&reply) || !has_messages(&name) {
                return Ok(!is_error);
            }
            while is_read && let Ok(message) = self.nodes.receive() {
                is_read = self.format.print(&message)?;
            }
            let address = self.nodes.address().to_owned();
            let is_lost = self.nodes.close();
            if !is_read || !is_lost {
                return Ok(true);
            }
            note!("slipring: {address} is gone, so messages may be missing; asking another node");
        }
    }

    /// Runs one command per line. Returns `false` if a reply was an error.
    fn run_lines(&mut self, input: impl BufRead) -> anyhow::Result<bool> {
        let mut is_successful = true;
        for (number, line) in (1..).zip(input.split(b'\n')) {
            let command = read(line.context("cannot read the input")?);
            let command = command.with_context(|| format!("line {number}"))?;
            if is_end(&command) {
                break;
            }
            if !command.is_empty() {
                is_successful &= self.run(&command).with_context(|| format!("line {number}"))?;
            }
        }
        Ok(is_successful)
    }
}

/// Splits a line into the words of a command.
fn read(line: impl Into<Bytes>) -> anyhow::Result<Command> {
    words(&line.into()).context("a quote is not closed, or text follows it without a space")
}

fn is_end(command: &Command) -> bool {
    command.len() == 1 && ["EXIT", "QUIT"].contains(&name_of(command).as_str())
}

/// Whether a command has any number of messages after its reply.
fn has_messages(name: &str) -> bool {
    matches!(name, "MONITOR" | "PSUBSCRIBE" | "SSUBSCRIBE" | "SUBSCRIBE")
}
