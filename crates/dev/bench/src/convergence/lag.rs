//! The lag of a global bucket, as a user sees it: from an acknowledged write until a read in another cluster finds the value.
//!
//! Writers send new keys to the first cluster at a steady rate. One more connection writes markers there. A reader in each other
//! cluster asks for each marker until it finds it, so a figure includes the time of one read and up to one pause.

use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;

use super::pipeline::{Pipeline, join, set};
use super::progress::{bar, verdict};
use crate::load::Done;
use crate::nodes::{Node, buckets};
use crate::peer::wait_until;
use crate::processes::Processes;
use crate::regions::{ROUND_TRIP, Region, start_federation};

const BUCKET: &str = "everywhere";
/// The nodes of each cluster, in each run.
const NODES: [usize; 2] = [3, 1];
/// The goal for the p99 is one round trip and this time.
const MARGIN: Duration = Duration::from_millis(100);
/// A run meets the goal only if its writers reach this share of the rate.
const RATE_SHARE_MIN: f64 = 0.99;
/// The connections of the load, the interval between two batches of each, and the largest batch of a late writer.
const WRITERS: u32 = 6;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const BATCH_COMMANDS_MAX: u32 = 500;
const MARKER_INTERVAL: Duration = Duration::from_millis(20);
/// The shortest pause of a reader. With many missing markers it pauses longer, so that its reads add little load.
const READ_PAUSE: Duration = Duration::from_millis(2);
const READ_PAUSE_PER_MARKER: Duration = Duration::from_micros(200);
/// A reader gives up a marker after this time.
const PATIENCE: Duration = Duration::from_secs(120);

/// A key, and the time of its acknowledgement.
type Marker = (String, Instant);

/// The figures of one federation.
struct Run {
    nodes_each: usize,
    /// The writes of the load, with the lags as their latencies.
    done: Done,
    /// The number of processors that the nodes have kept busy.
    processors: f64,
}

/// Returns the table, in Markdown.
pub(super) fn measure(binary: &str, rate: u32, time: Duration) -> Result<String> {
    let mut runs = NODES.iter().map(|nodes| run(binary, *nodes, rate, time)).collect::<Result<Vec<_>>>()?;
    runs.sort_by(|a, b| b.done.latency_us(0.99).total_cmp(&a.done.latency_us(0.99)));
    let goal_ms = (ROUND_TRIP + MARGIN).as_secs_f64() * 1e3;
    let mut text = format!(
        "\nLoads of {} s, with a round trip of {} ms. The goal is a p99 under {goal_ms} ms at {rate} writes a second.\n\n\
         | nodes | goal | writes/s | p50 ms | p99 ms | maximum ms | samples | not found in {} s | repeated batches | busy processors |\n\
         |---|---|--:|--:|--:|--:|--:|--:|--:|--:|\n",
        time.as_secs(),
        ROUND_TRIP.as_millis(),
        PATIENCE.as_secs()
    );
    for Run { nodes_each, done, processors } in runs {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| done.latency_us(share) / 1e3);
        let (achieved, samples) = (done.operations as f64 / done.seconds, done.latencies.len());
        let lost = done.latencies.iter().filter(|lag| **lag >= PATIENCE).count();
        let goal = verdict(p99 < goal_ms && lost == 0 && achieved >= f64::from(rate) * RATE_SHARE_MIN);
        text += &format!(
            "| 3 × {nodes_each} | {goal} | {achieved:.0} | {p50:.0} | {p99:.0} | {max:.0} | {samples} | {lost} | {} | {processors:.2} |\n",
            done.refused
        );
    }
    Ok(text)
}

fn run(binary: &str, nodes_each: usize, rate: u32, time: Duration) -> Result<Run> {
    let progress = bar(format!("lag with 3 × {nodes_each} nodes"), u64::from(rate) * time.as_secs())?;
    let folder = tempfile::Builder::new().prefix("slipring-bench-lag-").tempdir()?;
    let mut processes = Processes::default();
    let regions = start_federation(binary, folder.path(), nodes_each, &mut processes)?;
    let (home, others) = regions.split_first().context("a federation has clusters")?;
    home.command(&["bucket", "create", BUCKET, "--set", "scope=global"])?;
    let (mut markers, readers) = connect_when_linked(home, others)?;
    let writers =
        home.nodes.iter().cycle().take(WRITERS as usize).map(connect).collect::<Result<Vec<_>>>()?;
    processes.wait_until_quiet()?;

    let busy = || processes.seconds().map(|each| each.iter().sum::<f64>());
    let (busy_before, began) = (busy()?, Instant::now());
    let schedule = &Schedule { began, time, rate, progress };
    scope(|scope| {
        let spawn_reader = |reader| {
            let (sender, receiver) = mpsc::channel();
            (sender, scope.spawn(move || find_markers(reader, &receiver)))
        };
        let (senders, readers): (Vec<_>, Vec<_>) = readers.into_iter().map(spawn_reader).unzip();
        let spawn_writer = |(index, writer)| scope.spawn(move || schedule.write(index, writer));
        let writers: Vec<_> = (0..).zip(writers).map(spawn_writer).collect();
        let marking = scope.spawn(move || schedule.write_markers(&mut markers, &senders));
        let mut done = Done::default();
        writers.into_iter().try_for_each(|writer| join(writer).map(|own| done.add(own)))?;
        done.seconds = began.elapsed().as_secs_f64();
        let processors = (busy()? - busy_before) / done.seconds;
        for reader in readers {
            done.add(Done { latencies: join(reader)?, ..Done::default() });
        }
        join(marking).map(|()| Run { nodes_each, done, processors })
    })
}

