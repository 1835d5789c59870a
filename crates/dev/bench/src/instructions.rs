//! The server's instructions per request. They depend little on other work on the machine, so they show a regression that
//! timings hide.
//!
//! The real binary runs under valgrind, which counts only in user space. Valgrind makes requests slow, so the work in the
//! background has a larger share than usual. It is counted alone, and subtracted.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use tempfile::TempDir;

use crate::client::Client;
use crate::document::Section;
use crate::load::{Clients, Length, Load};
use crate::peer::{Server, Setup, Slipring, Surface};
use crate::protocol::Operation;
use crate::speed::fill;
use xtask::shell::output;
use xtask::tools;

/// The place of the kept counts.
const SECTION: Section = Section {
    document: "docs/develop/instructions.md",
    begin: "<!-- written by cargo xtask bench-instructions --write -->\n",
};
const HEAD: &str = "| | instructions per request | allocations per request |\n|---|--:|--:|\n";
/// The measured clusters, and their pipelines.
const CLUSTERS: [(&str, Setup, &[usize]); 3] = [
    ("One node, in memory", Setup::Memory, &[1, 16]),
    ("One node, on disk", Setup::Disk, &[16]),
    ("Three nodes, in memory", Setup::CopiesInMemory, &[100]),
];
/// The functions of the allocator that return new memory.
const ALLOCATING: [&str; 3] = ["mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"];
/// Settings that make counts repeatable: one thread for requests, no second question to a slow peer, and no work in the
/// background that depends on time.
const SETTINGS: [&str; 6] = [
    "SLIPRING_WORKERS=1",
    "SLIPRING_REQUEST_TIMEOUT_MS=60000",
    "SLIPRING_HEDGE_MS=60000",
    "SLIPRING_EXCHANGE_INTERVAL_MS=3600000",
    "SLIPRING_EXPIRY_INTERVAL_MS=3600000",
    "SLIPRING_MEMBERSHIP=wan",
];
/// The time without requests, to count the work in the background.
const IDLE: Duration = Duration::from_secs(3);
/// The growth in percent that fails the run.
const GROWTH_MAX: f64 = 15.0;

/// The options of `cargo xtask bench-instructions`.
#[derive(Args)]
pub(crate) struct Options {
    /// The requests of each kind.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1000..=10_000_000))]
    requests: u32,
    /// Measure this binary of Slipring, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Replace the kept counts in docs/develop/instructions.md.
    #[arg(long)]
    write: bool,
}

/// Counts, and compares with the kept counts. Fails if a request needs clearly more instructions than before.
pub(crate) fn run(options: &Options) -> Result<()> {
    tools::VALGRIND.install()?;
    let binary = crate::binary::binary(options.binary.as_ref())?;
    let kept = read_table(&SECTION.read()?);
    let (mut table, mut grown) = (HEAD.to_owned(), Vec::new());
    for (title, setup, pipelines) in CLUSTERS {
        let counts = count(&binary, setup, pipelines, options.requests).context(title)?;
        for (load, [count, allocations]) in counts {
            let name = format!("{title}: {load}");
            table += &format!("| {name} | {count:.0} | {allocations:.1} |\n");
            let before = kept.iter().find(|(known, _)| *known == name).map(|(_, count)| *count);
            let change = before.map(|before| (count / before - 1.0) * 100.0);
            let note = change.map_or("new".to_owned(), |change| format!("{change:+.1} %"));
            println!("{name}: {count:.0} ({note}), {allocations:.1} allocations");
            grown.extend(change.filter(|change| *change > GROWTH_MAX).map(|_| name));
        }
    }
    if options.write {
        SECTION.write(&table)
    } else if grown.is_empty() {
        Ok(())
    } else {
        bail!(
            "more than {GROWTH_MAX} % above the kept counts: {}. If the growth is worth it, keep the new counts with --write",
            grown.join("; ")
        )
    }
}

