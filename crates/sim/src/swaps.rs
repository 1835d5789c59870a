//! Runs in which Redis clients on every host read, write, flush and swap two strong databases, which they know only by number.
//!
//! The whole history must be linearizable, and each host must swap and read again after the faults.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use slipring_model::{BucketId, BucketPolicy, Bug};
use slipring_node::BucketLabels;
use slipring_ring::Layout;
use tokio::time::sleep;

use crate::check::linearizable::Verdict;
use crate::check::linearizable::databases::{self, Command, Database, Sent};
use crate::collections::console::{Console, Exchange, Log};
use crate::drills::{become_whole, node, require};
use crate::faults;
use crate::guest::GuestClient;
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{Options, form_cluster, heal, inject_faults, run_each, run_world};
use crate::violation::Violation;
use crate::world::{Size, World};

/// The numbers differ from the ids of the buckets, so a node that confuses them fails.
const NUMBERS: [u32; 2] = [20, 21];
const SWAP: [&str; 3] = ["SWAPDB", "20", "21"];
/// With two shards, each has one of these keys.
const KEYS: [&str; 2] = ["a", "b"];
const SET_SCRIPT: &str = "return redis.call('SET', KEYS[1], ARGV[1])";
const WORKERS_PER_HOST: usize = 2;
/// The pause before each command of a worker, and before each swap of a host, in simulated milliseconds.
const WORK_REST_MS: Range<u64> = 5..70;
const SWAP_REST_MS: Range<u64> = 50..2_500;
/// The longest time for which a started host has no clients.
const RESTART_MS: u64 = 10;
/// The time for a step without faults.
const PATIENCE_MS: u64 = 60_000;
/// The time in which an abandoned fence ends: an election, and four request timeouts.
const LIFT_MS: u64 = 15_000;
/// The commands before and after an unexplained one that its story shows.
const STORY_COMMANDS: usize = 40;

/// The last step of a swap that its host lives to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastStep {
    /// The fence is raised.
    Raise,
    /// The fence is sealed.
    Seal,
}

/// Runs one seed. The same seed, options and bug give the same report.
#[must_use]
pub fn run(seed: u64, options: &Options, bug: Option<Bug>) -> Report {
    let founders = options.founders(seed);
    let plan = options.plan.clone().unwrap_or_else(|| Plan::draw_swaps(seed, founders, options.storm_ms));
    let planted = bug.map(Bug::plant);
    let world = World::new(seed, Size { founders, hosts: plan.hosts(founders) }, None);
    let log = Log::default();
    let mut report = run_world(world, plan, |world, plan| {
        form_cluster(world)?;
        create_databases(world)?;
        storm(world, plan, options.storm_ms, &log)?;
        faults::end_all(world);
        let healed = heal::settle(world).and_then(|()| serve_again(world, &log));
        // A wrong answer tells more than a cluster that does not heal.
        apply_rules(world, &log.lock()).and(healed)
    });
    drop(planted);
    report.operations += log.lock().len();
    report
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(
    seeds: Range<u64>,
    threads: usize,
    options: &Options,
    bug: Option<Bug>,
    each: impl FnMut(Report) + Send,
) {
    run_each(seeds, threads, |seed| run(seed, options, bug), each);
}

/// Kills a host within its swap. The other two must lift the fence, and serve the unswapped databases without it.
///
/// With an even seed, that host leads the layout group.
#[must_use]
pub fn run_abandoned(seed: u64, last_step: LastStep) -> Report {
    let hosts = 3;
    let world = World::new(seed, Size { founders: hosts, hosts }, None);
    let log = Log::default();
    run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        create_databases(world)?;
        let leads = |host: &usize| {
            world.node(*host).is_some_and(|node| node.layout_group().leader == Some(node.id()))
        };
        let victim = ((0..hosts).find(leads).unwrap_or(0) + usize::from(seed % 2 == 1)) % hosts;
        ask_until_served(world, victim, &log, &["SET", "a", "unswapped"])?;
        abandon_swap(world, victim, last_step, &log)?;
        for host in (0..hosts).filter(|host| *host != victim) {
            let value = ask_until_served(world, host, &log, &["GET", "a"])?;
            require(value == ["unswapped"], "linearizable", || format!("host {host} reads {value:?}"))?;
            ask_until_served(world, host, &log, &["SET", "b", "later"])?;
        }
        world.start(victim);
        let is_back = world.run_until(PATIENCE_MS, |world| world.node(victim).is_some())?;
        require(is_back, "serving", || format!("host {victim} does not start"))?;
        become_whole(world)?;
        serve_again(world, &log)?;
        apply_rules(world, &log.lock())
    })
}

