//! The server's instructions per request. They depend little on other work on the machine, so they show a regression that
//! timings hide.
//!
//! The real binary runs under valgrind, which counts only in user space. Valgrind makes requests slow, so the work in the
//! background has a larger share than usual. It is counted alone, and subtracted.

use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use xtask::shell::{output, root};

use crate::figures::Figures;
use crate::load::{Clients, Length, Load};
use crate::protocol::Operation;
use crate::setup::Size;
use crate::system::Server;

/// This page ends with the table of the recorded counts.
const PAGE: &str = "docs/develop/instructions.md";
/// The growth that fails the run.
const GROWTH_PERCENT_MAX: f64 = 15.0;
/// The first writes also prepare connections and memory, and records grow by a byte after 127 writes to their partition.
const WARM_UPS: usize = 3;

/// The work of all nodes.
struct Counts {
    instructions: f64,
    allocations: f64,
    seconds: f64,
}

/// Sends each operation once for each key. `size.time` is the pause in which the background work is counted.
pub(crate) fn measure(
    server: &Server,
    operations: &[Operation],
    connections: usize,
    pipelines: &[usize],
    size: Size,
) -> Result<Figures> {
    // Under valgrind every pipeline is slow, and each entry of the slow log takes allocations.
    server.endpoint.client()?.ask(&["CONFIG", "SET", "slowlog-log-slower-than", "-1"])?;
    // With one connection, each pipeline causes the same steps. With several, the steps depend a little on their timing.
    let mut clients = Clients::open(&server.endpoint, connections, size.keys)?;
    // Each binary gets the same scores and values.
    fastrand::seed(1);
    for round in 1..=WARM_UPS {
        // Valgrind translates all code again after this switch, which stalls a node for seconds. So it happens once, during
        // the warm-up. A stall during the pause would hide background work, and the requests would be charged for it.
        if round == WARM_UPS {
            control(server, "--instr=on")?;
        }
        for &operation in operations.iter().filter(|operation| !operation.is_read()) {
            clients.run(Load { operation, pipeline: 100, length: Length::EachKey })?;
        }
    }
    sleep(size.time);
    let mut counter = Counter::start(server)?;
    sleep(size.time);
    let idle = counter.take()?;
    let mut figures = Figures::default();
    for &operation in operations {
        for &pipeline in pipelines {
            clients.run_without_errors(Load { operation, pipeline, length: Length::EachKey })?;
            let busy = counter.take()?;
            let idle_share = busy.seconds / idle.seconds;
            let per_request =
                |busy: f64, idle: f64| (busy - idle * idle_share).max(0.0) / f64::from(size.keys);
            let load = format!("{}, pipelines of {pipeline}", operation.name());
            if idle.instructions * idle_share > busy.instructions / 2.0 {
                figures.notes.push(format!("{load} is unreliable: most of its count was background work"));
            }
            figures.add(format!("{load}: instructions"), per_request(busy.instructions, idle.instructions));
            figures.add(format!("{load}: allocations"), per_request(busy.allocations, idle.allocations));
        }
    }
    Ok(figures)
}

fn control(server: &Server, option: &str) -> Result<()> {
    for id in server.processes.ids() {
        output("callgrind_control", &[option, &id.to_string()])?;
    }
    Ok(())
}

/// Counts from one dump to the next, so that instructions and seconds cover the same interval.
struct Counter<'s> {
    server: &'s Server,
    last_dump: Instant,
}

impl<'s> Counter<'s> {
    fn start(server: &'s Server) -> Result<Self> {
        let mut counter = Self { server, last_dump: Instant::now() };
        counter.take()?;
        Ok(counter)
    }

    fn take(&mut self) -> Result<Counts> {
        control(self.server, "--dump")?;
        let seconds = self.last_dump.elapsed().as_secs_f64();
        self.last_dump = Instant::now();
        take_dumps(self.server, seconds)
    }
}

/// Adds up the dumps of all nodes, and removes them.
fn take_dumps(server: &Server, seconds: f64) -> Result<Counts> {
    let mut counts = Counts { instructions: 0.0, allocations: 0.0, seconds };
    for entry in std::fs::read_dir(server.folder().join("callgrind"))? {
        let path = entry?.path();
        let dump = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
        // Each process also has an empty file until its end.
        if let Some(total) = dump.lines().find_map(|line| line.strip_prefix("totals: ")) {
            counts.instructions += total.trim().parse::<f64>()?;
            counts.allocations += allocations_in(&dump) as f64;
            std::fs::remove_file(path)?;
        }
    }
    ensure!(counts.instructions > 0.0, "valgrind has counted nothing");
    ensure!(counts.allocations > 0.0, "valgrind has seen no allocation; the binary must use mimalloc");
    Ok(counts)
}

