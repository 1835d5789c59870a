//! The command line: parses the arguments of `slipring`, and runs the command.

mod arguments;
mod help;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use slipring_client::credentials;
use slipring_client::grammar::{MILLISECONDS, seconds_in};
use slipring_client::output::{self, note, say};
use slipring_client::tls;

use slipring_core::host::Launch;
use slipring_model::copies;
use slipring_ring::NodeState;

use crate::client::{
    self, Admission, BlobCommand, Change, Changes, Client, ConflictsCommand, Health, Key, Limit, LogCommand,
    NewToken, Override, Reach, UserCommand, Users, Waiting,
};
use crate::demo;
use crate::disk_key::KeyCommand;
use crate::recover;
use crate::settings::{Program, Sources};
use crate::{clone, http, shell, sidecar, start, top, transfer};

/// A build for tests is slower than a release, and says so in a second line. `cargo xtask bench` refuses it by that line.
const LONG_VERSION: &str = if cfg!(debug_assertions) || slipring_model::CAN_PLANT_BUGS {
    concat!(env!("CARGO_PKG_VERSION"), "\nbuilt for tests")
} else {
    env!("CARGO_PKG_VERSION")
};

/// A replicated data store for Redis, HTTP, gRPC and S3 clients.
#[derive(Parser)]
#[command(name = "slipring", version, long_version = LONG_VERSION, max_term_width = 110, after_help = help::GENERAL)]
struct Cli {
    /// The HTTP address of the node that client commands use. Without it, the owner of a node on this machine needs no other
    /// option, with any address, TLS and users. Commands for data accept several addresses with commas between them. They use the
    /// nearest ready node, and never repeat a write that may have taken effect. A write to a local bucket needs nodes of one cluster.
    #[arg(
        long,
        global = true,
        env = "SLIPRING_NODE",
        default_value = http::DEFAULT_URL,
        value_name = "URL"
    )]
    node: String,
    /// The time limit for each response of the node. 1 to 3,600 seconds. --wait has its own limit, --timeout.
    #[arg(
        long,
        global = true,
        env = "SLIPRING_ANSWER_WITHIN",
        default_value_t = 30,
        value_name = "TIME",
        value_parser = seconds_in::<1, 3_600>
    )]
    answer_within: u64,
    /// Print JSON instead of tables.
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    tls: tls::Options,
    #[command(flatten)]
    login: credentials::Options,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a node.
    ///
    /// It founds a cluster, joins one with --join, or returns to the cluster of its data directory.
    #[command(after_help = help::USUAL_SETTINGS, after_long_help = help::EXAMPLES)]
    Start {
        #[command(flatten)]
        sources: Sources,
        #[command(flatten)]
        supervision: start::Supervision,
    },
    /// Start a node that joins a cluster.
    ///
    /// This is the same as `start --join ADDR`.
    #[command(after_help = help::USUAL_SETTINGS, after_long_help = help::EXAMPLES)]
    Join {
        /// The peer address of a member, as host or host:port, or a source of addresses such as dns://name:port.
        #[arg(value_name = "ADDR")]
        address: String,
        #[command(flatten)]
        sources: Sources,
        #[command(flatten)]
        supervision: start::Supervision,
    },
    /// Give a program one local address that follows the cluster.
    ///
    /// The sidecar learns the members from the HTTP addresses in --node, with commas between them. It passes Redis, HTTP and gRPC
    /// connections to the nearest ready node, with TLS if the addresses begin with https://. Its own login only reads the members.
    Sidecar(sidecar::Options),
    /// Show how three nodes survive the crash of one.
    Demo(demo::Options),
    /// Send Redis commands: one, or those of a prompt or a pipe.
    #[command(after_help = shell::EXAMPLES)]
    Cli(shell::Options),
    /// Show the cluster: its nodes, their connections and their data.
    Status,
    /// Show the load of each node, and refresh it every second.
    ///
    /// The key q ends the command.
    Top(top::Options),
    /// Show the slow Redis commands of all nodes, the slowest first.
    SlowLog(client::SlowLog),
    /// Show the keys that the clients of all nodes use most, in one second.
    HotKeys,
    /// Find the largest keys.
    ///
    /// The search reads one copy of every key, as background work.
    LargeKeys(client::LargeKeys),
    /// Show the Redis connections of all nodes, the busiest in one second first.
    Clients(client::Clients),
    /// Print a value, or all its siblings.
    Get {
        #[command(flatten)]
        key: Key,
    },
    /// Write a value.
    Put {
        #[command(flatten)]
        key: Key,
        /// The value, or - to read it from the input.
        value: String,
        /// The time to live, in milliseconds or with units.
        #[arg(long, alias = "ttl", value_name = "TIME", value_parser = MILLISECONDS)]
        ttl_ms: Option<u64>,
        #[command(flatten)]
        change: Change,
    },
    /// Delete a value.
    Del {
        #[command(flatten)]
        key: Key,
        #[command(flatten)]
        change: Change,
    },
    /// Show the place of a key, and its copy on each replica.
    ///
    /// It shows versions, tombstones and hints, but no value. It repairs nothing.
    Explain(client::Explaining),
    /// List, show and restore the values that lost against a concurrent write.
    #[command(subcommand)]
    Conflicts(ConflictsCommand),
    /// Print each change of a key in a strong bucket.
    ///
    /// Each line has the revision, put or delete, the key and the value, with tabs between them. If the node fails, the command
    /// continues on another member, without a gap or a duplicate. It ends if no member answers within --answer-within.
    Watch(client::Watching),
    /// Print the past changes of a key from the audit log of its bucket, and check their proofs.
    ///
    /// `slipring log enable --bucket NAME --values` begins that log. The exit code is 1 if it has no change of the key.
    History(client::History),
    /// Count requests for a key if they are within a rate.
    ///
    /// The exit code is 1 if they are not.
    Limit(Limit),
    /// Run a command while holding a lock.
    ///
    /// Waits for the lock, renews its lease while the command runs, and then releases it. The command gets the fencing token in
    /// SLIPRING_LOCK_TOKEN. If the lease is lost, the command is stopped and the exit code is 1. Otherwise it is that of the command.
    Lock(client::Locking),
    /// Send and receive the messages of queues.
    #[command(subcommand)]
    Queue(client::QueueCommand),
    /// Append to audit logs, and prove and verify their entries.
    #[command(subcommand)]
    Log(LogCommand),
    /// Take and read names that are unique over all clusters of a federation.
    #[command(subcommand)]
    Names(client::NamesCommand),
    /// Link this cluster with others, so that they share unique names and global buckets.
    #[command(subcommand)]
    Federation(client::FederationCommand),
    /// Store and read files of any size, with an erasure code.
    #[command(subcommand)]
    Blob(BlobCommand),
    /// Show the reputation and the credits that the nodes have earned by keeping blobs, and transfer credits.
    Credits {
        /// Compute them and all balances again from the audit logs, and check those against their signed checkpoints.
        #[arg(long)]
        verify: bool,
        #[command(subcommand)]
        command: Option<client::CreditsCommand>,
    },
    /// Create, list, change and delete buckets.
    #[command(subcommand)]
    Bucket(BucketCommand),
    /// Take, check and restore backups, in a folder or in S3.
    #[command(subcommand)]
    Backup(client::BackupCommand),
    /// Fill buckets from a file of Redis, from JSON lines, or from a running Redis.
    ///
    /// The command checks the whole source before it writes. It follows a running server until Ctrl-C, and then compares both sides.
    Import(transfer::Import),
    /// Write the keys of buckets as JSON lines, as an RDB file, or into a running Redis.
    ///
    /// Clients go on, and the export has one moment of the strong buckets. With --follow, the running server gets each later change
    /// too, until the clients switch to it.
    Export(transfer::Export),
    /// Manage users, their permissions and their tokens.
    #[command(subcommand)]
    User(UserCommand),
    /// Show the latest changes of the cluster, and their authors.
    Audit,
    /// Create, list and revoke the tokens with which new nodes join.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show or replace the authority of the nodes' certificates.
    #[command(subcommand)]
    Ca(AuthorityCommand),
    /// Show the layout, and plan, commit or revert changes of it.
    #[command(subcommand)]
    Layout(LayoutCommand),
    /// Move all data away from a node.
    ///
    /// It remains a member, and gets its share again after `restore`.
    Drain {
        /// The node's name, the beginning of its id, or one of its addresses.
        name: String,
        #[command(flatten)]
        force: Override,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Give a drained node its share again.
    Restore {
        /// The node's name, the beginning of its id, or one of its addresses.
        name: String,
        #[command(flatten)]
        force: Override,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Move all data away from a node, and remove it from the cluster.
    Remove {
        /// The node's name, the beginning of its id, or one of its addresses. To give up a live node with --lost and --force: its
        /// whole id.
        name: String,
        /// The node is dead: give up its data, and rebuild its copies from other replicas.
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        force: Override,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Remove the last of the numbered nodes, such as pods, and wait until they have left.
    ///
    /// The command changes nothing if too few nodes would stay for the copies of a bucket. It is safe to repeat.
    Shrink(client::Shrink),
    /// Replace a dead node by another one.
    ///
    /// The new node gets its zone, its weight and its partitions, and rebuilds the copies from other replicas. If it was started with --spare, no other data moves. The
    /// data of the dead node is given up.
    Replace {
        /// The dead node: its name, the beginning of its id, or one of its addresses. For a live node with --force: its whole id.
        #[arg(value_name = "DEAD")]
        dead: String,
        /// The new node: its name, the beginning of its id, or one of its addresses.
        #[arg(long, value_name = "NODE")]
        by: String,
        #[command(flatten)]
        force: Override,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Check whether any one node may be stopped now.
    ///
    /// That is so if no partition lacks a copy that it could have, and if all buckets stay available or the node is alone.
    /// The exit code is 1 if not.
    OkToStop(client::Stop),
    /// Show or change the settings that belong to the cluster, while its nodes run.
    ///
    /// Without arguments, it shows them. A node that starts without such a setting inherits it, and one that starts with another
    /// value uses the cluster's. Example: slipring settings replace_after_ms=10m sentinel_master=jobs
    Settings {
        /// A new value. Repeat the name for each element of a list; NAME= empties it.
        #[arg(value_name = "NAME=VALUE")]
        changes: Vec<String>,
    },
    /// End the alert about another cluster that is unrelated to this one.
    Dismiss {
        /// The id of the other cluster, as the alert in `slipring status` shows it.
        cluster: String,
    },
    /// Show or finish an upgrade that `start --hold-upgrade` holds.
    #[command(subcommand)]
    Upgrade(client::UpgradeCommand),
    /// Check whether a node is ready for clients.
    ///
    /// The exit code is 1 if not.
    Health(Health),
    /// Recover the cluster on a stopped node.
    ///
    /// This helps after a permanent loss of most voters of the layout group, or of the passwords of all administrators.
    ///
    /// Without --lost, the command shows the state in the data directory, and changes nothing. With --lost, the node
    /// becomes the only voter, and the named nodes are given up. Layout changes that only those nodes know are lost.
    Recover(recover::Options),
    /// Turn a copied data directory into a node of a cluster of its own.
    ///
    /// Run it on the copy of each node, with the same NAME, and then start the copies with --join and each other's addresses. The
    /// clone has the data and the users of the original. It never contacts the original's nodes or regions, and has no schedule of
    /// backups.
    Clone(clone::Options),
    /// Replace the disk key of a stopped node.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Show all settings and their sources, and check them.
    #[command(after_help = help::USUAL_SETTINGS, after_long_help = help::EXAMPLES)]
    Config {
        #[command(flatten)]
        sources: Sources,
    },
    /// Print a completion script for a shell.
    Completions { shell: Shell },
    /// Write the manual pages to a folder, one for each command.
    Man { folder: PathBuf },
}

#[derive(Subcommand)]
enum BucketCommand {
    /// Create a bucket.
    Create {
        name: String,
        /// The preset for its policy: strong (linearizable), durable (quorums), cache, or everywhere (a copy on each node). By default
        /// strong, or durable if a field or the service needs quorums.
        #[arg(long)]
        preset: Option<String>,
        /// A field of the policy that differs from the preset, as FIELD=VALUE. May be repeated. Fields: replicas,
        /// read_acks, write_acks, on_conflict (latest, siblings or merge), engine, durability, ttl_ms, on_full (refuse or evict),
        /// max_bytes, consistency (quorum or strong), shards (auto by default, or a number), shard_bytes, service, scope (local, or global for all clusters of a federation),
        /// quorum (strict, or sloppy to accept writes while their replicas are away), reads (quorum, or lease so that the
        /// leaders of a strong bucket answer without a round trip), eviction (the Redis policy by which a strong bucket evicts at
        /// max_bytes, such as allkeys-lru), limit_scope (bucket, or shared among strong buckets with the same limit),
        /// together (patterns such as bull:*:, whose keys stay in one shard).
        #[arg(long = "set", value_name = "FIELD=VALUE")]
        policy: Vec<String>,
        /// The number by which Redis clients select it. By default, one above all earlier numbers.
        #[arg(long, value_parser = slipring_client::grammar::number::<u32>())]
        number: Option<u32>,
    },
    /// Change the kind, shards, engine or durability of a bucket while clients use it. Without options, show the progress.
    Convert(crate::client::Convert),
    /// Rename a bucket. Its data and its number stay, and the rules of users do not change.
    Rename { name: String, new_name: String },
    /// Reserve Redis databases. Each gets a bucket like default at its first use, and every existing bucket keeps its number.
    Reserve {
        /// The number of databases, up to 128. A new cluster has 16.
        #[arg(value_parser = slipring_client::grammar::number::<u32>())]
        count: u32,
    },
    /// List the buckets.
    List,
    /// Change the number of copies of a bucket, so that data begins to move, the memory of a cache, or the reads, the size limit or the splitting of a strong bucket.
    Set {
        /// The name of the bucket, or its database number.
        name: String,
        /// The copies of each key, 1 to 7, or all for a copy on each node. A smaller cluster holds one copy per node.
        #[arg(long, value_name = "COPIES", value_parser = copies::parse, required_unless_present = "policy")]
        replicas: Option<u8>,
        /// A new value for max_bytes, eviction, limit_scope, replicas or reads (quorum or lease), as FIELD=VALUE. max_bytes=null lifts the limit.
        /// shards=auto lets the bucket spread over more nodes, and its present number of shards ends that. With shard_bytes, it splits
        /// above that size or under load, whatever that costs.
        #[arg(long = "set", value_name = "FIELD=VALUE")]
        policy: Vec<String>,
        #[command(flatten)]
        force: Override,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Delete a bucket and all its data. A global bucket is deleted in all clusters that share its history.
    Delete {
        name: String,
        /// Do not ask for confirmation. Without a terminal, the command needs this.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Subcommand)]
enum TokenCommand {
    /// Create a token, and print it. It is not shown again. Start the new node with --join ADDR and --token.
    Create(NewToken),
    /// List the tokens, without their secrets.
    List,
    /// Revoke a token. Nodes that have joined with it stay.
    Revoke {
        /// The id of the token, as `slipring token list` shows it.
        id: String,
    },
}

#[derive(Subcommand)]
enum AuthorityCommand {
    /// Show the authority, and whether it is being replaced.
    Show {
        /// Print only the certificate with which clients check nodes that have `--tls auto`.
        #[arg(long)]
        pem: bool,
    },
    /// Replace the authority, all certificates and the key of the datagrams. Revokes all tokens. No request fails.
    Rotate,
}

#[derive(Subcommand)]
enum LayoutCommand {
    /// Show the current layout.
    Show,
    /// Preview changes: the data that would move, and the failures that the new layout would survive. Changes nothing.
    Plan {
        #[command(flatten)]
        changes: Changes,
    },
    /// Commit changes. Data begins to move, except with --split.
    Commit {
        #[command(flatten)]
        changes: Changes,
        /// Commit only if the layout still has this epoch, which `plan` shows.
        #[arg(long)]
        epoch: Option<u64>,
        #[command(flatten)]
        force: Override,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Revert the changes that caused the current moves. Does not revert splits, or restore lost nodes.
    Revert,
    /// Show the progress of the current moves until they end.
    Watch,
}

/// Runs the command. Exit codes: 0 for success, 1 for a failure or if nothing was found, 2 for invalid arguments.
pub(crate) fn main(program: Program) -> ExitCode {
    let matches = arguments::parse(&command());
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match run(cli, &matches, program) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let causes: Vec<String> = error.chain().map(ToString::to_string).collect();
            note!("slipring: {}", causes.join(": "));
            ExitCode::FAILURE
        }
    }
}

fn run(cli: Cli, matches: &ArgMatches, program: Program) -> anyhow::Result<bool> {
    let limit = Duration::from_secs(cli.answer_within);
    let own = matches.subcommand().map_or(matches, |(_, own)| own);
    cli.prepare(own)?;
    let names_node =
        matches.value_source("node") != Some(ValueSource::DefaultValue) && !cli.command.is_local();
    let node = names_node.then_some(cli.node.as_str());
    let client = Client::new(node, cli.json, limit).reaching(&cli.command.reach())?;
    match cli.command {
        Command::Start { sources, supervision } => start::run(sources.launch(program)?, &supervision)?,
        Command::Join { address, sources, supervision } => {
            start::run(sources.joining(address).launch(program)?, &supervision)?;
        }
        Command::Sidecar(options) => sidecar::run(&options, node)?,
        Command::Demo(options) => return demo::run(&options),
        Command::Cli(options) if options.target.asks_for_help() => print_help("cli")?,
        Command::Cli(options) => return shell::run(options, (&client, &cli.tls), limit, cli.json),
        Command::Status => client.status()?,
        Command::Top(options) => top::run(&options, node, cli.json)?,
        Command::SlowLog(options) => options.run(&client)?,
        Command::HotKeys => client.hot_keys()?,
        Command::LargeKeys(options) => options.run(&client)?,
        Command::Clients(options) => options.run(&client)?,
        Command::Get { key } => return client.get(&key),
        Command::Put { key, value, ttl_ms, change } => {
            return client.put(&key, &arguments::value_to_put(value)?, ttl_ms, &change);
        }
        Command::Del { key, change } => return client.delete(&key, &change),
        Command::Explain(explaining) => explaining.run(&client)?,
        Command::Conflicts(command) => command.run(&client)?,
        Command::Watch(watching) => watching.run(&client, limit)?,
        Command::History(history) => return history.run(&client),
        Command::Limit(limit) => return client.limit(&limit),
        Command::Lock(locking) => std::process::exit(locking.run(&client)?),
        Command::Queue(command) => return command.run(&client),
        Command::Log(command) => return command.run(&client),
        Command::Names(command) => return command.run(&client),
        Command::Federation(command) => command.run(&client)?,
        Command::Blob(command) => return command.run(&client),
        Command::Credits { verify, command: None } => client.credits(verify)?,
        Command::Credits { verify: false, command: Some(command) } => command.run(&client)?,
        Command::Credits { .. } => {
            anyhow::bail!("--verify takes no subcommand; run `slipring credits --verify`")
        }
        Command::Bucket(command) => command.run(&client)?,
        Command::Backup(command) => return command.run(&client, limit),
        Command::Import(import) => {
            return import.run(&transfer::Connected::new(&client, limit), limit, cli.json);
        }
        Command::Export(export) => {
            return export.run(&transfer::Connected::new(&client, limit), limit, cli.json);
        }
        Command::User(command) => Users(&client).run(&command)?,
        Command::Audit => Users(&client).audit()?,
        Command::Token(TokenCommand::Create(options)) => Admission(&client).create_token(&options)?,
        Command::Token(TokenCommand::List) => Admission(&client).tokens()?,
        Command::Token(TokenCommand::Revoke { id }) => Admission(&client).revoke_token(&id)?,
        Command::Ca(AuthorityCommand::Show { pem }) => Admission(&client).authority(pem)?,
        Command::Ca(AuthorityCommand::Rotate) => Admission(&client).replace_authority()?,
        Command::Layout(LayoutCommand::Show) => client.layout()?,
        Command::Layout(LayoutCommand::Plan { changes }) => client.plan(&changes)?,
        Command::Layout(LayoutCommand::Commit { changes, epoch, force, waiting }) => {
            client.commit(&changes, epoch, &force, &waiting)?;
        }
        Command::Layout(LayoutCommand::Revert) => client.revert()?,
        Command::Layout(LayoutCommand::Watch) => client.watch(None)?,
        Command::Drain { name, force, waiting } => {
            client.set_state(&name, NodeState::Drained, &force, &waiting)?;
        }
        Command::Restore { name, force, waiting } => {
            let restored = client.set_state(&name, NodeState::Active, &force, &waiting);
            restored.map_err(|error| help::point_to_backups(&name, error))?;
        }
        Command::Remove { name, lost, force, waiting } => {
            let state = if lost { NodeState::Lost } else { NodeState::Leaving };
            client.set_state(&name, state, &force, &waiting)?;
        }
        Command::Shrink(shrink) => shrink.run(&client)?,
        Command::Replace { dead, by, force, waiting } => client.replace(&dead, &by, &force, &waiting)?,
        Command::OkToStop(stop) => return stop.run(&client),
        Command::Settings { changes } => client.settings(&changes)?,
        Command::Dismiss { cluster } => client.dismiss(&cluster)?,
        Command::Upgrade(command) => command.run(&client)?,
        Command::Health(health) => return health.check(&client),
        Command::Recover(options) => options.run(program, cli.json)?,
        Command::Clone(options) => options.run(program, cli.json)?,
        Command::Key(command) => command.run(program)?,
        Command::Config { sources } => show_config(&sources.launch(program)?, cli.json)?,
        Command::Completions { shell } => write_completions(shell)?,
        Command::Man { folder } => write_manual(&folder)?,
    }
    Ok(true)
}

impl Command {
    fn is_local(&self) -> bool {
        matches!(self, Self::OkToStop(stop) if stop.local)
    }

    fn reach(&self) -> Reach {
        match self {
            Self::Put { key, .. } | Self::Del { key, .. } => key.write_reach(),
            Self::Limit(_)
            | Self::Conflicts(ConflictsCommand::Restore { .. })
            | Self::Log(LogCommand::Append { .. } | LogCommand::Enable { .. } | LogCommand::Disable { .. })
            | Self::Blob(
                BlobCommand::Put { .. } | BlobCommand::Delete(_) | BlobCommand::CreateBucket { .. },
            ) => Reach::OneCluster,
            Self::Get { .. }
            | Self::Cli(_)
            | Self::Explain(_)
            | Self::Conflicts(_)
            | Self::Log(_)
            | Self::History(_)
            | Self::Names(_)
            | Self::Blob(_) => Reach::NearestRegion,
            Self::Queue(command) => command.reach(),
            Self::Watch(watching) => watching.reach(),
            Self::Lock(_) | Self::Credits { .. } | Self::Import(_) | Self::Export(_) => Reach::OneCluster,
            _ => Reach::OneNode,
        }
    }
}

impl Cli {
    /// Applies the options that all commands have. `matches` are those of the command.
    fn prepare(&self, matches: &ArgMatches) -> anyhow::Result<()> {
        if matches!(self.command, Command::Start { .. } | Command::Join { .. } | Command::Config { .. }) {
            arguments::note_unknown_variables(&Self::command());
            arguments::refuse_client_flags(matches);
            return Ok(());
        }
        if self.command.is_local() {
            return Ok(());
        }
        self.login.apply()?;
        if self.node.split(',').any(http::is_secure) { self.tls.apply() } else { Ok(()) }
    }
}

impl BucketCommand {
    fn run(self, client: &Client) -> anyhow::Result<()> {
        match self {
            Self::Create { name, preset, policy, number } => {
                client.create_bucket(&name, preset.as_deref(), &policy, number)
            }
            Self::Convert(conversion) => conversion.run(client),
            Self::Rename { name, new_name } => client.rename_bucket(&name, &new_name),
            Self::Set { name, replicas, policy, force, waiting } => {
                client.change_bucket(&name, (replicas, &policy), &force, &waiting)
            }
            Self::Reserve { count } => client.reserve_databases(count),
            Self::List => client.buckets(),
            Self::Delete { name, yes } => client.delete_bucket(&name, yes),
        }
    }
}

fn command() -> clap::Command {
    help::grouped(arguments::prepared(Cli::command()))
}

fn print_help(name: &str) -> anyhow::Result<()> {
    let mut command = command();
    command.build();
    output::bytes(
        command.find_subcommand_mut(name).context("no such command")?.render_help().to_string().as_bytes(),
    )
}

fn write_completions(shell: Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "slipring", &mut script);
    output::bytes(&script)
}

fn write_manual(folder: &Path) -> anyhow::Result<()> {
    let place = || format!("cannot write manual pages to {}", folder.display());
    std::fs::create_dir_all(folder).with_context(place)?;
    clap_mangen::generate_to(command(), folder).with_context(place)
}

fn show_config(launch: &Launch, is_json: bool) -> anyhow::Result<()> {
    let origins = launch.settings().origins();
    let mut table = client::table(&["setting", "value", "from", "meaning"]).optional(&["meaning"]);
    for origin in origins {
        table.add_row([origin.name, &origin.value.to_string(), origin.source, origin.help]);
    }
    match is_json {
        true => say!("{}", serde_json::to_string(origins)?),
        false => say!("{table}"),
    }
    start::check(launch).map_err(|error| launch.settings().blame(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_only_flags_that_exist() {
        let command = command();
        command.clone().debug_assert();
        let start = command.find_subcommand("start").expect("a command");
        let words = [help::USUAL_SETTINGS, help::EXAMPLES].into_iter().flat_map(str::split_whitespace);
        for flag in words.filter_map(|word| word.strip_prefix("--")) {
            assert!(start.get_arguments().any(|own| own.get_long() == Some(flag)), "{flag}");
        }
    }
}
