//! Nodes that restart without a majority serve a bucket with one acknowledgement, and the cluster gets their writes later.

use bytes::Bytes;
use slipring_kv::{KV, Request, Response};
use slipring_model::{BucketId, BucketPolicy, Bug, Error, ErrorKind, Position};
use slipring_node::CallOptions;
use slipring_ring::{Change, Command, NodeChange, NodeState};
use slipring_storage::{Engine, RecordKey};

use super::{HOSTS, PATIENCE_MS, become_whole, key_of, node, perform, reports, require, set};
use crate::history::{BucketKind, Outcome};
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::world::{Size, World};

const NAME: &str = "everywhere";
/// In this time, a buffered write reaches the disks of all connected replicas, and a node notices that it is alone.
const SETTLING_MS: u64 = 1_500;
const RESTARTS: usize = 3;

/// A cluster with a bucket on all nodes.
struct Cluster<'w> {
    world: &'w mut World,
    bucket: BucketId,
}

fn run(course: fn(&mut Cluster<'_>) -> Result<(), Violation>, hosts: usize, seed: u64) -> Report {
    let world = World::new(seed, Size { founders: hosts, hosts }, None);
    run_world(world, Plan::default(), |world, _| course(&mut Cluster::form(world)?))
}

impl<'w> Cluster<'w> {
    fn form(world: &'w mut World) -> Result<Self, Violation> {
        let hosts = world.hosts.len();
        for host in &mut world.hosts {
            host.serves_alone = true;
        }
        form_cluster(world)?;
        become_whole(world)?;
        let mut cluster = Self { world, bucket: BucketId(0) };
        let name = NAME.parse().expect("the name is valid");
        cluster.propose(0, Command::CreateBucket { name, policy: BucketPolicy::everywhere() })?;
        cluster.wait_until("all hosts vote", |world| {
            world.layout_groups().all(|group| group.voters.len() == hosts)
        })?;
        cluster.world.run_for(SETTLING_MS)?;
        become_whole(cluster.world)?;
        cluster.bucket = node(cluster.world, 0)?.layout().bucket_named(NAME).expect("it was created").0;
        Ok(cluster)
    }

    fn wait_until(&mut self, what: &str, holds: impl FnMut(&mut World) -> bool) -> Result<(), Violation> {
        let is_so = self.world.run_until(3 * PATIENCE_MS, holds)?;
        require(is_so, "progress", || format!("waited in vain until {what}"))
    }

    fn propose(&mut self, host: usize, command: Command) -> Result<(), Violation> {
        let node = node(self.world, host)?;
        let applied = self.world.run_task(host, PATIENCE_MS, async move { node.propose(command).await })?;
        require(matches!(applied, Some(Ok(_))), "serving", || format!("a change of the layout: {applied:?}"))
    }

    fn start(&mut self, host: usize) -> Result<(), Violation> {
        self.world.start(host);
        self.wait_until("a node has started", |world| world.node(host).is_some())
    }

    fn cut_all_power(&mut self) -> Result<(), Violation> {
        self.world.run_for(SETTLING_MS)?;
        for host in 0..self.world.hosts.len() {
            self.world.kill(host, true);
        }
        Ok(())
    }

    fn reunite(&mut self) -> Result<(), Violation> {
        for host in 0..self.world.hosts.len() {
            self.start(host)?;
        }
        become_whole(self.world)?;
        self.world.run_for(2 * SETTLING_MS)
    }

    fn call(
        &mut self,
        host: usize,
        key: &str,
        request: Request,
        options: CallOptions,
    ) -> Result<Result<Response, Error>, Violation> {
        let (node, bucket) = (node(self.world, host)?, self.bucket);
        let key = Bytes::from(key.to_owned());
        let task = async move { node.call(&KV, bucket, key, request, options).await };
        let answer = self.world.run_task(host, PATIENCE_MS, task)?;
        answer.ok_or_else(|| Violation::new("serving", format!("host {host} does not answer")))
    }

    /// Sends a request that must succeed.
    fn ask(&mut self, host: usize, key: &str, request: Request) -> Result<Response, Violation> {
        let answer = self.call(host, key, request, CallOptions::default())?;
        answer.map_err(|error| Violation::new("serving", format!("{key} on host {host}: {error}")))
    }

    fn expect(&mut self, host: usize, key: &str, expected: Option<&str>) -> Result<(), Violation> {
        let found = self.ask(host, key, Request::Get)?;
        let is_right = matches!(&found, Response::Value(value)
            if value.as_ref().map(|found| &found.value[..]) == expected.map(str::as_bytes));
        require(is_right, "convergence", || format!("{key} on host {host} is {found:?}, not {expected:?}"))
    }

    fn expect_on_all(&mut self, key: &str, expected: Option<&str>) -> Result<(), Violation> {
        (0..self.world.hosts.len()).try_for_each(|host| self.expect(host, key, expected))
    }
}

/// A minority misses a deletion, and then restarts several times while the majority is down.
fn with_restarts(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let hosts = cluster.world.hosts.len();
    let first = cluster.world.seed as usize % hosts;
    let minority: Vec<usize> = (0..hosts / 2).map(|offset| (first + offset) % hosts).collect();
    let other = (first + hosts - 1) % hosts;
    for key in ["deleted by the majority", "deleted alone"] {
        cluster.ask(other, key, Request::set("old".into()))?;
    }
    cluster.world.run_for(SETTLING_MS)?;
    for host in &minority {
        cluster.world.kill(*host, false);
    }
    cluster.world.run_for(SETTLING_MS)?;
    cluster.ask(other, "deleted by the majority", Request::Delete { seen: None })?;
    cluster.ask(other, "counter", Request::Add { delta: 100 })?;

    let mut written = Vec::new();
    for restart in 0..RESTARTS {
        cluster.cut_all_power()?;
        for &host in &minority {
            cluster.start(host)?;
            let key = format!("written by {host} after restart {restart}");
            cluster.ask(host, &key, Request::set("new".into()))?;
            cluster.expect(host, &key, Some("new"))?;
            cluster.ask(host, "counter", Request::Add { delta: 1 })?;
            cluster.ask(host, "deleted alone", Request::Delete { seen: None })?;
            written.push(key);
        }
        cluster.world.run_for(SETTLING_MS)?;
        for &host in &minority {
            // By now it is connected to the rest of the minority, which must not hold its requests up.
            cluster.ask(host, "counter", Request::Add { delta: 1 })?;
            check_lone_node(cluster, host)?;
        }
    }

    cluster.reunite()?;
    cluster.wait_until("the tombstones are purged", |world| {
        (0..hosts).all(|host| reports(world, host, "slipring_tombstones_waiting 0").is_ok_and(|is_so| is_so))
    })?;
    cluster.expect_on_all("counter", Some(&(100 + 2 * written.len()).to_string()))?;
    cluster.expect_on_all("deleted by the majority", None)?;
    cluster.expect_on_all("deleted alone", None)?;
    written.iter().try_for_each(|key| cluster.expect_on_all(key, Some("new")))
}

/// A lone node is ready, but its copy counts towards no quorum that promises fresh reads.
fn check_lone_node(cluster: &mut Cluster<'_>, host: usize) -> Result<(), Violation> {
    let lone = node(cluster.world, host)?;
    require(!lone.is_agreed(), "drill", || format!("a majority has agreed to the start of host {host}"))?;
    // Only a task of the host reads its clock.
    let readiness = cluster.world.run_task(host, PATIENCE_MS, async move { lone.is_ready() })?;
    require(readiness == Some(Ok(())), "serving", || format!("host {host} is not ready: {readiness:?}"))?;

    let two_copies = CallOptions { read_acks: Some(2), ..CallOptions::default() };
    let read = cluster.call(host, "counter", Request::Get, two_copies)?;
    let is_rejected = read.as_ref().is_err_and(|error| error.kind == ErrorKind::Unavailable);
    require(is_rejected, "overlap", || format!("a read of two copies on host {host}: {read:?}"))?;

    let key = key_of(cluster.world, host, BucketKind::Single)?;
    let outcome = perform(cluster.world, host, BucketKind::Single, &key, set("new"))?;
    require(matches!(outcome, Outcome::Refused(_)), "overlap", || {
        format!("a write to the only copy on host {host}: {outcome:?}")
    })
}

/// A directory is rolled back, so a lone start repeats the incarnation of a start whose write the others have.
fn with_older_directory(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    // A leader that is rolled back would repeat entries of the layout group, which is another fault.
    let follows =
        |host: &usize| cluster.world.node(*host).is_some_and(|node| !node.layout_group().is_leading);
    let host = (0..HOSTS).find(follows).expect("only one host leads");
    cluster.world.host(host).copy_disks();
    cluster.world.kill(host, false);
    cluster.reunite()?;
    let here = CallOptions { stays_here: true, ..CallOptions::default() };
    let added = cluster.call(host, "counter", Request::Add { delta: 1 }, here)?;
    require(added.is_ok(), "serving", || format!("the first increment: {added:?}"))?;

    cluster.cut_all_power()?;
    cluster.world.host(host).disks.roll_back();
    cluster.start(host)?;
    cluster.ask(host, "counter", Request::Add { delta: 10 })?;
    // The next incarnation is above the registered one, so the cluster accepts the directory.
    cluster.cut_all_power()?;
    cluster.reunite()?;
    cluster.expect_on_all("counter", Some("11"))
}

/// A node is given up while it is down. It passes nothing on, and keeps what it has accepted alone.
fn with_lost_node(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let (lost, other) = (HOSTS - 1, 0);
    let changes =
        vec![Change { node: node(cluster.world, lost)?.id(), change: NodeChange::State(NodeState::Lost) }];
    cluster.world.kill(lost, false);
    cluster
        .wait_until("a running host leads", |world| world.layout_groups().any(|group| group.is_leading))?;
    cluster.world.run_for(SETTLING_MS)?;
    cluster.propose(other, Command::Change { changes, expected_epoch: None })?;
    // With some seeds the node is still listed when it returns, and with others it is removed.
    cluster.world.run_for(cluster.world.seed % 2 * PATIENCE_MS)?;
    for host in 0..lost {
        cluster.world.kill(host, false);
    }

    cluster.start(lost)?;
    cluster.ask(lost, "stranded", Request::set("new".into()))?;
    cluster.world.ledger.exclude(lost);
    for host in 0..lost {
        cluster.start(host)?;
    }
    cluster.wait_until("the lost node stops", |world| world.host(lost).process.is_none())?;
    cluster.expect(other, "stranded", None)?;

    let key = b"stranded";
    let at = RecordKey { bucket: cluster.bucket, position: Position::of(key), key };
    let mut is_kept = false;
    let read = cluster.world.host(lost).disks.cells.read(at, &mut |record| is_kept = record.is_some());
    require(read.is_ok() && is_kept, "no_lost_write", || "the lost node has removed its write".to_owned())
}

#[test]
fn minority_serves_after_restarts_and_converges() {
    for (hosts, seed) in [(3, 0), (3, 1), (3, 2), (5, 3)] {
        let report = run(with_restarts, hosts, seed);
        assert!(report.verdict.is_ok(), "{report}");
    }
}

#[test]
fn older_directory_repeats_no_dot() {
    for report in (0..2).map(|seed| run(with_older_directory, HOSTS, seed)) {
        assert!(report.verdict.is_ok(), "{report}");
    }
}

#[test]
fn repeated_dot_is_caught() {
    let planted = Bug("LoneStartRepeatsDots").plant();
    let report = run(with_older_directory, HOSTS, 0);
    drop(planted);
    assert!(report.verdict.as_ref().is_err_and(|violation| violation.checker == "convergence"), "{report}");
}

#[test]
fn lost_node_keeps_its_writes_to_itself() {
    for report in (0..4).map(|seed| run(with_lost_node, HOSTS, seed)) {
        assert!(report.verdict.is_ok(), "{report}");
    }
}
