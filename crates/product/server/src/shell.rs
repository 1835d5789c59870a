//! `slipring cli`: sends Redis commands to the cluster, from arguments, from a pipe or from a prompt.

mod docs;
mod format;
mod nodes;
mod prompt;
mod target;

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use slipring_client::connection::Reply;
use slipring_client::output::note;
use slipring_client::{credentials, tls};
use slipring_formats::resp::{Command, words};
use slipring_input::text;

use crate::client::Client;
use format::Format;
pub(crate) use nodes::addresses;
use nodes::{Nodes, is_queued, name_of};

pub(crate) use format::quoted;

/// The end of the help.
pub(crate) const EXAMPLES: &str = "\
Examples:
  slipring cli                        open a prompt with history and completion
  slipring cli SET greeting hello
  slipring cli -p 6380 GET greeting   ask the node with this Redis port
  slipring cli --json MGET greeting other
  slipring cli SUBSCRIBE news         print messages until Ctrl-C
  slipring cli < commands.txt         run one command per line

The exit code is 1 if a node replied with an error, or if no node replied.";

/// The options of the shell.
#[derive(clap::Args)]
#[group(id = "shell")]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// Print help
    #[arg(long, action = clap::ArgAction::HelpLong)]
    help: Option<bool>,
    #[command(flatten)]
    pub(crate) target: target::Options,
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
pub(crate) fn run(
    options: Options,
    (client, tls): (&Client, &tls::Options),
    limit: Duration,
    is_json: bool,
) -> anyhow::Result<bool> {
    let target = options.target.read()?;
    if target.uses_tls && tls::of_clients().is_none() {
        tls.apply()?;
    }
    // With a Redis address, `--node` does not choose the cluster.
    let is_chosen_by_node = target.addresses.is_empty();
    let has_several_given = target.addresses.len() > 1;
    let mut nodes = Nodes::new(addresses(target.addresses, client)?, options.random, limit)?;
    if is_chosen_by_node && client.may_span_clusters() {
        nodes.allow_only_global_writes();
    } else if has_several_given {
        nodes.compare_clusters();
    }
    let login = target.login.map(|(name, password)| ["AUTH".to_owned(), name, password]);
    if let Some(command) = login.or_else(credentials::auth_command) {
        nodes.prepare(command);
    }
    if let Some(bucket) = Some(options.bucket).filter(|bucket| *bucket > 0).or(target.bucket) {
        nodes.prepare(["SELECT".to_owned(), bucket.to_string()]);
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
        if let Some(is_successful) = self.run_as_crustyring(command)? {
            return Ok(is_successful);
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

    /// Runs `Set KEY VALUE` and `Delete KEY`, which tell the previous value in the shell of crustyring. `None` for others.
    fn run_as_crustyring(&mut self, command: &Command) -> anyhow::Result<Option<bool>> {
        let word = |word: &'static str| Bytes::from(word);
        let translated: Command = match command.as_slice() {
            [name, key] if name.eq_ignore_ascii_case(b"delete") => {
                [word("GETDEL"), key.clone()].into_iter().collect()
            }
            [name, key, value] if name == "Set" && !self.nodes.is_in_transaction() => {
                let reply = self
                    .nodes
                    .send(&[word("SET"), key.clone(), value.clone(), word("GET")].into_iter().collect())?;
                // Programs read `OK` from the output, in any spelling of the command.
                match reply {
                    Reply::Text(previous) => note!("previous value: {}", String::from_utf8_lossy(&previous)),
                    // The user may only write.
                    Reply::Error(error) if error.starts_with(b"NOPERM") => return Ok(None),
                    Reply::Error(_) => return self.format.print(&reply).map(|_| Some(false)),
                    _ => {}
                }
                return self.format.print(&Reply::Status(b"OK".to_vec())).map(|_| Some(true));
            }
            _ => return Ok(None),
        };
        self.run(&translated).map(Some)
    }

    /// Runs one command per line. Returns `false` if a reply was an error.
    fn run_lines(&mut self, input: impl BufRead) -> anyhow::Result<bool> {
        let mut is_successful = true;
        for (number, line) in (1..).zip(text::lines(input).context("cannot read the input")?) {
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

/// Splits a line into the words of a command. A comment has none.
fn read(line: impl Into<Bytes>) -> anyhow::Result<Command> {
    let line: Bytes = line.into();
    if line.trim_ascii_start().starts_with(b"#") {
        return Ok(Command::default());
    }
    words(&line).context("a quote is not closed, or text follows it without a space")
}

fn is_end(command: &Command) -> bool {
    command.len() == 1 && ["EXIT", "QUIT"].contains(&name_of(command).as_str())
}

/// Whether a command has any number of messages after its reply.
fn has_messages(name: &str) -> bool {
    matches!(name, "MONITOR" | "PSUBSCRIBE" | "SSUBSCRIBE" | "SUBSCRIBE")
}
