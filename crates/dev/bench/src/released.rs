//! The benchmark commands of release 0.1.2, translated into rows of the table.
//!
//! Each command had parts, which `--only` selects. A part becomes one run of the driver.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum, value_parser};

use crate::driver;
use crate::system::Peer::{self, Etcd, Garage, Memcached, Minio, Redis, Valkey};
use crate::table::{self, Parameters, Row};

const QUICK_PARTS: [&str; 2] = ["copies-on-disk", "memory"];
const QUICK_KEYS_MAX: u32 = 100_000;
const QUICK_TIME: Duration = Duration::from_secs(2);
/// The memory limit of the part `beyond-memory`, for each of `--keys`.
const CONFINED_BYTES_PER_KEY: u64 = 256;

const PARTS: &[Part] = &[
    part("bench", "copies-on-disk", "quorum3").keys(0.1).peers(&[Redis]),
    part("bench", "copies-in-memory", "in-memory3").keys(0.1).peers(&[Redis]),
    part("bench", "disk", "quorum/set quorum/get restart/quorum").peers(&[Redis]),
    part("bench", "memory", "cache memory/in-memory").peers(&[Redis, Valkey, Memcached]),
    part("bench", "shards", "slots").keys(0.1).peers(&[Redis]),
    part("bench", "consensus", "raft/grpc http").keys(0.005).peers(&[Etcd]),
    part("bench", "overload", "overload").keys(0.1),
    part("bench", "space", "space").peers(&[Redis]),
    part("bench", "applications", "limiter publish").peers(&[Redis]),
    part("bench", "cache", "eviction").peers(&[Redis]),
    part("bench", "security", "tls disk-key").peers(&[Redis]),
    part("bench-backup", "durable", "backup/quorum"),
    part("bench-backup", "strong", "backup/strong"),
    part("bench-blobs", "objects", "blobs/large blobs/small").peers(&[Minio, Garage]),
    part("bench-blobs", "largest", "blobs/memory"),
    part("bench-blobs", "code", "blobs/erasure-code"),
    part("bench-cache", "all", "hit-rate"),
    part("bench-convergence", "purge", "convergence/purge"),
    part("bench-convergence", "repair", "convergence/repair"),
    part("bench-convergence", "writes", "convergence/writes").keys(0.01),
    part("bench-convergence", "lag", "convergence/lag"),
    part("bench-import", "all", "import"),
    part("bench-instructions", "all", "instructions/in-memory instructions/quorum instructions/in-memory3"),
    part("bench-log", "all", "log"),
    part("bench-moving", "all", "moving"),
    part("bench-names", "all", "names"),
    part("bench-scaling", "all", "scaling"),
    part("bench-strong", "etcd", "raft/grpc raft/resp").keys(0.01),
    part("bench-strong", "redis", "raft/wait").keys(0.1),
    part("bench-strong", "queues", "queues"),
    part("bench-strong", "idle", "idle").keys(0.01),
    part("bench-strong", "memory", "memory/strong3 memory/synced3"),
    part("bench-sustained", "goals", "cache quorum/set quorum/get quorum3"),
    part("bench-sustained", "large", "ten-million").keys(10.0),
    part("bench-sustained", "beyond-memory", "beyond-memory"),
    part("bench-sustained", "space", "space"),
    part("bench-types", "commands", "types").keys(0.1),
    part("bench-types", "memory", "hashes").keys(0.2),
    part("bench-types", "large", "large-key large-key-events"),
    part("bench-types", "bullmq", "bullmq"),
];

struct Part {
    command: &'static str,
    name: &'static str,
    /// Names of rows or groups, separated by spaces.
    rows: &'static str,
    /// The keys of the part, as a multiple of `--keys`.
    keys: f64,
    /// If this is empty, each row uses its first peer.
    peers: &'static [Peer],
}

const fn part(command: &'static str, name: &'static str, rows: &'static str) -> Part {
    Part { command, name, rows, keys: 1.0, peers: &[] }
}

impl Part {
    const fn keys(self, keys: f64) -> Self {
        Self { keys, ..self }
    }

    const fn peers(self, peers: &'static [Peer]) -> Self {
        Self { peers, ..self }
    }
}

/// The names of the `bench-*` commands.
pub(crate) fn aliases() -> Vec<&'static str> {
    let mut names: Vec<_> = PARTS.iter().map(|part| part.command).filter(|name| *name != "bench").collect();
    names.dedup();
    names
}