/// Returns once the other hosts have lifted the fence.
fn abandon_swap(world: &mut World, victim: usize, last_step: LastStep, log: &Log) -> Result<(), Violation> {
    let mut console = first_database(world, victim, log)?;
    world.spawn_on(victim, async move { drop(console.ask(&SWAP).await) });
    let has_step = |layout: &Layout| {
        layout.label_fences().running().is_some_and(|fence| fence.is_sealed == (last_step == LastStep::Seal))
    };
    let is_reached = world.run_until(PATIENCE_MS, |world| world.layouts().any(|(_, now)| has_step(&now)))?;
    require(is_reached, "progress", || format!("the swap does not reach {last_step:?}"))?;
    world.kill(victim, false);
    let is_left = world.run_until(LIFT_MS, |world| world.layouts().all(|(_, now)| has_step(&now)))?;
    require(is_left, "progress", || "the dead host has left no fence".to_owned())?;
    let is_lifted = world
        .run_until(LIFT_MS, |world| world.layouts().all(|(_, now)| now.label_fences().running().is_none()))?;
    require(is_lifted, "serving", || "nobody lifts the abandoned fence".to_owned())
}

/// A new client of the first database.
fn first_database(world: &World, host: usize, log: &Log) -> Result<Console, Violation> {
    let name = format!("client-{host}.{}", log.lock().len());
    let client = GuestClient::new(node(world, host)?, name, 0, Arc::clone(&world.workload));
    let mut console = Console::new(&client, log, false);
    console.bucket = BucketId(NUMBERS[0]);
    Ok(console)
}

/// Repeats a command in the first database until it succeeds. Returns its reply.
fn ask_until_served(
    world: &mut World,
    host: usize,
    log: &Log,
    words: &'static [&'static str],
) -> Result<Vec<String>, Violation> {
    let mut console = first_database(world, host, log)?;
    let reply = world.run_task(host, PATIENCE_MS, async move { insist(&mut console, words).await })?;
    reply.ok_or_else(|| Violation::new("serving", format!("host {host} does not serve {words:?}")))
}

fn create_databases(world: &mut World) -> Result<(), Violation> {
    for number in NUMBERS {
        let shards = if number == NUMBERS[1] && world.seed % 2 == 1 { 2 } else { 1 };
        let policy = BucketPolicy::strong().with_shards(shards);
        let name = format!("database-{number}").parse().expect("the name is valid");
        let first = node(world, 0)?;
        let create = async move { BucketLabels(&first).create(name, policy, number).await };
        let created = world.run_task(0, PATIENCE_MS, create)?;
        require(created == Some(Ok(())), "forming", || format!("database {number}: {created:?}"))?;
    }
    become_whole(world)
}

/// Carries out the plan, and gives each new process its clients.
fn storm(world: &mut World, plan: &Plan, storm_ms: u64, log: &Log) -> Result<(), Violation> {
    let end_ms = world.journal.now_ms() + storm_ms;
    inject_faults(world, plan, 0)?;
    let mut rng = Rng::with_seed(world.seed);
    let mut served_lives = BTreeMap::new();
    while world.journal.now_ms() < end_ms {
        for host in world.members() {
            let life = world.host(host).lives();
            let Some(node) = world.node(host) else { continue };
            if served_lives.insert(host, life) == Some(life) {
                continue;
            }
            for index in 0..=WORKERS_PER_HOST {
                let name = format!("client-{host}.{life}.{index}");
                let client = GuestClient::new(node.clone(), name, rng.u64(..), Arc::clone(&world.workload));
                let console = Console::new(&client, log, false);
                // A swap may wait for seconds, and the reads and writes of its host must go on meanwhile.
                match index {
                    0 => world.spawn_on(host, swap(console, client.rng, end_ms)),
                    _ => world.spawn_on(host, work(console, client.rng, end_ms)),
                }
            }
        }
        world.run_for(RESTART_MS)?;
    }
    Ok(())
}

async fn swap(mut console: Console, mut rng: Rng, end_ms: u64) {
    loop {
        sleep(Duration::from_millis(rng.u64(SWAP_REST_MS))).await;
        if console.now_ms() >= end_ms {
            return;
        }
        select_any(&mut console, &mut rng);
        console.ask(&SWAP).await;
    }
}

