//! Objects over S3. The client compares every byte that it reads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::scope;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::figures::Figures;
use crate::load::Done;
use crate::measure::{cost, join};
use crate::processes::{peak_bytes, retry};
use crate::s3::Bucket;
use crate::setup::Size;
use crate::system::Server;

pub(crate) fn large(server: &mut Server, size: Size) -> Result<Figures> {
    put_and_get(server, 64_000_000, 1, size.time)
}

pub(crate) fn small(server: &mut Server, size: Size) -> Result<Figures> {
    put_and_get(server, 4_000, 8, size.time)
}

/// The disk needs 1.5 times the size of the object.
pub(crate) fn memory(server: &mut Server, size: Size) -> Result<Figures> {
    let bucket = warm_up(server, 1)?;
    let peak =
        || server.processes.ids().try_fold(0.0, |most, id| peak_bytes(id).map(|bytes| bytes.max(most)));
    let bytes = u64::from(size.keys) * 1_000_000;
    let mut figures = Figures::default();
    figures.add("highest peak of a node before, MB", peak()? / 1e6);
    bucket.put("largest", bytes)?;
    bucket.get("largest", bytes)?;
    figures.add("highest peak of a node after PUT and GET, MB", peak()? / 1e6);
    Ok(figures)
}

pub(crate) fn erasure_code(_: &mut Server, size: Size) -> Result<Figures> {
    let mut figures = Figures::default();
    figures.add("4+2 with vector instructions, MB/s", slipring_code_speed::vector(size.time)?);
    figures.add("4+2 without, MB/s", slipring_code_speed::scalar(size.time)?);
    Ok(figures)
}

fn warm_up(server: &Server, bytes: u64) -> Result<&Bucket> {
    let bucket = server.s3_bucket.as_ref().context("this system serves no S3")?;
    retry(|| bucket.put("first", bytes))?;
    server.processes.wait_until_quiet()?;
    Ok(bucket)
}

fn put_and_get(server: &Server, bytes: u64, clients: usize, time: Duration) -> Result<Figures> {
    let bucket = warm_up(server, bytes)?;
    let objects = AtomicUsize::new(0);
    let put = || bucket.put(&objects.fetch_add(1, Ordering::Relaxed).to_string(), bytes);
    let get = || bucket.get(&fastrand::usize(..objects.load(Ordering::Relaxed)).to_string(), bytes);
    let mut figures = Figures::default();
    figures.add_step("PUT", cost(server, || repeat(clients, time, &put))?);
    figures.add_step("GET", cost(server, || repeat(clients, time, &get))?);
    Ok(figures)
}

fn repeat(clients: usize, time: Duration, request: &(dyn Fn() -> Result<()> + Sync)) -> Result<Done> {
    let began = Instant::now();
    let client = || {
        let mut latencies = Vec::new();
        while began.elapsed() < time {
            let sent = Instant::now();
            request()?;
            latencies.push(sent.elapsed());
        }
        Ok(latencies)
    };
    let each: Result<Vec<_>> = scope(|scope| {
        let threads: Vec<_> = (0..clients).map(|_| scope.spawn(client)).collect();
        threads.into_iter().map(join).collect()
    });
    let mut latencies = each?.concat();
    latencies.sort_unstable();
    Ok(Done {
        operations: latencies.len(),
        seconds: began.elapsed().as_secs_f64(),
        latencies,
        ..Done::default()
    })
}
