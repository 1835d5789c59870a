//! The last wait for a source that is a replica: until it has the writes that its primary has acknowledged.
//!
//! A link counts as up for a minute after it has fallen silent, so only the primary's offset is proof. All servers of a chain share
//! the history and the offsets of the first one.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use crate::transfer::server::{Server, address_as_seen_from};
use crate::transfer::standing::Info;

/// The most replicas between the source and the server that takes the writes.
const CHAIN_MAX: usize = 8;
/// The time limit for a primary. The writers are stopped meanwhile, and a firewall may drop the connection without a reply.
const ASK_TIME_MAX: Duration = Duration::from_secs(3);
/// The longest wait until a primary shows whether a new replica acknowledges. It counts whole seconds, and needs two.
const FIRST_ACK_TIME_MAX: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// After a heartbeat, the replica counts as current once it has received nothing for this long.
const QUIET_TIME: Duration = Duration::from_millis(300);
/// The longest wait for that silence. Clients may still write to databases that are not imported.
const SETTLING_TIME_MAX: Duration = Duration::from_secs(5);

/// What a replica must receive before the last changes are copied.
pub(crate) enum Goal {
    /// The primary's present offset.
    Offset(i64),
    /// Anything, because the primary cannot be asked. An idle primary sends a ping every ten seconds, unless it has other settings.
    Heartbeat { cause: String },
    /// Nothing can arrive, because a replica between the source and the primary is stale.
    Unreachable { lag: String },
}

impl Goal {
    /// `None` if the source is no replica.
    pub(crate) fn of(source: &mut Server) -> anyhow::Result<Option<Self>> {
        if source.is_redis_cluster() {
            return Ok(None);
        }
        let info = Info::of(source)?;
        if info.primary().is_none() {
            return Ok(None);
        }
        let goal = Self::ask_chain(source, info);
        Ok(Some(goal.unwrap_or_else(|error| Self::Heartbeat { cause: format!("{error:#}") })))
    }

    fn ask_chain(source: &Server, mut info: Info) -> anyhow::Result<Self> {
        let history = info.history().map(str::to_owned);
        let mut address = source.address().to_owned();
        for _ in 0..=CHAIN_MAX {
            if let Some(lag) = info.lag(&address) {
                return Ok(Self::Unreachable { lag });
            }
            let Some((host, port)) = info.primary() else {
                return info.offset().map(Self::Offset).with_context(|| format!("{address} shows no offset"));
            };
            address = address_as_seen_from(&address, host, port);
            let mut primary = source.at(&address);
            primary.limit = primary.limit.min(ASK_TIME_MAX);
            info = ask_primary(&mut primary, &info)?;
            ensure!(info.history().is_some(), "the primary {address} refuses INFO");
            // Behind NAT, the address may lead to an unrelated server.
            ensure!(info.history() == history.as_deref(), "{address} has another history than the source");
        }
        bail!("more than {CHAIN_MAX} replicas lie between the source and its primary")
    }

    /// Waits for as long as the replica makes progress. Returns the reason if it has not reached the goal.
    pub(crate) fn wait(self, replica: &mut Server) -> anyhow::Result<Option<String>> {
        if let Self::Unreachable { lag } = self {
            return Ok(Some(lag));
        }
        let address = replica.address().to_owned();
        let mut offset = Info::of(replica)?.offset().unwrap_or(0);
        let mut last_progress = Instant::now();
        let mut first_progress: Option<Instant> = None;
        while last_progress.elapsed() <= replica.limit {
            let info = Info::of(replica)?;
            if let Some(lag) = info.lag(&address) {
                return Ok(Some(lag));
            }
            if let Some(later) = info.offset().filter(|later| *later != offset) {
                offset = later;
                last_progress = Instant::now();
                first_progress.get_or_insert(last_progress);
            }
            let is_reached = match self {
                Self::Offset(goal) => offset >= goal,
                _ => first_progress.is_some_and(|first| {
                    last_progress.elapsed() >= QUIET_TIME || first.elapsed() >= SETTLING_TIME_MAX
                }),
            };
            if is_reached {
                return Ok(None);
            }
            std::thread::sleep(POLL_PAUSE);
        }
        let silence = format!("the replica {address} has received nothing for {} s", replica.limit.as_secs());
        Ok(Some(match self {
            Self::Offset(goal) => {
                format!("{silence}, and is {} bytes behind its primary", goal.abs_diff(offset))
            }
            _ => format!("{silence}, and its primary cannot be asked"),
        }))
    }
}

/// Returns the `INFO` of the primary of `replica`. Fails if their offsets cannot be compared.
fn ask_primary(primary: &mut Server, replica: &Info) -> anyhow::Result<Info> {
    let address = primary.address().to_owned();
    let began = Instant::now();
    loop {
        let info = Info::of(primary).with_context(|| format!("cannot ask the primary {address}"))?;
        match info.shares_offsets_with(replica) {
            Some(false) => bail!("{address} has other offsets than its replica"),
            None if began.elapsed() < FIRST_ACK_TIME_MAX => std::thread::sleep(POLL_PAUSE),
            _ => return Ok(info),
        }
    }
}
