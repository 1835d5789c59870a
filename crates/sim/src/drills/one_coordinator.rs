//! One coordinator: without a failure, each write of a key sees the previous ones, whatever the operator does.
//!
//! Clients of all hosts compete for the same keys. The links are uneven, so the nodes learn of each change at different times.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::Bug;
use slipring_ring::NodeState;

use super::{PATIENCE_MS, become_whole, node, require, set, write};
use crate::history::{Action, BucketKind};
use crate::operator;
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::{Size, World};

const HOSTS: usize = 4;
const BUCKET: BucketKind = BucketKind::Buffered;
const RULE: &str = "one_coordinator";
/// The most delay of a link, in simulated milliseconds. It is far below the time after which a peer counts as failed.
const DELAY_MS_MAX: u64 = 12;
/// The time for which the clients compete for one lock.
const CONTEST_MS: u64 = 40;
/// A counter lasts longer, so that all clients raise it several times.
const COUNTER_MS: u64 = 400;
/// The time in which a node removes the copies that it has given up. Until then it cannot receive them again.
const WIPE_MS: u64 = 1_200;
/// The keys of each command that are contested at the same time.
const LANES: usize = 2;
const INCREASE: &str =
    "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n";
/// Commands that never give two clients the same reply for a key, except nil. The key replaces `KEY`.
const COMMANDS: [&[&str]; 3] =
    [&["SET", "KEY", "1", "NX"], &["EVAL", INCREASE, "1", "KEY"], &["HINCRBY", "KEY", "field", "1"]];

/// What the operator does while the clients compete.
type Course = fn(&mut World, &Clients) -> Result<(), Violation>;

/// The clients of all hosts.
#[derive(Clone, Default)]
struct Clients(Arc<Mutex<Contest>>);

#[derive(Default)]
struct Contest {
    /// The hosts whose clients send commands.
    open_hosts: BTreeSet<usize>,
    /// Each key with each of its replies.
    replies: BTreeSet<String>,
    duplicates: Vec<String>,
    errors: Vec<String>,
}

impl Clients {
    fn start(&self, world: &mut World, host: usize) -> Result<(), Violation> {
        self.0.lock().open_hosts.insert(host);
        for (lane, command) in COMMANDS.repeat(LANES).into_iter().enumerate() {
            let mut redis =
                Redis::new(node(world, host)?, format!("rival-{host}-{lane}"), Arc::clone(&world.workload));
            let journal = Arc::clone(&world.journal);
            let contest = Arc::clone(&self.0);
            let key_ms = if command.contains(&"NX") { CONTEST_MS } else { COUNTER_MS };
            world.spawn_on(host, async move {
                while contest.lock().open_hosts.contains(&host) {
                    let key = format!("{lane}-{}", journal.now_ms() / key_ms);
                    let words: Vec<&str> =
                        command.iter().map(|word| if *word == "KEY" { &key } else { *word }).collect();
                    let reply = redis.ask_any(BUCKET.id(), &words).await;
                    contest.lock().record(&key, reply);
                    tokio::time::sleep(Duration::from_millis(CONTEST_MS - journal.now_ms() % CONTEST_MS))
                        .await;
                }
            });
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Violation> {
        let contest = self.0.lock();
        require(contest.duplicates.is_empty(), RULE, || {
            format!("two clients received {:?}", contest.duplicates)
        })?;
        require(contest.errors.is_empty(), "serving", || format!("{:?}", contest.errors))?;
        require(!contest.replies.is_empty(), "drill", || "no command was answered".to_owned())
    }
}

impl Contest {
    fn record(&mut self, key: &str, reply: Option<Result<Vec<String>, String>>) {
        let Some(Ok(words)) = reply else { return self.errors.push(format!("{key}: {reply:?}")) };
        for word in words {
            self.duplicates.extend(self.replies.replace(format!("{key}: {word}")));
        }
    }
}

fn run(course: Course, seed: u64, bug: Option<Bug>) -> Report {
    let _planted = bug.map(Bug::plant);
    let world = World::new(seed, Size { founders: HOSTS, hosts: HOSTS }, None);
    run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        become_whole(world)?;
        let mut rng = fastrand::Rng::with_seed(seed);
        let clients = Clients::default();
        for host in 0..HOSTS {
            for other in 0..HOSTS {
                world.network.slow(host, other, rng.u64(..=DELAY_MS_MAX));
            }
            clients.start(world, host)?;
        }
        course(world, &clients)?;
        world.run_for(10 * CONTEST_MS)?;
        clients.check()
    })
}

