//! A source that Sentinels watch: finds its master, before and after a failover.
//!
//! A Sentinel that is cut off still names the former master. So all of them are asked, and the highest epoch wins.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use slipring_interchange::{Command, command};

use super::{Lost, Server, address_as_seen_from};
use crate::connection::Reply;

/// The time limit for one Sentinel. The import copies nothing meanwhile.
const ASK_TIME_MAX: Duration = Duration::from_secs(2);
/// A Sentinel that has failed is not asked for this long, unless no other one answers.
const BACKOFF: Duration = Duration::from_secs(10);
const SENTINELS_MAX: usize = 16;

pub(crate) struct Sentinels {
    master_name: String,
    /// The first one is that of the command line.
    known: Vec<Sentinel>,
    /// The highest epoch so far.
    epoch: u64,
}

struct Sentinel {
    server: Server,
    failed_at: Option<Instant>,
}

impl Sentinels {
    /// Returns the Sentinels that `first` knows, and the address of their master. `first` gets `source_login` only if it asks for
    /// a login and has none.
    pub(crate) fn find(
        mut first: Server,
        master_name: &str,
        source_login: Option<&Command>,
    ) -> anyhow::Result<(Self, String)> {
        let mut masters = first.try_ask(0, command([&"SENTINEL", &"MASTERS"]))?;
        if masters.is_error("NOAUTH") {
            first.login = source_login.cloned();
            first.open = None;
            let advice = "it needs a login; give its password with --sentinel-password-file";
            masters = first.try_ask(0, command([&"SENTINEL", &"MASTERS"])).context(advice)?;
            ensure!(!masters.is_error("NOAUTH"), advice);
        }
        if let Reply::Error(_) = masters {
            bail!(
                "it refuses SENTINEL MASTERS: {}; name a Sentinel, or remove --sentinel-master",
                masters.text()
            );
        }
        let names: Vec<String> = masters.items().into_iter().map(|master| field(&master, "name")).collect();
        if !names.iter().any(|name| name == master_name) {
            let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            bail!(
                "it knows no master \"{master_name}\"; set --sentinel-master to one of its masters: {names}"
            );
        }
        first.limit = first.limit.min(ASK_TIME_MAX);
        let known = vec![Sentinel { server: first, failed_at: None }];
        let mut sentinels = Self { master_name: master_name.to_owned(), known, epoch: 0 };
        let master =
            sentinels.master("").ok_or_else(|| anyhow!("it names no address of the master; try again"))?;
        Ok((sentinels, master))
    }

    /// The address of the master, unless no current Sentinel answers. Among answers of one epoch, `current` wins.
    pub(super) fn master(&mut self, current: &str) -> Option<String> {
        let mut answers = Vec::new();
        let mut index = 0;
        // The list grows by the Sentinels that the others name.
        while let Some(sentinel) = self.known.get_mut(index) {
            index += 1;
            if sentinel.failed_at.is_some_and(|at| at.elapsed() < BACKOFF) {
                continue;
            }
            let answer = ask(&mut sentinel.server, &self.master_name);
            sentinel.failed_at = answer.is_err().then(Instant::now);
            if let Ok(Answer { epoch, master, others }) = answer {
                answers.push((epoch, master == current, master));
                self.learn(others);
            }
        }
        if answers.is_empty() {
            for sentinel in &mut self.known {
                sentinel.failed_at = None;
            }
        }
        let (epoch, _, master) = answers.into_iter().max().filter(|(epoch, ..)| *epoch >= self.epoch)?;
        self.epoch = epoch;
        Some(master)
    }

    fn learn(&mut self, addresses: Vec<String>) {
        for address in addresses {
            if self.known.len() < SENTINELS_MAX
                && self.known.iter().all(|known| known.server.address() != address)
                && let Some(first) = self.known.first()
            {
                let server = first.server.at(&address);
                self.known.push(Sentinel { server, failed_at: None });
            }
        }
    }
}

struct Answer {
    epoch: u64,
    master: String,
    /// The addresses of the other Sentinels.
    others: Vec<String>,
}

fn ask(sentinel: &mut Server, name: &str) -> anyhow::Result<Answer> {
    let own = sentinel.address().to_owned();
    let mut ask = |subcommand: &str| sentinel.try_ask(0, command([&"SENTINEL", &subcommand, &name]));
    // The epoch comes first, so that a failover in between cannot give the former master the new epoch. During a failover,
    // this reply itself still has the former address.
    let epoch = field(&ask("MASTER")?, "config-epoch").parse().unwrap_or(0);
    let master = match ask("GET-MASTER-ADDR-BY-NAME")?.items().as_slice() {
        [host, port] => address_as_seen_from(&own, &host.text(), &port.text()),
        _ => return Err(Lost(format!("{own} names no master")).into()),
    };
    let address = |other: &Reply| address_as_seen_from(&own, &field(other, "ip"), &field(other, "port"));
    Ok(Answer { epoch, master, others: ask("SENTINELS")?.items().iter().map(address).collect() })
}

/// A field of the description of a server. Empty if it is missing.
fn field(description: &Reply, name: &str) -> String {
    let found = description.clone().fields().into_iter().find(|(own, _)| own.text() == name);
    found.map(|(_, value)| value.text()).unwrap_or_default()
}