#[derive(Args, Default, PartialEq)]
#[group(id = "released")]
#[command(next_help_heading = "Options of the bench-* commands, and of bench without a row")]
pub(crate) struct Options {
    /// Measure only this part, or in bench-blobs this system. May be repeated.
    #[arg(long, alias = "preset", value_name = "PART")]
    only: Vec<String>,
    /// Measure only SET and GET, with short loads beside Redis.
    #[arg(long, conflicts_with_all = ["only", "write"])]
    quick: bool,
    /// Also measure this binary from `cargo xtask package`.
    #[arg(long, value_name = "FILE")]
    package: Option<String>,
    /// bench-convergence: also measure this older binary in the part `writes`, without and with anti-entropy.
    #[arg(long, value_name = "FILE")]
    before: Option<String>,
    /// bench-convergence: the wait after the last deletion in the part `purge`.
    #[arg(long, value_name = "SECONDS", value_parser = driver::parse_seconds)]
    wait_seconds: Option<Duration>,
    /// bench-convergence: the writes a second in the part `lag`.
    #[arg(long, value_parser = value_parser!(u32).range(100..=1_000_000))]
    rate: Option<u32>,
    /// bench-blobs: the size of the very large object. 0 leaves it out.
    #[arg(long, value_name = "MB")]
    largest: Option<u32>,
}

/// One run of the driver.
struct Run {
    rows: Vec<Row>,
    options: driver::Options,
}

