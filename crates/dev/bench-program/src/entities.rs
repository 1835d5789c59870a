//! The loads of the rows `entities`: a counter beside some text, as an entity or in a Lua script, and alarms.
//!
//! | load | work | the time in its answer |
//! |---|---|---|
//! | `fill-N` | gives each key a state of N bytes | its duration |
//! | `write` | increments the counters of random keys | its duration |
//! | `alarms-far` | sets an alarm for tomorrow on each key | its duration |
//! | `alarms-burst` | sets all alarms within one second, which begins after SECONDS | from that beginning to the last run of `wake` |
//! | `alarms-single` | sets one alarm after the other | the 99th percentile of their lateness |

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use redis::AsyncConnectionConfig;
use redis::aio::MultiplexedConnection;
use serde::{Deserialize, Serialize};
use slipring_core::entity::Entities;
use slipring_core::prelude::{Entity, EntityContext, Node};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{Order, Tally};

const NODES: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);
const SECOND: Duration = Duration::from_secs(1);
/// The delay of a single alarm. The shard is idle when it is due.
const SINGLE_DELAY: Duration = Duration::from_millis(50);
/// Does what [`Counter::write`] does. Its argument is the new text, or empty.
const SCRIPT: &str = "local stored = redis.call('GET', KEYS[1]) \
                      local state = stored and cmsgpack.unpack(stored) or {count = 0, text = ''} \
                      if ARGV[1] ~= '' then state.text = ARGV[1] end state.count = state.count + 1 \
                      redis.call('SET', KEYS[1], cmsgpack.pack(state)) return state.count";

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    count: u64,
    text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    woken: Option<SystemTime>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Increment { text: String },
    Arm(SystemTime),
}

impl Entity for Counter {
    const NAME: &'static str = "counters";
    type Query = ();
    type Answer = Option<SystemTime>;
    type Command = Command;
    type Reply = u64;

    fn read(&self, (): ()) -> Option<SystemTime> {
        self.woken
    }

    fn write(&mut self, command: Command, context: &mut EntityContext) -> u64 {
        match command {
            Command::Increment { text } if text.is_empty() => {}
            Command::Increment { text } => self.text = text,
            Command::Arm(time) => {
                self.woken = None;
                context.wake_at(time);
            }
        }
        self.count += 1;
        self.count
    }

    fn wake(&mut self, context: &mut EntityContext) {
        self.woken = Some(context.now());
    }
}

/// The store as one task uses it.
enum Session {
    Embedded(Entities<Counter>),
    Remote { connection: MultiplexedConnection, script: String },
}

pub(crate) fn embed(runtime: &Runtime, folder: &str, peers: &[String]) -> Result<()> {
    let builder = peers.iter().fold(Node::builder(folder), |builder, peer| builder.join(peer));
    let node = runtime.block_on(builder.entity::<Counter>().start())?;
    println!("{}", node.addresses().peer);
    let mut counters = None;
    serve(runtime, async || {
        if counters.is_none() {
            counters = Some(node.entities().await?);
            node.wait_until_whole(NODES).await;
        }
        counters.clone().map(Session::Embedded).context("the bucket exists")
    })?;
    Ok(runtime.block_on(node.shutdown())?)
}

pub(crate) fn connect(runtime: &Runtime, address: &str) -> Result<()> {
    let client = redis::Client::open(format!("redis://{address}"))?;
    println!("{address}");
    let config = AsyncConnectionConfig::new().set_response_timeout(Some(TIMEOUT));
    // `WAIT` blocks its connection, so each task needs its own.
    serve(runtime, async || {
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        let script = redis::cmd("SCRIPT").arg("LOAD").arg(SCRIPT).query_async(&mut connection).await?;
        Ok(Session::Remote { connection, script })
    })
}

fn serve(runtime: &Runtime, mut open: impl AsyncFnMut() -> Result<Session>) -> Result<()> {
    for line in std::io::stdin().lines() {
        let order: Order = line?.parse()?;
        let sessions = (0..order.tasks).map(|_| runtime.block_on(open())).collect::<Result<_>>()?;
        let (tally, time) = runtime.block_on(run(&order, sessions))?;
        tally.print(time);
    }
    Ok(())
}

