//! What the growth of a bucket with `shards=auto` costs its programs.

use std::thread::scope;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::jobs::Framework;
use crate::figures::{CPU, ERRORS, Figures, RATE, Spread};
use crate::measure::{Shape, fill, join, settle, timed_load, while_repeating};
use crate::nodes::{
    bucket, has_all_voters, is_at_rest, is_settled, metric, wait_until_over, wait_until_settled,
};
use crate::processes::retry;
use crate::protocol::{Operation, Protocol};
use crate::setup::Size;
use crate::system::Server;

/// The buckets take turns, so that a slow phase of the machine hits both.
const TURNS: usize = 3;
const SESSION: Operation = Operation::Write("SET session:{key} {value:4000}");
const LARGE_VALUE: Operation = Operation::Write("SET large:{key} {value:100000}");
const FILLING_CONNECTIONS: usize = 4;
/// Advice may name only the keys of one framework at a time.
const ADVICES_MAX: usize = 3;

/// The same load on a bucket with eight shards, and on one with a single shard.
pub(crate) fn beside_one(
    server: &mut Server,
    operation: Operation,
    shape: Shape,
    together: &str,
    size: Size,
) -> Result<Figures> {
    let eight = server.create_bucket("eight", "strong", &["shards=8", &format!("together={together}")])?;
    server.command(&["bucket", "set", "eight", "--set", "shards=auto"])?;
    server.wait_for_voters("eight", 8)?;
    let mut turns = [Vec::new(), Vec::new()];
    for _ in 0..TURNS {
        for (database, figures) in [0, eight].into_iter().zip(&mut turns) {
            server.endpoint.protocol = Protocol::Redis { database, replicas: 0 };
            figures.push(timed_load(server, operation, shape, size)?);
        }
    }
    let mut figures = Figures::default();
    for name in [CPU, RATE] {
        let median = |turns: &Vec<Figures>| {
            Spread::of(turns.iter().filter_map(|turn| turn.get(name))).map_or(f64::NAN, |all| all.median)
        };
        let [one, eight] = turns.each_ref().map(median);
        figures.add(format!("one: {name}"), one);
        figures.add(format!("eight: {name}"), eight);
        figures.add(format!("eight / one: {name}"), eight / one);
    }
    figures.add(ERRORS, turns.iter().flatten().map(Figures::errors).sum::<usize>() as f64);
    figures.notes.extend(turns.into_iter().flatten().flat_map(|turn| turn.notes).take(1));
    Ok(figures)
}

/// The CPU time of a job on three nodes, on six, and after the owner has followed the advice of `status`.
pub(crate) fn jobs_while_growing(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, SESSION, FILLING_CONNECTIONS, size.keys)?;
    let mut figures = Figures::default();
    add_jobs(&mut figures, "three nodes", server, size)?;
    for _ in 0..3 {
        server.add_node()?;
    }
    let server = &*server;
    let mut advice = under_jobs(server, size, || next_advice(server))?;
    add_jobs(&mut figures, "six nodes", server, size)?;
    let began = Instant::now();
    for _ in 0..ADVICES_MAX {
        let Some(rules) = advice else { break };
        figures.notes.push(format!("status has advised together={rules}"));
        advice = under_jobs(server, size, || {
            server.command(&[
                "bucket",
                "convert",
                "default",
                "--set",
                &format!("together={rules}"),
                "--wait",
            ])?;
            next_advice(server)
        })?;
    }
    ensure!(advice.is_none(), "the split still waits");
    figures.add("until the bucket has spread, s", began.elapsed().as_secs_f64());
    add_jobs(&mut figures, "with the advice", server, size)?;
    Ok(figures)
}

/// Waits until `status` advises rules, or else until the bucket has spread over all nodes.
fn next_advice(server: &Server) -> Result<Option<String>> {
    let advice = || -> Result<Option<String>> {
        let status = bucket(server.first_node()?, "default")?;
        Ok(status.pointer("/held_split/together").and_then(Value::as_str).map(str::to_owned))
    };
    wait_until_over(|| {
        let has_spread = nodes_with_data(server)? == server.nodes.len();
        Ok((has_spread || advice()?.is_some()) && is_at_rest(&server.nodes, "default")?)
    })?;
    if nodes_with_data(server)? == server.nodes.len() { Ok(None) } else { advice() }
}

