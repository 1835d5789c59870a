//! The demonstration of blobs: a file on six nodes outlives two of them, and gets its redundancy back.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use indicatif::HumanBytes;
use slipring_apps::blobs::{BlobStatus, Census, DEFAULT_BUCKET};
use slipring_client::output::{note, say};

use super::cluster::Cluster;
use super::{Options, bar};
use crate::client::{BlobCommand, Client, NamedBlob, table};

pub(super) const NODES: u8 = 6;
const MEBIBYTE: usize = 1 << 20;
/// The time limit for each step without a progress of its own.
const PATIENCE: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn run(options: &Options, mut cluster: Cluster) -> anyhow::Result<()> {
    let client = Client::new(Some(&cluster.http_address(0)), false, Duration::from_secs(30));
    let (file, copy) = (cluster.path(0, "file"), cluster.path(0, "copy"));
    let blob = NamedBlob { name: "demo".to_owned(), bucket: DEFAULT_BUCKET.to_owned() };
    make(&file, options.mebibytes)?;
    note!("storing a file of {} MiB", options.mebibytes);
    client.put_blob(&file, &blob, Vec::new())?;
    let is_safe = |census: &Census| census.has_all_writes && census.moving == 0 && census.tolerates == 2;
    let mut steps = vec![("stored on six nodes", wait(&client, is_safe, |_| ())?)];
    while !cluster.status(0)?.stop_advice.wholeness.is_whole {
        std::thread::sleep(PAUSE);
    }
    note!("destroying nodes 5 and 6, with their disks");
    (4..6).try_for_each(|node| cluster.destroy(node))?;
    steps.push((
        "two nodes destroyed",
        wait(&client, |census| census.tolerates == 0 && census.degraded > 0, |_| ())?,
    ));
    let read_back = || {
        note!("reading the file back");
        ensure!(
            client.get_blob(&blob, &copy)?.is_some() && are_equal(&file, &copy)?,
            "the blob differs from the file"
        );
        Ok(())
    };
    read_back()?;
    let bar = bar(0, "rebuilding the shards on the four other nodes");
    let show = |census: &Census| {
        bar.set_length(census.extents);
        bar.set_position(census.extents - census.degraded);
    };
    steps.push(("repaired", wait(&client, |census| census.degraded + census.moving == 0, show)?));
    bar.finish();
    read_back()?;
    report(&steps)?;
    if !options.exit {
        BlobCommand::Status(crate::client::Waiting::default()).run(&client)?;
        let http = cluster.http_address(0);
        say!("\nThe cluster is still running. Try, for instance:");
        say!("  slipring blob sample demo --node http://{http}");
        say!("  curl -r 0-99 http://{http}/v1/blobs/blobs/demo | od -c");
        say!("Its dashboard is at http://{http}/");
        say!("Ctrl-C stops it and removes its data.");
        cluster.wait_for_interrupt();
    }
    Ok(())
}

fn make(file: &Path, mebibytes: u32) -> anyhow::Result<()> {
    let (mut file, mut part) = (File::create(file)?, vec![0; MEBIBYTE]);
    fastrand::fill(&mut part);
    for number in 0..mebibytes {
        part.rotate_left(1 + number as usize % 1000);
        file.write_all(&part)?;
    }
    Ok(())
}

fn are_equal(one: &Path, other: &Path) -> anyhow::Result<bool> {
    let mut files = [File::open(one)?, File::open(other)?];
    loop {
        let mut parts = [Vec::new(), Vec::new()];
        for (file, part) in files.iter_mut().zip(&mut parts) {
            file.take(MEBIBYTE as u64).read_to_end(part)?;
        }
        let [one, other] = parts;
        if one.is_empty() || one != other {
            return Ok(one == other);
        }
    }
}

/// Waits for a state of the bucket. The time limit begins again whenever the state changes.
fn wait(
    client: &Client,
    is_reached: impl Fn(&Census) -> bool,
    show: impl Fn(&Census),
) -> anyhow::Result<Census> {
    let (mut last, mut since) = (Census::default(), Instant::now());
    while since.elapsed() < PATIENCE {
        let status: BlobStatus = client.blob_status()?;
        if let Some(census) = status.buckets.into_iter().find(|census| census.is_current && *census != last) {
            show(&census);
            if is_reached(&census) {
                return Ok(census);
            }
            (last, since) = (census, Instant::now());
        }
        std::thread::sleep(PAUSE);
    }
    bail!("the blobs make no progress; their state is {last:?}")
}

fn report(steps: &[(&str, Census)]) -> anyhow::Result<()> {
    let mut table = table(&["step", "code", "nodes", "on their disks", "extents that lack shards"]);
    for (step, census) in steps {
        let (held, codes) =
            (census.held.values().sum::<u64>(), census.codes.keys().cloned().collect::<Vec<_>>());
        let disks = format!("{}, {:.2} times the file", HumanBytes(held), held as f64 / census.bytes as f64);
        let lacking = format!("{} of {}", census.degraded, census.extents);
        table.add_row([(*step).to_owned(), codes.join(", "), census.held.len().to_string(), disks, lacking]);
    }
    say!("{table}");
    say!("Both reads returned every byte of the file.");
    Ok(())
}