async fn run(order: &Order, sessions: Vec<Session>) -> Result<(Tally, Duration)> {
    let began = Instant::now();
    let keys = order.keys;
    let tally = match (order.load.as_str(), sessions.first()) {
        ("write", _) => increment_until(sessions, keys, began + order.time).await,
        ("alarms-far", _) => write_each(sessions, keys, |_| Command::Arm(SystemTime::now() + DAY)).await,
        ("alarms-burst", Some(Session::Embedded(counters))) => {
            return burst(&counters.clone(), sessions, keys, SystemTime::now() + order.time).await;
        }
        ("alarms-single", Some(Session::Embedded(counters))) => return single(counters, keys).await,
        (load, _) => {
            let bytes: usize =
                load.strip_prefix("fill-").with_context(|| format!("{load:?} is no load here"))?.parse()?;
            let text = move || std::iter::repeat_with(fastrand::alphanumeric).take(bytes).collect();
            write_each(sessions, keys, move |_| Command::Increment { text: text() }).await
        }
    };
    Ok((tally, began.elapsed()))
}

async fn increment_until(sessions: Vec<Session>, keys: usize, end: Instant) -> Tally {
    let mut running = JoinSet::new();
    for mut session in sessions {
        running.spawn(async move {
            let mut tally = Tally::default();
            while Instant::now() < end {
                tally.count(
                    session.write(fastrand::usize(..keys), Command::Increment { text: String::new() }).await,
                );
            }
            tally
        });
    }
    Tally::sum(running.join_all().await)
}

async fn write_each(
    sessions: Vec<Session>,
    keys: usize,
    command: impl Fn(usize) -> Command + Copy + Send + 'static,
) -> Tally {
    let tasks = sessions.len();
    let mut running = JoinSet::new();
    for (task, mut session) in sessions.into_iter().enumerate() {
        running.spawn(async move {
            let mut tally = Tally::default();
            for key in (task..keys).step_by(tasks) {
                tally.count(session.write(key, command(key)).await);
            }
            tally
        });
    }
    Tally::sum(running.join_all().await)
}

async fn burst(
    counters: &Entities<Counter>,
    sessions: Vec<Session>,
    keys: usize,
    start: SystemTime,
) -> Result<(Tally, Duration)> {
    let tally =
        write_each(sessions, keys, move |key| Command::Arm(start + SECOND.mul_f64(key as f64 / keys as f64)))
            .await;
    ensure!(
        SystemTime::now() < start,
        "the first alarms were due before the last were set; give the load more seconds"
    );
    // The last alarm runs last, so the other reads do not compete with the alarms.
    let mut last = start;
    for key in (0..keys).rev() {
        last = last.max(woken(counters, key, start + TIMEOUT).await?);
    }
    Ok((tally, last.duration_since(start)?))
}

async fn single(counters: &Entities<Counter>, count: usize) -> Result<(Tally, Duration)> {
    let mut lateness = Vec::new();
    for key in 0..count {
        let due = SystemTime::now() + SINGLE_DELAY;
        counters.write(name_of(key), Command::Arm(due)).await?;
        sleep(2 * SINGLE_DELAY).await;
        lateness.push(woken(counters, key, due + TIMEOUT).await?.duration_since(due).unwrap_or_default());
    }
    lateness.sort();
    let p99 = *lateness.get(count * 99 / 100).context("the load needs keys")?;
    Ok((Tally { operations: count, ..Tally::default() }, p99))
}

/// The time at which the alarm of a key has run.
async fn woken(counters: &Entities<Counter>, key: usize, deadline: SystemTime) -> Result<SystemTime> {
    loop {
        if let Some(time) = counters.read(name_of(key), ()).await? {
            return Ok(time);
        }
        ensure!(SystemTime::now() < deadline, "an alarm has not run");
        sleep(SINGLE_DELAY).await;
    }
}

fn name_of(key: usize) -> String {
    format!("key:{key:012}")
}

impl Session {
    async fn write(&mut self, key: usize, command: Command) -> Result<()> {
        match (self, command) {
            (Self::Embedded(counters), command) => _ = counters.write(name_of(key), command).await?,
            (Self::Remote { connection, script }, Command::Increment { text }) => {
                let mut pipeline = redis::pipe();
                pipeline.cmd("EVALSHA").arg(script.as_str()).arg(1).arg(name_of(key)).arg(text);
                pipeline.cmd("WAIT").arg(1).arg(0);
                pipeline.exec_async(connection).await?;
            }
            (Self::Remote { .. }, Command::Arm(_)) => bail!("a Redis server has no alarms"),
        }
        Ok(())
    }
}
