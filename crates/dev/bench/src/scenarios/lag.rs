//! The lag of a global bucket, as a user sees it: from an acknowledged write until a read in another cluster finds the value.
//!
//! Writers send new keys to the first cluster at a steady rate. One more connection writes markers there. A reader in each other
//! cluster asks for each marker until it finds it, so a figure includes the time of one read and up to one pause.
//! The lag of a live export is measured in the same way.

use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;

use super::pipeline::{Pipeline, set};
use crate::figures::Figures;
use crate::load::Done;
use crate::measure::join;
use crate::nodes::{Node, buckets};
use crate::processes::{Processes, wait_until};
use crate::regions::Region;
use crate::setup::Size;
use crate::system::Server;

const BUCKET: &str = "everywhere";
/// The connections of the load, the interval between two batches of each, and the largest batch of a late writer.
pub(super) const WRITERS: u32 = 6;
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

/// The connections of one measurement.
pub(super) struct Connections {
    /// One for each of [`WRITERS`].
    pub(super) writers: Vec<Pipeline>,
    pub(super) markers: Pipeline,
    /// One for each place where the markers must arrive.
    pub(super) readers: Vec<Pipeline>,
}

pub(crate) fn measure(server: &mut Server, writes_per_second: u32, size: Size) -> Result<Figures> {
    let processes = &server.processes;
    let (home, others) = server.regions.split_first().context("a federation has clusters")?;
    home.command(&["bucket", "create", BUCKET, "--set", "scope=global", "--set", "durability=buffered"])?;
    let (markers, readers) = connect_when_linked(home, others)?;
    let writers =
        home.nodes.iter().cycle().take(WRITERS as usize).map(connect).collect::<Result<Vec<_>>>()?;
    processes.wait_until_quiet()?;
    let schedule = Schedule::from_now(size.time, writes_per_second, &set);
    under_load(processes, Connections { writers, markers, readers }, &schedule)
}

/// Sends the load. Returns when each marker has arrived, or was given up.
pub(super) fn under_load(
    processes: &Processes,
    connections: Connections,
    schedule: &Schedule<'_>,
) -> Result<Figures> {
    let Connections { writers, mut markers, readers } = connections;
    let cpu_before = processes.cpu_seconds()?;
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
        done.seconds = schedule.began.elapsed().as_secs_f64();
        let cores = (processes.cpu_seconds()? - cpu_before) / done.seconds;
        for reader in readers {
            done.add(Done { latencies: join(reader)?, ..Done::default() });
        }
        join(marking)?;
        let mut figures = Figures::default();
        figures.add("writes/s", done.operations as f64 / done.seconds);
        figures.add("lag p50, ms", done.latency_ms(0.5));
        figures.add("lag p99, ms", done.latency_ms(0.99));
        figures.add("longest lag, ms", done.latency_ms(1.0));
        figures.add("samples", done.latencies.len() as f64);
        figures
            .add("markers not found", done.latencies.iter().filter(|lag| **lag >= PATIENCE).count() as f64);
        figures.add("batches with errors", done.errors as f64);
        figures.add("busy cores", cores);
        Ok(figures)
    })
}

/// Returns a connection to each cluster, when a first write has reached all of them.
fn connect_when_linked(home: &Region, others: &[Region]) -> Result<(Pipeline, Vec<Pipeline>)> {
    let mut writer = connect(home.first()?)?;
    writer.run(["SET first 1".to_owned()])?;
    let reader = |region: &Region| {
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
    Ok(Pipeline::new(node, number()?))
}

/// The writes of a load, and the times at which they are due.
pub(super) struct Schedule<'c> {
    began: Instant,
    time: Duration,
    writes_per_second: u32,
    /// Returns the write with a number.
    command: &'c (dyn Fn(u32) -> String + Sync),
}

impl<'c> Schedule<'c> {
    pub(super) fn from_now(
        time: Duration,
        writes_per_second: u32,
        command: &'c (dyn Fn(u32) -> String + Sync),
    ) -> Self {
        Self { began: Instant::now(), time, writes_per_second, command }
    }

    /// Sends the share of one writer. A late writer sends larger batches until it has caught up.
    fn write(&self, index: u32, mut pipeline: Pipeline) -> Result<Done> {
        let (mut sent, mut next) = (0, self.began + WRITE_INTERVAL * index / WRITERS);
        while self.began.elapsed() < self.time {
            next += WRITE_INTERVAL;
            sleep(next.saturating_duration_since(Instant::now()));
            let due =
                self.began.elapsed().as_secs_f64() * f64::from(self.writes_per_second) / f64::from(WRITERS);
            let end = (due as u32).min(sent + BATCH_COMMANDS_MAX);
            pipeline.run((sent..end).map(|own| (self.command)(own * WRITERS + index)))?;
            sent = end;
        }
        Ok(Done { operations: sent as usize, errors: pipeline.repeats, ..Done::default() })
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
