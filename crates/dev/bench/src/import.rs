//! Imports and exports of an RDB file on one node, beside the time in which Redis loads that file.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Args;
use xtask::tools;

use crate::binary::binary;
use crate::client::Client;
use crate::cost::Cost;
use crate::document::Section;
use crate::nodes;
use crate::processes::Processes;

const SECTION: Section = Section {
    document: "docs/reference/benchmarks.md",
    begin: "<!-- written by cargo xtask bench-import --write -->\n",
};
const COLUMNS: &str = "| keys | bucket | Redis loads, s | import, s | ratio (goal 3) | import, MB (goal 200) | export, s | export, MB |\n\
    |--:|---|--:|--:|--:|--:|--:|--:|\n";
/// The interval between two looks at a process.
const INTERVAL: Duration = Duration::from_millis(5);
const LOADING_TIME_MAX: Duration = Duration::from_secs(600);
/// Writes the keys from `ARGV[1]` to `ARGV[2]`. Of ten keys, one is a hash with five fields, and one expires.
const FILL: &str = "for n = tonumber(ARGV[1]), tonumber(ARGV[2]) do \
    local key, text = 'key:' .. n, redis.sha1hex(n) \
    if n % 10 == 0 then redis.call('HSET', key, 'a', text, 'b', n, 'c', n, 'd', 'x', 'e', 'y') \
    elseif n % 10 == 1 then redis.call('SET', key, text, 'EX', 86400) \
    else redis.call('SET', key, text) end end return 0";
const FILL_KEYS: usize = 100_000;

/// The options of `cargo xtask bench-import`.
#[derive(Args)]
pub(crate) struct Options {
    /// The numbers of keys.
    #[arg(default_values_t = [1_000_000, 10_000_000])]
    keys: Vec<usize>,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Write the results to docs/reference.
    #[arg(long)]
    write: bool,
}

/// Measures each size, and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let (binary, redis) = (binary(options.binary.as_ref())?, tools::REDIS.install()?);
    let mut text = format!("{} processors, one round.\n\n{COLUMNS}", std::thread::available_parallelism()?);
    for &keys in &options.keys {
        let folder = tempfile::tempdir()?;
        let file = make_file(&redis, folder.path(), keys)?;
        let (_, loading) = start_redis(&redis, folder.path(), &mut Processes::default())?;
        for preset in ["durable", "strong"] {
            let (import, export) = measure(&binary, &file, preset, keys)?;
            text += &format!(
                "| {keys} | `{preset}` | {loading:.2} | {:.2} | {:.1} | {:.0} | {:.2} | {:.0} |\n",
                import.seconds,
                import.seconds / loading,
                import.megabytes,
                export.seconds,
                export.megabytes
            );
        }
    }
    println!("{text}");
    if options.write { SECTION.write(&text) } else { Ok(()) }
}

fn make_file(redis: &str, folder: &Path, keys: usize) -> Result<PathBuf> {
    let mut processes = Processes::default();
    let (mut client, _) = start_redis(redis, folder, &mut processes)?;
    for first in (1..=keys).step_by(FILL_KEYS) {
        client.ask(&["EVAL", FILL, "0", &first.to_string(), &keys.min(first + FILL_KEYS - 1).to_string()])?;
    }
    client.ask(&["SAVE"])?;
    Ok(folder.join("dump.rdb"))
}

/// Returns the seconds until Redis serves the file in its folder.
fn start_redis(redis: &str, folder: &Path, processes: &mut Processes) -> Result<(Client, f64)> {
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
    let (began, mut command) = (Instant::now(), Command::new(redis));
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--dir"]).arg(folder);
    processes.add(command.stdout(Stdio::null()).spawn()?);
    while began.elapsed() < LOADING_TIME_MAX {
        if let Ok(client) =
            Client::connect(port).and_then(|mut client| client.ask(&["DBSIZE"]).map(|_| client))
        {
            return Ok((client, began.elapsed().as_secs_f64()));
        }
        std::thread::sleep(INTERVAL);
    }
    bail!("Redis has not loaded its file after {LOADING_TIME_MAX:?}")
}

/// The costs of the import into a new node, and of the export from it.
fn measure(binary: &str, file: &Path, preset: &str, keys: usize) -> Result<(Cost, Cost)> {
    let (folder, mut processes) = (tempfile::tempdir()?, Processes::default());
    let node = nodes::start_with(
        &[binary.to_owned()],
        folder.path(),
        1,
        &["--default-preset", preset],
        &mut processes,
    )?;
    processes.wait_until_quiet()?;
    let import = Cost::of(binary, &node, &["import"], file)?;
    let stored = Client::connect_to(node.redis_address()?)?.text(&["DBSIZE"])?;
    ensure!(stored == keys.to_string(), "the bucket has {stored} of {keys} keys");
    processes.wait_until_quiet()?;
    Ok((import, Cost::of(binary, &node, &["export"], &folder.path().join("export.rdb"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_has_the_section() {
        SECTION.read().expect("a run can write its results");
    }
}