/// The instructions and the allocations per request of each load, over all nodes.
fn count(binary: &str, setup: Setup, pipelines: &[usize], requests: u32) -> Result<Vec<(String, [f64; 2])>> {
    let folder = TempDir::with_prefix("slipring-instructions-")?;
    let file = format!("--callgrind-out-file={}/%p", folder.path().display());
    let valgrind = [
        "valgrind",
        "--quiet",
        "--tool=callgrind",
        "--instr-atstart=no",
        "--compress-strings=no",
        &file,
        binary,
    ];
    let program = ["env"].iter().chain(&SETTINGS).chain(&valgrind).map(|word| (*word).to_owned()).collect();
    let peer = Slipring { setup, surface: Surface::Redis, program };
    let server = Server::start(&peer)?;
    // Under valgrind every pipeline is slow, and each entry of the slow log takes allocations.
    Client::open(&server.endpoint)?.ask(&["CONFIG", "SET", "slowlog-log-slower-than", "-1"])?;
    // With one connection, each pipeline causes the same steps. With several, the steps would depend on their timing.
    let mut clients = Clients::open(&server.endpoint, 1, requests)?;
    // The first requests also prepare connections and memory. Records grow by a byte after 127 writes to their partition.
    (0..3).try_for_each(|_| fill(&server, &mut clients))?;
    let idle = instructions(&server, folder.path(), || {
        std::thread::sleep(IDLE);
        Ok(())
    })?;
    let mut counts = Vec::new();
    for operation in [Operation::Get, Operation::Set] {
        for pipeline in pipelines {
            let load = Load { operation, pipeline: *pipeline, length: Length::EachKey };
            let mut seconds = 0.0;
            let all = instructions(&server, folder.path(), || {
                seconds = clients.run(load)?.seconds;
                Ok(())
            })?;
            let name = format!("{operation}, pipelines of {pipeline}");
            let own = |all: u64, idle: u64| {
                (all as f64 - idle as f64 / IDLE.as_secs_f64() * seconds).max(0.0) / f64::from(requests)
            };
            counts.push((name, [own(all.0, idle.0), own(all.1, idle.1)]));
        }
    }
    Ok(counts)
}

/// The instructions and the allocations of all nodes during some work.
fn instructions(server: &Server<'_>, folder: &Path, work: impl FnOnce() -> Result<()>) -> Result<(u64, u64)> {
    let control = |arguments: &[&str]| {
        server.processes.ids().try_for_each(|id| {
            output("callgrind_control", &[arguments, &[&id.to_string()]].concat()).map(drop)
        })
    };
    control(&["-i", "on"])?;
    work()?;
    control(&["-i", "off"])?;
    control(&["--dump"])?;
    take_counts(folder)
}

/// Adds the counts of all dumps up, and removes them.
fn take_counts(folder: &Path) -> Result<(u64, u64)> {
    let (mut sum, mut allocations) = (0, 0);
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let text = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
        // Each process also has an empty file until its end.
        if let Some(total) = text.lines().find_map(|line| line.strip_prefix("totals: ")) {
            sum += total.trim().parse::<u64>()?;
            allocations += allocations_in(&text);
            std::fs::remove_file(path)?;
        }
    }
    if sum == 0 { bail!("valgrind has counted nothing") } else { Ok((sum, allocations)) }
}

/// The calls of the allocator in a dump. Each line with a called function precedes the line with its number of calls.
fn allocations_in(dump: &str) -> u64 {
    let calls = dump.lines().zip(dump.lines().skip(1)).filter_map(|(function, calls)| {
        function.strip_prefix("cfn=").filter(|name| ALLOCATING.contains(name))?;
        calls.strip_prefix("calls=")?.split(' ').next()?.parse::<u64>().ok()
    });
    calls.sum()
}

/// The names and counts of a table in Markdown.
fn read_table(text: &str) -> Vec<(String, f64)> {
    let rows = text.lines().filter_map(|line| {
        let (name, count) = line.strip_prefix("| ")?.strip_suffix(" |")?.split_once(" | ")?;
        Some((name.to_owned(), count.split(' ').next()?.parse().ok()?))
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_of_the_allocator_count() {
        let dump = "fn=a\ncfn=mi_malloc_aligned\ncalls=7 0\n1 90\ncfn=mi_free\ncalls=7 0\ncfn=mi_realloc_aligned\ncalls=2 0\n";
        assert_eq!(allocations_in(dump), 9);
    }

    #[test]
    fn kept_counts_are_read_from_the_table() {
        let text = format!("{HEAD}| One node: GET | 8123 | 1.0 |\n| One node: SET | 9 | 0.1 |\n");
        assert_eq!(
            read_table(&text),
            [("One node: GET".to_owned(), 8123.0), ("One node: SET".to_owned(), 9.0)]
        );
    }
}