fn wait_until(world: &mut World, what: &str, holds: impl FnMut(&mut World) -> bool) -> Result<(), Violation> {
    require(world.run_until(3 * PATIENCE_MS, holds)?, "drill", || format!("waited in vain until {what}"))
}

fn carry_out_orders(world: &mut World) -> Result<(), Violation> {
    wait_until(world, "the layout has settled", |world| {
        world.orders.is_done() && world.layouts().all(|(_, layout)| !layout.is_moving())
    })
}

fn purge(world: &mut World, _: &Clients) -> Result<(), Violation> {
    let node = node(world, 0)?;
    for _ in 0..3 {
        let epoch = node.layout().epoch();
        write(world, 0, BUCKET, "deleted", set("value"))?;
        write(world, 0, BUCKET, "deleted", Action::Delete)?;
        wait_until(world, "a purge round has ended", |_| node.layout().epoch() > epoch)?;
    }
    Ok(())
}

fn drain(world: &mut World, _: &Clients) -> Result<(), Violation> {
    for state in [NodeState::Drained, NodeState::Active] {
        world.run_for(WIPE_MS)?;
        operator::set_state(world, HOSTS - 1, state);
        carry_out_orders(world)?;
    }
    Ok(())
}

/// The node with the only copy usually writes without a word to any peer.
fn drain_only_copies(world: &mut World, clients: &Clients) -> Result<(), Violation> {
    operator::set_copies(world, BUCKET.id().0, 1);
    carry_out_orders(world)?;
    drain(world, clients)
}

fn split(world: &mut World, _: &Clients) -> Result<(), Violation> {
    for _ in 0..2 {
        operator::split(world);
        carry_out_orders(world)?;
        world.run_for(10 * CONTEST_MS)?;
    }
    Ok(())
}

fn restart(world: &mut World, clients: &Clients) -> Result<(), Violation> {
    for host in 0..HOSTS {
        clients.0.lock().open_hosts.remove(&host);
        let node = node(world, host)?;
        world.host(host).is_stopping = true;
        let stopped = world.run_task(host, PATIENCE_MS, async move { node.shutdown().await })?;
        require(stopped == Some(Ok(())), "drill", || format!("host {host} stops with {stopped:?}"))?;
        world.kill(host, false);
        world.run_for(500)?;
        world.start(host);
        wait_until(world, "the host is back", |world| world.node(host).is_some())?;
        become_whole(world)?;
        clients.start(world, host)?;
    }
    Ok(())
}

const COURSES: [(&str, Course); 5] = [
    ("purge", purge),
    ("drain", drain),
    ("only copies", drain_only_copies),
    ("split", split),
    ("restart", restart),
];

#[test]
fn writes_of_a_key_see_each_other_during_planned_changes() {
    for (name, course) in COURSES {
        let report = run(course, 0, None);
        assert!(report.verdict.is_ok(), "{name}: {report}");
    }
}

#[test]
fn second_coordinator_is_caught_in_moves_and_restarts() {
    let courses: [(&str, Course); 2] = [("drain", drain), ("restart", restart)];
    for (name, course) in courses {
        let mut verdicts = (0..20).map(|seed| run(course, seed, Some(Bug("SecondCoordinator"))).verdict);
        assert!(verdicts.any(|verdict| verdict.is_err_and(|violation| violation.checker == RULE)), "{name}");
    }
}
