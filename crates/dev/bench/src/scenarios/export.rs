//! The ways out of Slipring: a live export into Valkey, and snapshots as RDB files.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use xtask::shell::output;

use super::lag::{self, Connections, Schedule};
use super::pipeline::{Pipeline, name, set};
use crate::figures::Figures;
use crate::load::CONNECTIONS;
use crate::measure::{fill, settle};
use crate::processes::{Processes, client_cpu_seconds, peak_bytes};
use crate::protocol::Operation;
use crate::setup::{Setup, Size, Storage};
use crate::system::{Peer, Server};

const WRITES_PER_SECOND: u32 = 20_000;
/// The number of counters, of hashes, and of members in the sorted set.
const SMALL_KEYS: u32 = 100_000;

/// An export that has filled and compared its target, and now follows the changes.
struct Following {
    process: Processes,
    /// Reads all further output, so that the export never waits for its pipe. Returns the last line, and its time.
    last_line: JoinHandle<Option<(String, Instant)>>,
}

impl Following {
    fn start(server: &Server, url: &str) -> Result<Self> {
        let mut command = Command::new(&server.system.program);
        command.args(["export", url, "--follow", "--json", "--node", &server.first_node()?.url()]);
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let stdout = child.stdout.take();
        let mut process = Processes::default();
        process.add(child);

        let mut lines =
            BufReader::new(stdout.context("the export has no output")?).lines().map_while(Result::ok);
        let is_following = lines.any(|line| field(&line, "event") == "following");
        ensure!(is_following, "the export has ended before it followed the changes");
        Ok(Self {
            process,
            last_line: std::thread::spawn(|| lines.map(|line| (line, Instant::now())).last()),
        })
    }

    fn id(&self) -> Result<u32> {
        self.process.ids().next().context("the export does not run")
    }

    /// Presses Ctrl-C, and waits for the result.
    fn switch_over(mut self) -> Result<Figures> {
        let id = Pid::from_raw(self.id()?.try_into()?).context("the export has no process ID")?;
        let began = Instant::now();
        kill_process(id, Signal::INT)?;
        self.process.stop()?;
        let seconds = began.elapsed().as_secs_f64();

        let report = self.last_line.join().map_err(|_| anyhow!("the reader of the export has panicked"))?;
        let (report, reported_at) = report.context("the export has printed no result")?;
        ensure!(field(&report, "ok") == true, "the export has failed: {report}");
        let mut figures = Figures::default();
        figures.add("result, s", reported_at.duration_since(began).as_secs_f64());
        figures.add("exit, s", seconds);
        Ok(figures)
    }
}

/// Fills Valkey, follows a steady load, and switches over as soon as the writers have stopped.
pub(crate) fn live(server: &mut Server, size: Size) -> Result<Figures> {
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    settle(server)?;
    let target = Peer::Valkey.install()?.start(Setup::new(Storage::Memory, 1))?;
    let address = target.endpoint.client()?.address()?;
    let mut figures = Figures::default();

    let began = Instant::now();
    let export = Following::start(server, &format!("redis://{address}"))?;
    figures.add("copy and comparison, s", began.elapsed().as_secs_f64());

    let node = server.first_node()?;
    let connections = Connections {
        writers: (0..lag::WRITERS).map(|_| Pipeline::new(node, 0)).collect(),
        markers: Pipeline::new(node, 0),
        readers: vec![Pipeline::to(address, 0)],
    };
    let cpu_before = export.process.cpu_seconds()?;
    let command = |_| mixed_write(size.keys);
    let schedule = Schedule::from_now(size.time, WRITES_PER_SECOND, &command);
    let began = Instant::now();
    figures.add_step("load", lag::under_load(&server.processes, connections, &schedule)?);
    let cpu = export.process.cpu_seconds()? - cpu_before;
    figures.add("busy cores of the export", cpu / began.elapsed().as_secs_f64());
    figures.add("peak memory of the export, MB", peak_bytes(export.id()?)? / 1e6);
    figures.add_step("switch", export.switch_over()?);

    let source_keys = server.endpoint.client()?.text(&["DBSIZE"])?;
    let target_keys = target.endpoint.client()?.text(&["DBSIZE"])?;
    ensure!(source_keys == target_keys, "the target has {target_keys} keys instead of {source_keys}");
    Ok(figures)
}

/// A random write. Half of them go to the strings that the export has copied.
fn mixed_write(keys: u32) -> String {
    let key = fastrand::u32(..keys);
    let small = fastrand::u32(..SMALL_KEYS);
    match fastrand::u8(..10) {
        0..=2 => set(key),
        3 => set(key) + " EX 86400",
        4 => format!("DEL {}", name(key)),
        5 => format!("INCR counter:{small}"),
        6 => format!("HSET hash:{small} field:{} {key}", key % 10),
        7 => format!("ZADD scores {key} member:{small}"),
        8 => format!("XADD events MAXLEN ~ {SMALL_KEYS} * key {key}"),
        _ if fastrand::bool() => format!("LPUSH jobs {key}"),
        _ => "RPOP jobs".to_owned(),
    }
}

/// The CPU time of both kinds of snapshots, beside that of a full backup.
pub(crate) fn snapshots(server: &mut Server, size: Size) -> Result<Figures> {
    xtask::tools::REDIS.install()?;
    fill(server, Operation::Set, CONNECTIONS, size.keys)?;
    settle(server)?;
    let path = |name: &str| format!("{}/{name}", server.folder().display());
    let port = server.first_node()?.redis.port().to_string();

    let backup = Cost::of(server, || server.command(&["backup", "create", &path("backups")]))?;
    let export = Cost::of(server, || server.command(&["export", &path("export.rdb")]))?;
    let sync = Cost::of(server, || output("redis-cli", &["-p", &port, "--rdb", &path("sync.rdb")]))?;

    let mut figures = Figures::default();
    for (step, cost) in [("backup", &backup), ("export", &export), ("redis-cli --rdb", &sync)] {
        figures.add(format!("{step}: s"), cost.seconds);
        figures.add(format!("{step}: CPU, s"), cost.cpu_seconds);
    }
    figures.add("export: CPU, in backups", export.cpu_seconds / backup.cpu_seconds);
    figures.add("redis-cli --rdb: CPU, in backups", sync.cpu_seconds / backup.cpu_seconds);
    Ok(figures)
}

/// The cost of one command on a quiet cluster.
struct Cost {
    seconds: f64,
    /// The time of the command itself, and of all nodes until they are quiet again.
    cpu_seconds: f64,
}

impl Cost {
    fn of(server: &Server, command: impl FnOnce() -> Result<String>) -> Result<Self> {
        server.processes.wait_until_quiet()?;
        let nodes_before = server.processes.cpu_seconds()?;
        let client_before = client_cpu_seconds()?;
        let began = Instant::now();
        command()?;
        let seconds = began.elapsed().as_secs_f64();
        let client = client_cpu_seconds()? - client_before;
        server.processes.wait_until_quiet()?;
        Ok(Self { seconds, cpu_seconds: client + server.processes.cpu_seconds()? - nodes_before })
    }
}

/// A field of a line of JSON, or null.
fn field(line: &str, name: &str) -> Value {
    let value: Value = serde_json::from_str(line).unwrap_or_default();
    value.get(name).cloned().unwrap_or_default()
}