/// Runs `bench` or one of its [`aliases`]. A failed part does not stop the others.
pub(crate) fn run(command: &str, options: &driver::Options, released: &Options) -> Result<()> {
    let mut failures = Vec::new();
    for Run { rows, options } in released.plan(command, options)? {
        if let Err(error) = driver::run(&rows, &options) {
            failures.push(format!("{error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

impl Options {
    fn plan(&self, command: &str, options: &driver::Options) -> Result<Vec<Run>> {
        let is_unused = *self == Self::default();
        if command == "bench" && !options.rows.is_empty() {
            ensure!(is_unused, "the options of the bench-* commands do not apply to named rows; see --help");
            return Ok(vec![Run { rows: table::select(&options.rows)?, options: options.clone() }]);
        }
        if command == "bench" && options.list && is_unused {
            return Ok(vec![Run { rows: table::rows(&Parameters::default()), options: options.clone() }]);
        }

        let mut parameters = Parameters::default();
        let mut key_counts = vec![options.keys];
        let sizes = options.rows.iter().map(|word| parse_size(word)).collect::<Result<Vec<_>>>()?;
        match command {
            _ if sizes.is_empty() => {}
            "bench-backup" | "bench-import" => key_counts = sizes.into_iter().map(Some).collect(),
            "bench-log" => parameters.log_clients = sizes,
            "bench-scaling" => parameters.cluster_sizes = sizes,
            _ => bail!("{command} takes only options; see --help"),
        }
        if let Some(rate) = self.rate {
            parameters.lag_writes_per_second = rate;
        }
        if let Some(keys) = options.keys {
            parameters.confined_bytes = u64::from(keys) * CONFINED_BYTES_PER_KEY;
        }

        let mut runs = Vec::new();
        let mut options = options.clone();
        for keys in key_counts {
            options.keys = keys;
            for part in self.parts(command)? {
                let rows = table::select_with(&Vec::from_iter(part.rows.split(' ')), &parameters)?;
                let options = self.options_of(part, options.clone());
                runs.push(Run { rows, options });
            }
        }
        Ok(runs)
    }

    fn parts(&self, command: &str) -> Result<Vec<&'static Part>> {
        let mut parts: Vec<&Part> = PARTS.iter().filter(|part| part.command == command).collect();
        let choices = match command {
            "bench-blobs" => vec!["slipring", "minio", "garage"],
            _ => parts.iter().map(|part| part.name).collect(),
        };
        for name in &self.only {
            ensure!(
                choices.contains(&name.as_str()),
                "{command} has no {name:?}; use {}",
                choices.join(", ")
            );
        }
        ensure!(!self.quick || command == "bench", "{command} has no --quick; use --seconds and --keys");
        parts.retain(|part| match (command, part.name) {
            ("bench-blobs", "objects") => true,
            ("bench-blobs", "largest") if self.largest == Some(0) => false,
            ("bench-blobs", _) => self.includes("slipring"),
            _ if self.quick => QUICK_PARTS.contains(&part.name),
            _ => self.includes(part.name),
        });
        Ok(parts)
    }

    fn includes(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }

    fn options_of(&self, part: &Part, mut options: driver::Options) -> driver::Options {
        if options.peers.is_empty() && !options.no_peers {
            options.peers = if self.quick { vec![Redis] } else { part.peers.to_vec() };
        }
        if self.quick {
            options.keys = Some(options.keys.map_or(QUICK_KEYS_MAX, |keys| keys.min(QUICK_KEYS_MAX)));
            options.seconds.get_or_insert(QUICK_TIME);
            options.rounds.get_or_insert(1);
        }
        options.keys = options.keys.map(|keys| (f64::from(keys) * part.keys).round().max(1.0) as u32);
        options.baselines.extend(self.package.clone());
        if part.command == "bench-convergence" && part.name != "writes" {
            options.rounds = None;
        }
        match (part.command, part.name) {
            ("bench-blobs", "objects") if !self.only.is_empty() => {
                options.peers = self.only.iter().flat_map(|name| Peer::from_str(name, false)).collect();
                options.no_peers = options.peers.is_empty();
                options.only_peers = !self.includes("slipring");
            }
            ("bench-blobs", "largest") => {
                options.keys = self.largest;
                options.rounds = None;
            }
            ("bench-convergence", "purge") => options.seconds = self.wait_seconds,
            ("bench-convergence", "writes") => {
                if let Some(before) = &self.before {
                    options.baselines.push(format!("{before},SLIPRING_EXCHANGE_INTERVAL_MS=3600000"));
                    options.baselines.push(before.clone());
                }
            }
            ("bench-instructions", _) => options.checks_any_size = true,
            // The row derives its keys from the memory limit.
            ("bench-sustained", "beyond-memory") => options.keys = None,
            ("bench-sustained", "space") => options.seconds = options.seconds.map(|time| time * 3),
            _ => {}
        }
        options
    }
}

fn parse_size(word: &str) -> Result<u32> {
    let size = word.parse().ok().filter(|size| *size > 0);
    size.with_context(|| format!("{word:?} is not a positive number; only `cargo xtask bench` takes rows"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: driver::Options,
        #[command(flatten)]
        released: Options,
    }

    fn plan(line: &str) -> Result<Vec<Run>> {
        let words = Vec::from_iter(line.split(' '));
        let Line { options, released } = Line::try_parse_from(&words)?;
        released.plan(words[0], &options)
    }

    /// Each row with its number of keys.
    fn rows(line: &str) -> String {
        let mut words = Vec::new();
        for Run { rows, options } in plan(line).unwrap() {
            words.extend(rows.iter().map(|row| format!("{}:{}", row.name, options.size_of(row).keys)));
        }
        words.join(" ")
    }

    #[test]
    fn each_part_has_rows_that_run_on_its_peers() {
        for command in aliases().into_iter().chain(["bench"]) {
            for Run { rows, options } in plan(&format!("{command} --binary b --write")).unwrap() {
                for peer in &options.peers {
                    assert!(rows.iter().any(|row| row.peers.contains(peer)), "{command}: {peer:?}");
                }
            }
        }
    }

    #[test]
    fn released_options_select_rows_and_sizes() {
        for (line, expected) in [
            ("bench --only overload --keys 5000 --seconds 0.5", "overload/quorum3:500"),
            ("bench-backup 10 20 --preset durable", "backup/quorum:10 backup/quorum:20"),
            ("bench-import 7", "import/quorum:7 import/strong:7"),
            ("bench-log 7", "log/http/clients-7:100000 log/grpc/clients-7:100000"),
            ("bench-scaling 2 5", "scaling/nodes-2:100000 scaling/nodes-5:100000"),
            ("bench-sustained --only beyond-memory --keys 116000", "beyond-memory/quorum:2560000"),
            ("bench-convergence --only writes --keys 1000000000", "convergence/writes:10000000"),
            ("bench-blobs --only garage", "blobs/large:100000 blobs/small:100000"),
        ] {
            assert_eq!(rows(line), expected);
        }
        assert!(rows("bench --quick").starts_with("quorum3/set-50x1:10000 "));
        assert!(rows("bench-types --members 10000").contains("hashes/cache:2000 "));
        assert!(rows("bench-instructions --requests 1000 --write").ends_with("in-memory3:1000"));
        assert!(rows("bench-blobs --largest 9").contains("blobs/memory:9 "));
        assert!(!rows("bench-blobs --largest 0").contains("blobs/memory"));
    }

    #[test]
    fn an_option_of_one_part_leaves_the_others_alone() {
        let runs = plan("bench-convergence --before old --wait-seconds 9 --seconds 2").unwrap();
        assert_eq!(Vec::from_iter(runs.iter().map(|run| run.options.baselines.len())), [0, 0, 2, 0]);
        assert_eq!(
            Vec::from_iter(runs.iter().map(|run| run.options.seconds.unwrap().as_secs())),
            [9, 2, 2, 2]
        );
    }

    #[test]
    fn wrong_lines_are_rejected() {
        for line in
            ["bench --only x", "bench strong --quick", "bench-log 0", "bench-names 3", "bench-log --quick"]
        {
            assert!(plan(line).is_err(), "{line}");
        }
    }
}
