//! The processor time of commands for collections and scripts, beside Valkey with the same durability.

use std::time::Duration;

use anyhow::Result;

use crate::client::Client;
use crate::comparison::{Comparison, Round};
use crate::generator;
use crate::peer::{Redis, Server, Setup, Surface};
use crate::sample::Sample;
use crate::scale::Scale;

/// A command, and the arguments with which redis-benchmark sends it. `SHA` stands for the digest of [`SCRIPT`].
type Test = (&'static str, &'static str);

const IN_ALL_BUCKETS: &[Test] = &[
    ("HSET", "-t hset"),
    ("SADD", "-t sadd"),
    ("ZADD", "-t zadd"),
    ("EVALSHA", "evalsha SHA 1 key:__rand_int__ xxx"),
];
/// The test `lrange_100` would begin with endless pushes, and redis-benchmark 7.0 has no test `xadd`.
const IN_STRONG_BUCKETS: &[Test] = &[
    ("LPUSH", "-t lpush"),
    ("LRANGE", "lrange mylist 0 99"),
    ("RPOP", "-t rpop"),
    ("XADD", "xadd mystream * myfield xxx"),
];
const SCRIPT: &str = "return redis.call('set', KEYS[1], ARGV[1])";
const PIPELINES: [usize; 2] = [1, 16];
/// The elements of each push that prepares the list for pops.
const PUSHED: usize = 1000;

/// One comparison for each kind of bucket.
pub(crate) fn all(scale: &Scale) -> Vec<Comparison> {
    let strong = [IN_ALL_BUCKETS, IN_STRONG_BUCKETS].concat();
    vec![
        compare(scale, "strong", Setup::SyncedDisk, &strong),
        compare(scale, "quorum", Setup::Disk, IN_ALL_BUCKETS),
    ]
}

fn compare(scale: &Scale, bucket: &'static str, setup: Setup, tests: &[Test]) -> Comparison {
    let loads: Vec<(Test, usize)> =
        PIPELINES.iter().flat_map(|pipeline| tests.iter().map(|test| (*test, *pipeline))).collect();
    let time = scale.time;
    Comparison {
        name: "commands",
        title: bucket,
        loads: loads
            .iter()
            .map(|((command, _), pipeline)| format!("{command}, pipelines of {pipeline}"))
            .collect(),
        peers: vec![Box::new(Redis::valkey(setup)), scale.slipring(setup, Surface::Redis)],
        rounds: scale.rounds,
        work: Box::new(move |server| send(server, &loads, time)),
    }
}

fn send(server: &mut Server<'_>, loads: &[(Test, usize)], time: Duration) -> Result<Round> {
    let digest = Client::open(&server.endpoint)?.text(&["SCRIPT", "LOAD", SCRIPT])?;
    let sample = |&((command, arguments), pipeline): &(Test, usize)| {
        let line = format!("-r 100000 -P {pipeline} {}", arguments.replace("SHA", &digest));
        if command == "RPOP" {
            pop(server, &line, time)
        } else {
            generator::measure(server, command, &line, time)
        }
    };
    Ok(Round { samples: loads.iter().map(sample).collect::<Result<_>>()?, figures: Vec::new() })
}

/// Doubles the list that the pushes have left, and pops. A load that empties the list is repeated with a longer one.
fn pop(server: &mut Server<'_>, line: &str, time: Duration) -> Result<Sample> {
    let mut client = Client::open(&server.endpoint)?;
    let mut pushes = client.text(&["LLEN", "mylist"])?.parse::<usize>()? / PUSHED + 1;
    let push = format!("LPUSH mylist{}", " xxx".repeat(PUSHED));
    loop {
        (0..pushes).try_for_each(|_| client.run_lines([push.clone()]))?;
        server.processes.wait_until_quiet()?;
        let sample = generator::measure(server, "RPOP", line, time)?;
        if client.text(&["LLEN", "mylist"])? != "0" {
            return Ok(sample);
        }
        pushes *= 4;
    }
}
