//! The demonstration of a federation: three regions ask for the same names, while one region is killed and returns.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use serde_json::{Value, json};
use slipring_client::output::{note, say};

use super::cluster::Cluster;
use super::{Options, bar};
use crate::client::table;
use crate::http::HttpPort;

const REGIONS: [&str; 3] = ["europe", "america", "asia"];
/// The region that is killed.
const VICTIM: usize = 2;
/// The number of names that are contested at the same time.
const CLIENTS: usize = 4;
/// The time limit for each step.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// For each name, the status that each region has answered. 0 if it gave no answer.
type Answers = Vec<(u32, [u16; 3])>;

/// Runs the demonstration. Fails unless each name has exactly one winner, which all regions read.
pub(super) fn run(options: &Options) -> anyhow::Result<()> {
    let mut clusters = form()?;
    let mut answers = compete(&mut clusters, options.names)?;
    let victim = clusters.get_mut(VICTIM).context("the region is missing")?;
    let returning = bar(options.names.into(), "asia has returned, and learns the names that it missed");
    victim.restart(0)?;
    wait("asia does not learn all names", || {
        let names = status(victim)?.get("names").and_then(Value::as_u64).unwrap_or(0);
        returning.set_position(names);
        Ok(names >= options.names.into())
    })?;
    returning.finish();
    let wins = check(&clusters, &mut answers)?;
    let mut table = table(&["region", "names won", "names that it reads with their winner"]);
    for (region, wins) in REGIONS.iter().zip(wins) {
        table.add_row([(*region).to_owned(), wins.to_string(), options.names.to_string()]);
    }
    say!("{table}\nEach of the {} names has exactly one owner.", options.names);
    if let Some(first) = clusters.first().filter(|_| !options.exit) {
        let all: Vec<String> = clusters.iter().map(|cluster| cluster.http_address(0)).collect();
        say!("\nThe regions are still running. Try, for instance:");
        say!("  slipring names put ada mine --node {}", all.join(","));
        say!("  slipring federation status --node {}", first.http_address(0));
        say!("The dashboard of the first region is at http://{}/", first.http_address(0));
        say!("Ctrl-C stops them and removes their data.");
        first.wait_for_interrupt();
    }
    Ok(())
}

fn form() -> anyhow::Result<Vec<Cluster>> {
    let (bar, mut clusters) = (bar(3, "linking three regions"), Vec::<Cluster>::new());
    for region in REGIONS {
        let cluster = Cluster::in_region(region)?;
        if let Some(first) = clusters.first() {
            let token = post(first, "invitations", &json!({}))?.get("token").cloned();
            post(&cluster, "join", &json!({ "token": token }))?;
        }
        clusters.push(cluster);
        for cluster in &clusters {
            wait("the regions do not agree on their members", || {
                let now = status(cluster)?;
                let known = now.get("clusters").and_then(Value::as_array).map_or(0, Vec::len);
                Ok(known == clusters.len() && now.get("is_changing") == Some(&false.into()))
            })?;
        }
        bar.inc(1);
    }
    bar.finish();
    Ok(clusters)
}

/// Lets all regions ask for each name at the same moment, and kills one after half of the names.
fn compete(clusters: &mut [Cluster], count: u32) -> anyhow::Result<Answers> {
    let bar = bar(count.into(), "all regions ask for the same names");
    let (ports, next, answers) = (ports(clusters), AtomicU32::new(0), Mutex::new(Answers::new()));
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                while let Some(name) = Some(next.fetch_add(1, Relaxed)).filter(|name| *name < count) {
                    let statuses = std::thread::scope(|scope| {
                        let asking = [0, 1, 2].map(|region| {
                            scope.spawn({
                                let ports = &ports;
                                move || put(ports.get(region), region, name)
                            })
                        });
                        asking.map(|thread| thread.join().unwrap_or(0))
                    });
                    answers.lock().push((name, statuses));
                    bar.inc(1);
                }
            });
        }
        while next.load(Relaxed) < count / 2 {
            std::thread::sleep(PAUSE / 10);
        }
        let message = "europe and america go on, asia killed with SIGKILL";
        if bar.is_hidden() {
            note!("{message}");
        }
        bar.set_message(message);
        clusters.get_mut(VICTIM).context("the region is missing")?.kill(0)
    })?;
    bar.finish();
    Ok(answers.into_inner())
}

/// Repeats the requests without an outcome, and compares the winners with the reads. Returns the wins of each region.
fn check(clusters: &[Cluster], answers: &mut Answers) -> anyhow::Result<[u32; 3]> {
    let (ports, bar) = (ports(clusters), bar(answers.len() as u64, "reading each name in each region"));
    let mut wins = [0; 3];
    for (name, statuses) in answers {
        for (region, status) in
            statuses.iter_mut().enumerate().filter(|(_, status)| !matches!(status, 201 | 409))
        {
            *status = put(ports.get(region), region, *name);
        }
        let mut winners = REGIONS.iter().zip(&mut wins).zip(*statuses).filter(|(_, status)| *status == 201);
        let (Some(((winner, wins), _)), None) = (winners.next(), winners.next()) else {
            bail!("user-{name} has not exactly one winner: the regions answered {statuses:?}");
        };
        *wins += 1;
        for (port, region) in ports.iter().zip(REGIONS) {
            let read = port.ask("GET", &format!("/store/user-{name}"), &[])?;
            ensure!(read.body() == winner.as_bytes(), "{region} does not read the winner of user-{name}");
        }
        bar.inc(1);
    }
    bar.finish();
    Ok(wins)
}

fn put(port: Option<&HttpPort>, region: usize, name: u32) -> u16 {
    let (path, value) = (format!("/v1/names/user-{name}?request_id={region}-{name}"), REGIONS.get(region));
    let answer = port.zip(value).and_then(|(port, value)| port.ask("PUT", &path, value.as_bytes()).ok());
    answer.map_or(0, |answer| answer.status().as_u16())
}

fn ports(clusters: &[Cluster]) -> Vec<HttpPort> {
    clusters.iter().map(port).collect()
}

fn port(cluster: &Cluster) -> HttpPort {
    HttpPort::new(Some(&cluster.http_address(0)), PATIENCE)
}

fn status(cluster: &Cluster) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(port(cluster).ask("GET", "/v1/federation", &[])?.body())?)
}

fn post(cluster: &Cluster, route: &str, body: &Value) -> anyhow::Result<Value> {
    let answer =
        port(cluster).ask("POST", &format!("/v1/federation/{route}"), body.to_string().as_bytes())?;
    ensure!(
        answer.status().is_success(),
        "cannot link the regions: {}",
        String::from_utf8_lossy(answer.body())
    );
    Ok(serde_json::from_slice(answer.body())?)
}

fn wait(problem: &str, is_done: impl Fn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !is_done()? {
        ensure!(Instant::now() < deadline, "{problem} within {PATIENCE:?}");
        std::thread::sleep(PAUSE);
    }
    Ok(())
}