fn nodes_with_data(server: &Server) -> Result<usize> {
    let mut count = 0;
    for node in &server.nodes {
        count += usize::from(metric([node], "slipring_shard_replicas ")? > 0.0);
    }
    Ok(count)
}

/// Both frameworks work in bursts meanwhile, and fail at any error.
fn under_jobs<T>(server: &Server, size: Size, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let port = server.endpoint.first()?.port();
    let both = || {
        scope(|scope| {
            let other = scope.spawn(|| Framework::Sidekiq.run(port, size.time / 5));
            Framework::BullMq.run(port, size.time / 5)?;
            join(other).map(drop)
        })
    };
    while_repeating(Duration::from_secs(1), both, work)
}

/// A program may have the address of any of the first nodes, and only one of them leads its shard. So each gets a turn.
fn add_jobs(figures: &mut Figures, step: &str, server: &Server, size: Size) -> Result<()> {
    // The removal of data that has moved away must not count as the cost of jobs.
    let began = Instant::now();
    wait_until_over(|| server.processes.are_idle())?;
    figures.add(format!("{step}: until the nodes are idle, s"), began.elapsed().as_secs_f64());
    for framework in [Framework::BullMq, Framework::Sidekiq] {
        let mut sum = 0.0;
        for (number, node) in (1..).zip(server.nodes.iter().take(server.setup.nodes)) {
            let turn = framework.measure_through(server, node.redis.port(), size)?;
            let cpu = turn.get(CPU).context("a load has a cost")?;
            figures.add(format!("{step}: {framework:?} through node {number}, {CPU}"), cpu);
            sum += cpu;
        }
        figures.add(format!("{step}: {framework:?}, mean {CPU}"), sum / server.setup.nodes as f64);
    }
    figures.add(format!("{step}: nodes with data"), nodes_with_data(server)? as f64);
    Ok(())
}

/// The time in which a new node takes over the replica of a drained one, and then the time to refill that replica after its loss.
pub(crate) fn move_and_refill(server: &mut Server, size: Size) -> Result<Figures> {
    server.command(&["bucket", "set", "default", "--set", "shards=1"])?;
    fill(server, LARGE_VALUE, 1, size.keys)?;
    settle(server)?;
    let status = bucket(server.first_node()?, "default")?;
    let bytes = status.pointer("/shards/0/bytes").and_then(Value::as_f64).context("a shard has a size")?;
    let mut figures = Figures::default();
    figures.add("size, MB", bytes / 1e6);
    let mut add_time = |step: &str, began: Instant| {
        let seconds = began.elapsed().as_secs_f64();
        figures.add(format!("{step}, s"), seconds);
        figures.add(format!("{step}, MB/s"), bytes / 1e6 / seconds);
    };

    let drained = server.nodes.get(1).context("the row has three nodes")?.peer.clone();
    let began = Instant::now();
    server.add_node()?;
    server.command(&["drain", &drained])?;
    wait_until_settled(&server.nodes)?;
    add_time("move", began);

    // The drained node must have removed its former replica, or that work would count as part of the refill.
    wait_until_over(|| server.processes.are_idle())?;
    let lost = server.nodes.pop().context("a node has joined")?;
    ensure!(metric([&lost], "slipring_shard_replicas ")? > 0.0, "the new node has no replica to lose");
    server.processes.stop_last()?;
    retry(|| server.command(&["replace", &lost.peer, "--by", &drained]))?;
    let began = Instant::now();
    wait_until_over(|| {
        Ok(is_settled(&server.nodes)? && has_all_voters(server.first_node()?, "default", 1, 3)?)
    })?;
    add_time("refill", began);
    ensure!(nodes_with_data(server)? == 3, "the replica is not refilled");
    Ok(figures)
}
