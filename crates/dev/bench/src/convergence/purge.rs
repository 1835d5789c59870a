//! Three nodes write many keys and delete them. Measures how near each node returns to its empty state.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::pipeline::{VALUE_BYTES, delete, for_each_key, join, set};
use super::progress::{bar, verdict};
use crate::nodes::{Node, metric, start_cluster};
use crate::peer::disk_bytes;
use crate::processes::{Processes, resident_bytes};
use crate::protocol::KEY_BYTES;

/// The goals: the most bytes on disk, and the largest share of memory, above those of the empty node.
const DISK_BYTES_MAX: f64 = 10e6;
const MEMORY_SHARE_MAX: f64 = 0.1;
/// The interval between two looks at the nodes.
const INTERVAL: Duration = Duration::from_secs(1);
/// If tombstones remain after the wait, the part watches them until so many waits have passed.
const WAITS_MAX: u32 = 4;
/// The file of constant size with which a node reserves disk space.
const BALLAST: &str = "reserve";

/// The bytes that one node uses.
#[derive(Clone, Copy, Default)]
struct Usage {
    disk: f64,
    memory: f64,
}

/// One node and its figures.
struct Watched<'n> {
    node: &'n Node,
    process: u32,
    empty: Usage,
    peak: Usage,
    /// At the last look within the wait.
    end: Usage,
    tombstones_end: f64,
    /// The time after the last deletion since which no tombstone waits.
    purged_after: Option<Duration>,
}

/// Returns the tables, in Markdown.
pub(super) fn measure(binary: &str, keys: u32, wait: Duration) -> Result<String> {
    let folder = tempfile::Builder::new().prefix("slipring-bench-purge-").tempdir()?;
    let mut processes = Processes::default();
    let nodes = start_cluster(&[binary.to_owned()], folder.path(), 3, &mut processes)?;
    // Memory that a node needs only for its start must not count as that of the empty node.
    sleep(wait / 10);
    let mut watched = nodes.iter().zip(processes.ids()).map(Watched::new).collect::<Result<Vec<_>>>()?;
    let mut load = |step: &str, command| -> Result<String> {
        let began = Instant::now();
        let (repeats, took) = scope(|scope| {
            let clients = scope.spawn(|| Ok((for_each_key(step, &nodes, keys, command)?, began.elapsed())));
            while !clients.is_finished() {
                watched.iter_mut().try_for_each(|node| node.look().map(drop))?;
                sleep(INTERVAL);
            }
            join::<Result<_>>(clients)
        })?;
        Ok(format!("{:.0} s ({repeats} repeated batches)", took.as_secs_f64()))
    };
    let (written, deleted) = (load("purge: writing", set)?, load("purge: deleting", delete)?);
    watch(&mut watched, wait)?;
    let ballasts = nodes.iter().filter_map(|node| node.data.join(BALLAST).metadata().ok());
    let ballast = ballasts.map(|file| file.len()).max().map_or_else(String::new, |bytes| {
        format!(
            " Each figure for the disk includes the constant file `{BALLAST}` of {:.1} MB.",
            bytes as f64 / 1e6
        )
    });
    Ok(format!(
        "\n{keys} keys of {KEY_BYTES} bytes with values of {VALUE_BYTES}. The writes took {written}, and the deletions \
         {deleted}.\nThe end is {} s after the last deletion.{ballast}\n{}",
        wait.as_secs(),
        tables(watched, wait)
    ))
}