async fn work(mut console: Console, mut rng: Rng, end_ms: u64) {
    while console.now_ms() < end_ms {
        select_any(&mut console, &mut rng);
        let key = rng.choice(KEYS).expect("there are keys");
        let value = console.fresh();
        let words: &[&str] = match rng.u8(..40) {
            0 => &["FLUSHDB"],
            1..11 => &["SET", key, &value],
            11..15 => &["EVAL", SET_SCRIPT, "1", key, &value],
            _ => &["GET", key],
        };
        console.ask(words).await;
        sleep(Duration::from_millis(rng.u64(WORK_REST_MS))).await;
    }
}

/// A console keeps one connection for each number, so the connection outlives many swaps.
fn select_any(console: &mut Console, rng: &mut Rng) {
    console.bucket = BucketId(rng.choice(NUMBERS).expect("there are numbers"));
}

/// Lets each member read all keys, and swap.
fn serve_again(world: &mut World, log: &Log) -> Result<(), Violation> {
    for host in world.members() {
        let client =
            GuestClient::new(node(world, host)?, format!("last-{host}"), 0, Arc::clone(&world.workload));
        let mut console = Console::new(&client, log, true);
        let served = async move {
            for number in NUMBERS {
                console.bucket = BucketId(number);
                for key in KEYS {
                    insist(&mut console, &["GET", key]).await;
                }
            }
            insist(&mut console, &SWAP).await;
        };
        let is_served = world.run_task(host, PATIENCE_MS, served)?.is_some();
        require(is_served, "serving", || {
            let last = log.lock().iter().rfind(|exchange| exchange.answer.is_some()).map(Exchange::to_string);
            format!("host {host} does not serve after the faults: {}", last.unwrap_or_default())
        })?;
    }
    Ok(())
}

async fn insist(console: &mut Console, words: &[&str]) -> Vec<String> {
    loop {
        if let Some(reply) = console.ask(words).await {
            return reply;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

fn apply_rules(world: &World, log: &[Exchange]) -> Result<(), Violation> {
    let mut history = Vec::new();
    for (place, exchange) in log.iter().enumerate() {
        let is_postponed = matches!(&exchange.answer, Some((_, Err(error))) if error.starts_with("TRYAGAIN"));
        if !is_postponed {
            exchange.check_error()?;
        }
        if exchange.word(0) == "SWAPDB" && !exchange.is_last {
            let name = match exchange.done() {
                Some(_) => "swaps",
                None if exchange.is_rejected() => "swaps rejected",
                None => "swaps with an unknown outcome",
            };
            world.journal.count(name, 1);
        }
        history.extend(sent(place, exchange));
    }
    match databases::check(&history) {
        Verdict::Linearizable => world.journal.count("histories linearizable", 1),
        Verdict::Undecided => world.journal.count("histories undecided", 1),
        Verdict::Broken { stuck_at } => {
            return Err(Violation::new("linearizable", story(log, stuck_at.unwrap_or(0))));
        }
    }
    Ok(())
}

/// `None` if the command says nothing about the data.
fn sent(place: usize, exchange: &Exchange) -> Option<Sent<'_>> {
    let database = if exchange.database == NUMBERS[0] { Database::First } else { Database::Second };
    let command = match exchange.word(0) {
        _ if exchange.is_rejected() => return None,
        "GET" => {
            let (_, reply) = exchange.done()?;
            Command::Get { database, key: exchange.word(1), found: reply.first().map(String::as_str) }
        }
        "SET" => Command::Set { database, key: exchange.word(1), value: exchange.word(2) },
        "EVAL" => Command::Set { database, key: exchange.word(3), value: exchange.word(4) },
        "FLUSHDB" => Command::Flush(database),
        "SWAPDB" => Command::Swap,
        other => unreachable!("no client sends {other}"),
    };
    Some(Sent {
        place,
        start_ms: exchange.asked_ms,
        end_ms: exchange.done().map(|(at_ms, _)| at_ms),
        command,
    })
}

/// The commands around the one that no order explains, and all swaps.
fn story(log: &[Exchange], stuck_at: usize) -> String {
    let line = |exchange: &Exchange| format!("\n  in database {}, {exchange}", exchange.database);
    let is_shown = |(place, exchange): &(usize, &Exchange)| {
        place.abs_diff(stuck_at) <= STORY_COMMANDS || exchange.word(0) == "SWAPDB"
    };
    let shown: String = log.iter().enumerate().filter(is_shown).map(|(_, exchange)| line(exchange)).collect();
    format!("no order explains:{}\namong:{shown}", log.get(stuck_at).map(line).unwrap_or_default())
}