/// Returns a connection to each cluster, when a first write has reached all of them.
fn connect_when_linked(home: &Region<'_>, others: &[Region<'_>]) -> Result<(Pipeline, Vec<Pipeline>)> {
    let mut writer = connect(home.first()?)?;
    writer.run(["SET first 1".to_owned()])?;
    let reader = |region: &Region<'_>| {
        let mut reader = connect(region.first()?)?;
        wait_until(|| Ok(reader.run(["GET first".to_owned()])? == [true]))?;
        Ok(reader)
    };
    Ok((writer, others.iter().map(reader).collect::<Result<_>>()?))
}

/// Waits until a node has the bucket. Each cluster gives it a number of its own.
fn connect(node: &Node) -> Result<Pipeline> {
    let number = || {
        let is_named = |bucket: &Value| bucket.get("name").is_some_and(|name| name == BUCKET);
        let bucket = buckets(node)?.into_iter().find(is_named);
        bucket.and_then(|bucket| bucket.get("number")?.as_u64()).context("a cluster lacks the global bucket")
    };
    wait_until(|| number().map(|_| true))?;
    Pipeline::new(node, number()?)
}

/// The times at which writes are due.
struct Schedule {
    began: Instant,
    time: Duration,
    rate: u32,
    progress: indicatif::ProgressBar,
}

impl Schedule {
    /// Sends the share of one writer. A late writer sends larger batches until it has caught up.
    fn write(&self, index: u32, mut pipeline: Pipeline) -> Result<Done> {
        let (mut sent, mut next) = (0, self.began + WRITE_INTERVAL * index / WRITERS);
        while self.began.elapsed() < self.time {
            next += WRITE_INTERVAL;
            sleep(next.saturating_duration_since(Instant::now()));
            let due = self.began.elapsed().as_secs_f64() * f64::from(self.rate) / f64::from(WRITERS);
            let end = (due as u32).min(sent + BATCH_COMMANDS_MAX);
            pipeline.run((sent..end).map(|own| set(own * WRITERS + index)))?;
            self.progress.inc((end - sent).into());
            sent = end;
        }
        Ok(Done { operations: sent as usize, refused: pipeline.repeats, ..Done::default() })
    }

    fn write_markers(&self, pipeline: &mut Pipeline, readers: &[Sender<Marker>]) -> Result<()> {
        for number in (0_u64..).take_while(|_| self.began.elapsed() < self.time) {
            let key = format!("marker:{number}");
            pipeline.run([format!("SET {key} 1")])?;
            let acked = Instant::now();
            readers.iter().try_for_each(|reader| reader.send((key.clone(), acked)))?;
            // A fixed pause could keep the markers in step with a timer of the nodes.
            sleep(MARKER_INTERVAL.mul_f64(0.5 + fastrand::f64()));
        }
        Ok(())
    }
}

/// Returns the lag of each marker. A marker that does not arrive counts with the time for which it was missing.
fn find_markers(mut pipeline: Pipeline, written: &Receiver<Marker>) -> Result<Vec<Duration>> {
    let (mut missing, mut lags) = (Vec::<Marker>::new(), Vec::new());
    loop {
        match written.try_recv() {
            Ok(marker) => {
                missing.push(marker);
                continue;
            }
            Err(TryRecvError::Disconnected) if missing.is_empty() => return Ok(lags),
            Err(_) => {}
        }
        let mut found = pipeline.run(missing.iter().map(|(key, _)| format!("GET {key}")))?.into_iter();
        let now = Instant::now();
        let ended =
            missing.extract_if(.., |(_, acked)| found.next() == Some(true) || now - *acked >= PATIENCE);
        lags.extend(ended.map(|(_, acked)| now - acked));
        sleep(READ_PAUSE.max(READ_PAUSE_PER_MARKER * missing.len() as u32));
    }
}