/// The calls of the allocator for new memory in a dump, without those from inside the allocator.
///
/// A dump names each function, and then each function that it has called, followed by the number of calls.
fn allocations_in(dump: &str) -> u64 {
    let is_of_allocator = |name: &str| name.trim_start_matches('_').starts_with("mi_");
    let mut caller = "";
    let calls = dump.lines().zip(dump.lines().skip(1)).filter_map(|(line, calls)| {
        caller = line.strip_prefix("fn=").unwrap_or(caller);
        line.strip_prefix("cfn=")
            .filter(|name| is_of_allocator(name) && name.contains("alloc") && !is_of_allocator(caller))?;
        calls.strip_prefix("calls=")?.split(' ').next()?.parse::<u64>().ok()
    });
    calls.sum()
}

/// A complaint for each load of a row that needs clearly more instructions than the manual records.
pub(crate) fn regressions(row: &str, figures: &Figures) -> Result<Vec<String>> {
    Ok(regressions_from(&std::fs::read_to_string(root().join(PAGE)).context(PAGE)?, row, figures))
}

/// Replaces the recorded counts of a row.
pub(crate) fn record(row: &str, figures: &Figures) -> Result<()> {
    let path = root().join(PAGE);
    let page = std::fs::read_to_string(&path).context(PAGE)?;
    std::fs::write(path, with_counts(&page, row, figures)).context(PAGE)
}

fn regressions_from(page: &str, row: &str, figures: &Figures) -> Vec<String> {
    let regression = |line: &str| {
        let mut cells = line.strip_prefix(&format!("| `{row}` | "))?.split(" | ");
        let load = cells.next()?;
        let recorded: f64 = cells.next()?.parse().ok()?;
        let growth = (figures.get(&format!("{load}: instructions"))? / recorded - 1.0) * 100.0;
        let complaint =
            format!("{row}, {load}: {growth:.0} % above {PAGE}; if that is intended, use --write");
        (growth > GROWTH_PERCENT_MAX).then_some(complaint)
    };
    page.lines().filter_map(regression).collect()
}

fn with_counts(page: &str, row: &str, figures: &Figures) -> String {
    let start = format!("| `{row}` | ");
    let line = |name: &str| {
        let load = name.strip_suffix(": instructions")?;
        let allocations = figures.get(&format!("{load}: allocations"))?;
        Some(format!("{start}{load} | {:.0} | {allocations:.1} |\n", figures.get(name)?))
    };
    let mut text: String = page.split_inclusive('\n').filter(|line| !line.starts_with(&start)).collect();
    text.extend(figures.names().filter_map(line));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_of_the_allocator_count() {
        let dump = "fn=a\ncfn=mi_malloc_aligned\ncalls=7 0\n1 90\ncfn=mi_free\ncalls=7 0\ncfn=mi_realloc_aligned\ncalls=2 0\n";
        assert_eq!(allocations_in(dump), 9);
        let nested =
            "fn=f\ncfn=mi_wmalloc_small\ncalls=4 0\nfn=mi_wmalloc_small\ncfn=_mi_malloc_generic\ncalls=1 0\n";
        assert_eq!(allocations_in(nested), 4);
    }

    #[test]
    fn growth_is_a_regression_until_it_is_recorded() {
        let page = "| `a` | GET | 100 | 1.0 |\n| `b` | GET | 110 | 1.0 |\n";
        let mut figures = Figures::default();
        figures.add("GET: instructions", 120.0);
        figures.add("GET: allocations", 2.0);
        assert_eq!(regressions_from(page, "a", &figures).len(), 1);
        assert!(regressions_from(page, "b", &figures).is_empty());
        let page = with_counts(page, "a", &figures);
        assert_eq!(page, "| `b` | GET | 110 | 1.0 |\n| `a` | GET | 120 | 2.0 |\n");
        assert!(regressions_from(&page, "a", &figures).is_empty());
    }
}
