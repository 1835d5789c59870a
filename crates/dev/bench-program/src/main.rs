//! The program of the benchmark rows `embedded` and `library`. It keeps its data in an embedded node, or in a server through a Redis client.
//!
//! Its arguments are `node FOLDER [PEER]` for the bucket `default`, `buffered FOLDER [PEER]` for a quorum bucket that does not
//! sync each write, or `client ADDRESS`. It prints an address when it is ready. Then each line of its input,
//! `LOAD TASKS KEYS SECONDS`, runs a load, and gets the answer `OPERATIONS ERRORS SECONDS [FIRST ERROR]`.
//!
//! With `entities FOLDER [PEER]` or `scripts ADDRESS`, it runs the loads of the module `entities` instead.
//!
//! The benchmark also runs the last release's program, so `node` and the load `set` must keep their meaning.

mod entities;
mod store;

use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use slipring_core::prelude::Bytes;
use tokio::task::JoinSet;

use store::{Load, Session, Store};

const VALUE_BYTES: usize = 100;
/// Values are slices of this many random bytes, so that they cost nothing to make, and do not compress.
const RANDOM_BYTES: usize = 4 << 20;
/// The number of operations that a task runs between two readings of the clock.
const OPERATIONS_PER_ROUND: usize = 16;
/// The cluster may still be forming while the keys are written.
const FILL_ATTEMPTS_MAX: usize = 600;
const FILL_PAUSE: Duration = Duration::from_millis(100);

/// One line of the input.
struct Order {
    load: String,
    tasks: usize,
    keys: usize,
    time: Duration,
}

struct Data {
    keys: Vec<Bytes>,
    random: Bytes,
}

#[derive(Default)]
struct Tally {
    operations: usize,
    errors: usize,
    first_error: Option<String>,
}

fn main() -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let store = match arguments.as_slice() {
        [mode, folder, peers @ ..] if mode == "entities" => return entities::embed(&runtime, folder, peers),
        [mode, address] if mode == "scripts" => return entities::connect(&runtime, address),
        [mode, folder, peers @ ..] if mode == "node" => runtime.block_on(Store::embed(folder, peers))?,
        [mode, folder, peers @ ..] if mode == "buffered" => {
            runtime.block_on(Store::embed_buffered(folder, peers))?
        }
        [mode, address] if mode == "client" => Store::remote(address)?,
        _ => bail!("the arguments are `node FOLDER [PEER]`, `buffered FOLDER [PEER]` or `client ADDRESS`"),
    };
    println!("{}", store.address());

    let mut random = vec![0; RANDOM_BYTES];
    fastrand::fill(&mut random);
    let mut data = Arc::new(Data { keys: Vec::new(), random: random.into() });
    for line in std::io::stdin().lines() {
        let Order { load, tasks, keys, time } = line?.parse()?;
        if data.keys.len() != keys {
            let keys = (0..keys).map(|key| format!("key:{key:012}").into()).collect();
            data = Arc::new(Data { keys, random: data.random.clone() });
        }
        let began = Instant::now();
        let tally = runtime.block_on(run(&store, load.parse()?, tasks, &data, began + time))?;
        tally.print(began.elapsed());
    }
    runtime.block_on(store.close())
}

async fn run(store: &Store, load: Load, tasks: usize, data: &Arc<Data>, end: Instant) -> Result<Tally> {
    let mut running = JoinSet::new();
    for (task, session) in store.sessions(load, tasks).await?.into_iter().enumerate() {
        let data = Arc::clone(data);
        match load {
            Load::Fill => running.spawn(fill(session, data, task, tasks)),
            _ => running.spawn(repeat(session, load, data, end)),
        };
    }
    Ok(Tally::sum(running.join_all().await))
}

/// Writes one task's share of the keys, until a key fails for good.
async fn fill(mut session: Session, data: Arc<Data>, task: usize, tasks: usize) -> Tally {
    let mut tally = Tally::default();
    for key in data.keys.iter().skip(task).step_by(tasks) {
        let mut outcome = session.set(key, data.value()).await;
        for _ in 1..FILL_ATTEMPTS_MAX {
            if outcome.is_ok() {
                break;
            }
            tokio::time::sleep(FILL_PAUSE).await;
            outcome = session.set(key, data.value()).await;
        }
        tally.count(outcome);
        if tally.errors > 0 {
            break;
        }
    }
    tally
}

/// Reads or writes random keys, one after the other.
async fn repeat(mut session: Session, load: Load, data: Arc<Data>, end: Instant) -> Tally {
    let mut tally = Tally::default();
    while Instant::now() < end {
        for _ in 0..OPERATIONS_PER_ROUND {
            let Some(key) = fastrand::choice(&data.keys) else { return tally };
            let outcome = match load {
                Load::Get => session.get(key).await,
                _ => session.set(key, data.value()).await,
            };
            tally.count(outcome);
        }
    }
    tally
}

impl Data {
    fn value(&self) -> Bytes {
        let start = fastrand::usize(..RANDOM_BYTES - VALUE_BYTES);
        self.random.slice(start..start + VALUE_BYTES)
    }
}

impl FromStr for Order {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> Result<Self> {
        let [load, tasks, keys, seconds] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("{line:?} is not of the form LOAD TASKS KEYS SECONDS");
        };
        let time = Duration::try_from_secs_f64(seconds.parse()?)?;
        Ok(Self { load: load.to_owned(), tasks: tasks.parse()?, keys: keys.parse()?, time })
    }
}

impl Tally {
    fn sum(tallies: Vec<Self>) -> Self {
        let mut total = Self::default();
        for tally in tallies {
            total.operations += tally.operations;
            total.errors += tally.errors;
            total.first_error = total.first_error.or(tally.first_error);
        }
        total
    }

    fn print(self, time: Duration) {
        let error = self.first_error.unwrap_or_default().replace('\n', " ");
        println!("{} {} {} {error}", self.operations, self.errors, time.as_secs_f64());
    }

    fn count(&mut self, outcome: Result<()>) {
        match outcome {
            Ok(()) => self.operations += 1,
            Err(error) => {
                self.errors += 1;
                self.first_error.get_or_insert_with(|| error.to_string());
            }
        }
    }
}