/// Watches the nodes after the last deletion.
fn watch(watched: &mut [Watched<'_>], wait: Duration) -> Result<()> {
    let (began, progress) = (Instant::now(), bar("purge: waiting", wait.as_secs())?);
    let mut has_ended = false;
    while began.elapsed() < wait * WAITS_MAX || !has_ended {
        let (is_last, mut waiting) = (began.elapsed() >= wait, 0.0);
        for node in &mut *watched {
            let (usage, tombstones) = (node.look()?, metric([node.node], "slipring_tombstones_waiting")?);
            if !has_ended {
                (node.end, node.tombstones_end) = (usage, tombstones);
            }
            node.purged_after = (tombstones == 0.0).then(|| node.purged_after.unwrap_or(began.elapsed()));
            waiting += tombstones;
        }
        has_ended = is_last;
        if has_ended && waiting == 0.0 {
            break;
        }
        progress.set_position(began.elapsed().as_secs());
        progress.set_message(format!("({waiting} tombstones)"));
        sleep(INTERVAL);
    }
    Ok(())
}

/// The node that is farthest from a goal comes first.
fn tables(mut watched: Vec<Watched<'_>>, wait: Duration) -> String {
    let distance =
        |node: &Watched<'_>| (node.more_disk() / DISK_BYTES_MAX).max(node.more_memory() / MEMORY_SHARE_MAX);
    watched.sort_by(|a, b| distance(b).total_cmp(&distance(a)));
    let worst = |of: fn(&Watched<'_>) -> f64| watched.iter().map(of).fold(f64::MIN, f64::max);
    let (disk, memory) = (worst(|node| node.more_disk()), worst(|node| node.more_memory()));
    let mut goals = [
        (disk / DISK_BYTES_MAX, format!("Disk: {:+.1} MB, at most {} MB", disk / 1e6, DISK_BYTES_MAX / 1e6)),
        (
            memory / MEMORY_SHARE_MAX,
            format!("Memory: {:+.0} %, at most {} %", memory * 100.0, MEMORY_SHARE_MAX * 100.0),
        ),
    ];
    goals.sort_by(|a, b| b.0.total_cmp(&a.0));
    let goals =
        goals.map(|(share, goal)| format!("- {goal} above the empty node: {}.\n", verdict(share <= 1.0)));
    format!(
        "\nThe worst node at the end, and the goal:\n\n{}\n\
         | directory | disk MB: empty | peak | end | memory MB: empty | peak | end | tombstones at the end | no tombstone after |\n\
         |---|--:|--:|--:|--:|--:|--:|--:|--:|\n{}",
        goals.concat(),
        watched.iter().map(|node| node.row(wait)).collect::<String>()
    )
}

impl<'n> Watched<'n> {
    fn new((node, process): (&'n Node, u32)) -> Result<Self> {
        let none = Usage::default();
        let mut new = Self {
            node,
            process,
            empty: none,
            peak: none,
            end: none,
            tombstones_end: 0.0,
            purged_after: None,
        };
        new.empty = new.look()?;
        Ok(new)
    }

    /// Returns the present usage, and notes the peak.
    fn look(&mut self) -> Result<Usage> {
        let now = Usage { disk: disk_bytes(&self.node.data) as f64, memory: resident_bytes(self.process)? };
        self.peak = Usage { disk: self.peak.disk.max(now.disk), memory: self.peak.memory.max(now.memory) };
        Ok(now)
    }

    fn more_disk(&self) -> f64 {
        self.end.disk - self.empty.disk
    }

    fn more_memory(&self) -> f64 {
        self.end.memory / self.empty.memory - 1.0
    }

    fn row(&self, wait: Duration) -> String {
        let megabytes = |of: fn(Usage) -> f64| {
            [self.empty, self.peak, self.end].map(|usage| format!("{:.1}", of(usage) / 1e6)).join(" | ")
        };
        let purged = match self.purged_after {
            Some(time) => format!("{} s", time.as_secs()),
            None => format!("over {} s", (wait * WAITS_MAX).as_secs()),
        };
        format!(
            "| {} | {} | {} | {} | {purged} |\n",
            self.node.data.file_name().unwrap_or_default().display(),
            megabytes(|usage| usage.disk),
            megabytes(|usage| usage.memory),
            self.tombstones_end
        )
    }
}
