//! Whether a source still gets the writes of its clients, as its `INFO` tells.
//!
//! A lag ends when the replica has its link again. A failover counts until the import ends: replication is asynchronous, so the new
//! primary may lack writes of the former one, and clients may have written to either.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::transfer::server::{Lost, Server};

/// `uptime_in_seconds` is a difference of whole seconds, from a clock that the server reads only now and then.
const UPTIME_ERROR: Duration = Duration::from_secs(2);

/// One reply to `INFO`. It is empty if the server refuses the command.
#[derive(Clone)]
pub(crate) struct Info {
    fields: BTreeMap<String, String>,
    asked: Instant,
}

/// The results of all reviews of a source.
#[derive(Default)]
pub(crate) struct Standing {
    /// The last reply of each shard, by its address.
    shards: BTreeMap<String, Info>,
    /// The history of a replica's primary, when the replica last had a link.
    followed: Option<String>,
    failovers: Vec<String>,
}

/// A change that the operator must hear of at once.
pub(crate) struct News {
    pub(crate) event: &'static str,
    pub(crate) text: String,
}

impl Info {
    pub(crate) fn of(server: &mut Server) -> anyhow::Result<Self> {
        let asked = Instant::now();
        Ok(Self { fields: BTreeMap::from_iter(server.info("default")?), asked })
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str)
    }

    pub(crate) fn history(&self) -> Option<&str> {
        self.get("master_replid")
    }

    /// The history that the server has continued. A promotion sets it, and so does a start from a snapshot.
    fn former_history(&self) -> Option<&str> {
        self.get("master_replid2").filter(|id| id.bytes().any(|digit| digit != b'0'))
    }

    pub(crate) fn offset(&self) -> Option<i64> {
        self.get("master_repl_offset")?.parse().ok()
    }

    /// Whether this server counts the same offsets as its `replica`; `None` while the link is too young to tell.
    ///
    /// Redis falls back to SYNC if PSYNC is refused. Such a replica names the same history, but begins at -1, and never acknowledges,
    /// which others do each second.
    pub(crate) fn shares_offsets_with(&self, replica: &Self) -> Option<bool> {
        let port = match (replica.offset(), replica.get("tcp_port")) {
            (Some(-1), _) => return Some(false),
            (Some(0), _) | (_, None) => return Some(true),
            (_, Some(port)) => port,
        };
        let unacknowledged = format!(",port={port},state=online,offset=0,lag=");
        let lags = self.fields.values().filter_map(|link| link.split_once(&unacknowledged));
        match lags.filter_map(|(_, lag)| lag.split(',').next()?.parse::<u64>().ok()).max() {
            None => Some(true),
            Some(0 | 1) => None,
            Some(_) => Some(false),
        }
    }

    /// The host and the port of the primary, if the server is a replica.
    pub(crate) fn primary(&self) -> Option<(&str, &str)> {
        self.get("master_host").zip(self.get("master_port")).filter(|_| self.is_replica())
    }

    fn is_replica(&self) -> bool {
        // A node of Slipring reports this role only for Sentinel clients. It accepts writes, and is never stale.
        self.get("role") == Some("slave") && self.get("slipring_version").is_none()
    }

    fn is_primary(&self) -> bool {
        self.get("role") == Some("master")
    }

    fn is_loading(&self) -> bool {
        self.get("loading") == Some("1")
    }

    fn is_cut_off(&self) -> bool {
        self.is_replica() && self.get("master_link_status") != Some("up")
    }

    /// The reason why the server, which has this address, lacks recent writes.
    pub(crate) fn lag(&self, address: &str) -> Option<String> {
        if self.is_loading() {
            return Some(format!("{address} is loading its data"));
        }
        let (host, port) = self.primary().filter(|_| self.is_cut_off())?;
        Some(match self.get("master_sync_in_progress") {
            Some("1") => {
                format!("the replica {address} is still receiving the data of its primary {host}:{port}")
            }
            _ => format!("the replica {address} has no link to its primary {host}:{port}"),
        })
    }

    /// Describes the failover between an earlier reply from the same address and this one, if there was one.
    fn failover_since(&self, earlier: &Self) -> Option<String> {
        if let Some((host, port)) = self.primary() {
            return earlier.is_primary().then(|| format!("was demoted to a replica of {host}:{port}"));
        }
        // All nodes of Slipring take writes, so a load balancer may choose any.
        if !self.is_primary() || self.get("slipring_version").is_some() {
            return None;
        }
        let is_same_process = self.get("run_id") == earlier.get("run_id");
        // A process that was loading has taken its former history from the snapshot.
        let has_new_history = !earlier.is_loading()
            && self.former_history().is_some_and(|id| Some(id) != earlier.former_history());
        if earlier.is_replica() || is_same_process && has_new_history {
            return Some("was promoted from a replica to a primary".to_owned());
        }
        // Unlike a restarted process, a successor behind the same address already ran beside the former primary.
        let uptime = Duration::from_secs(self.get("uptime_in_seconds")?.parse().ok()?);
        let is_successor = !is_same_process && uptime > earlier.asked.elapsed() + UPTIME_ERROR;
        is_successor.then(|| "leads to another server".to_owned())
    }
}

impl Standing {
    /// Asks each shard, and returns the changes since the last review.
    pub(crate) fn review(&mut self, source: &mut Server) -> anyhow::Result<Vec<News>> {
        let finds_masters = source.is_redis_cluster() || source.follows_sentinel();
        let mut shards = BTreeMap::new();
        for shard in source.shards() {
            let info = Info::of(shard)?;
            // The next list of masters shows whether it was replaced, or has only given away its last slot.
            if finds_masters && info.is_replica() {
                return Err(Lost(format!("the master {} has become a replica", shard.address())).into());
            }
            shards.insert(shard.address().to_owned(), info);
        }
        Ok(self.note(shards))
    }

    /// The reason why the source lacked recent writes at the last review.
    pub(crate) fn lag(&self) -> Option<String> {
        self.shards.iter().find_map(|(address, info)| info.lag(address))
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.shards.values().any(Info::is_cut_off)
    }

    /// The reason why the import must not be a replica of the source. The source would count it, and accept writes without a real one.
    pub(crate) fn objection_to_feed(&self) -> Option<&'static str> {
        self.shards.values().find_map(|info| match (info.get("role"), info.get("min_slaves_good_slaves")) {
            (None, _) => Some("the source does not show in INFO whether it has min-replicas-to-write"),
            (_, Some(_)) => {
                Some("the source has min-replicas-to-write, and would count the import as a replica")
            }
            (_, None) => None,
        })
    }

    pub(crate) fn failovers(&self) -> &[String] {
        &self.failovers
    }

    /// Accepts the failovers so far, because the source is the server that has won them.
    pub(crate) fn accept_failovers(&mut self) {
        self.failovers.clear();
    }

    fn note(&mut self, shards: BTreeMap<String, Info>) -> Vec<News> {
        let mut news = Vec::new();
        if self.shards.is_empty() && shards.values().any(|info| info.get("role").is_none()) {
            let text = "the source does not show its role in INFO, so the import cannot notice a stale replica or a failover";
            news.push(News { event: "unknown-role", text: text.to_owned() });
        }
        for (address, info) in &shards {
            let Some(change) = self.failover_of(address, info) else { continue };
            let failover = format!("the source has failed over: {address} {change}");
            news.push(News {
                event: "failover",
                text: format!("{failover}, and may lack acknowledged writes"),
            });
            if !self.failovers.contains(&failover) {
                self.failovers.push(failover);
            }
        }
        let earlier_lag = self.lag();
        self.shards = shards;
        match self.lag() {
            lag if lag == earlier_lag => {}
            Some(lag) => news.push(News { event: "stale", text: format!("the source is stale: {lag}") }),
            None => news.push(News { event: "current", text: "the source is no longer stale".to_owned() }),
        }
        news
    }

    fn failover_of(&mut self, address: &str, info: &Info) -> Option<String> {
        // Without a link, a replica may show any history.
        let history = info.history().filter(|_| info.is_replica() && !info.is_cut_off());
        let followed = history.and_then(|history| self.followed.replace(history.to_owned()));
        let Some(earlier) = self.shards.get(address) else {
            // A master that was added to a Redis Cluster begins a history of its own.
            let is_successor = !self.shards.is_empty() && info.former_history().is_some();
            return is_successor.then(|| "has replaced a master".to_owned());
        };
        let has_other_primary = followed.is_some_and(|followed| Some(followed.as_str()) != history);
        let of_primary = || has_other_primary.then(|| "follows a new or restarted primary".to_owned());
        info.failover_since(earlier).or_else(of_primary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIMARY: &str = "role:master run_id:1 master_replid:a master_replid2:000 uptime_in_seconds:900";
    const REPLICA: &str =
        "role:slave run_id:1 master_replid:a master_host:h master_port:1 master_link_status:up";

    fn info(usual: &str, changed: &str) -> Info {
        let pairs = usual.split(' ').chain(changed.split(' ')).filter_map(|pair| pair.split_once(':'));
        let fields = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Info { fields, asked: Instant::now() }
    }

    /// The events of a series of reviews. Each lists shards, whose later fields replace earlier ones.
    fn events(reviews: &[&[(&str, &str, &str)]]) -> Vec<&'static str> {
        let mut standing = Standing::default();
        let shard =
            |(address, usual, changed): &(&str, &str, &str)| ((*address).to_owned(), info(usual, changed));
        let news = reviews.iter().flat_map(|shards| standing.note(shards.iter().map(shard).collect()));
        news.map(|news| news.event).collect()
    }

    #[test]
    fn change_of_the_primary_is_a_failover() {
        for (before, after, changed) in [
            (PRIMARY, REPLICA, ""),
            (REPLICA, PRIMARY, ""),
            (REPLICA, REPLICA, "master_replid:b"),
            // It was demoted and promoted between two reviews.
            (PRIMARY, PRIMARY, "master_replid:c master_replid2:b"),
            // Its address has moved to a promoted replica.
            (PRIMARY, PRIMARY, "run_id:2 master_replid:b master_replid2:a"),
        ] {
            let later: &[_] = &[("x", after, changed)];
            assert_eq!(events(&[&[("x", before, "")], later, later]), ["failover"], "{after} {changed}");
        }
    }

    #[test]
    fn restart_or_first_replica_is_no_failover() {
        for (usual, changed) in [
            (PRIMARY, "master_replid:b"),
            (PRIMARY, "run_id:2 master_replid:b master_replid2:a uptime_in_seconds:1"),
            (PRIMARY, "run_id:2 slipring_version:1"),
            (REPLICA, "run_id:2"),
        ] {
            assert_eq!(events(&[&[("x", usual, "")], &[("x", usual, changed)]]), [""; 0], "{changed}");
        }
    }

    #[test]
    fn lag_ends_with_the_link_unless_the_primary_has_changed() {
        let up: &[_] = &[("x", REPLICA, "")];
        let down: &[_] = &[("x", REPLICA, "master_link_status:down master_replid:own")];
        assert_eq!(events(&[down, down, up, down, up]), ["stale", "current", "stale", "current"]);
        assert_eq!(
            events(&[up, down, &[("x", REPLICA, "master_replid:b")]]),
            ["stale", "failover", "current"]
        );
        let loaded: &[_] = &[("x", PRIMARY, "master_replid2:old")];
        assert_eq!(events(&[&[("x", PRIMARY, "loading:1")], loaded]), ["stale", "current"]);
    }

    #[test]
    fn new_master_of_a_cluster_is_a_failover_only_if_it_was_a_replica() {
        let first = ("x", PRIMARY, "master_replid2:old");
        assert_eq!(events(&[&[first], &[first, ("y", PRIMARY, "")], &[first]]), [""; 0]);
        assert_eq!(events(&[&[first], &[("y", PRIMARY, "master_replid2:a")]]), ["failover"]);
    }

    #[test]
    fn offsets_differ_once_an_acknowledgement_is_overdue() {
        for (offset, link, expected) in [
            (70, "offset=70,lag=9", Some(true)),
            (0, "offset=0,lag=9", Some(true)),
            (-1, "offset=0,lag=0", Some(false)),
            (70, "offset=0,lag=1", None),
            (70, "offset=0,lag=2", Some(false)),
            (70, "offset=0,lag=10,type=replica", Some(false)),
        ] {
            let primary = info(PRIMARY, &format!("slave0:ip=h,port=2,state=online,{link}"));
            let replica = info(REPLICA, &format!("tcp_port:2 master_repl_offset:{offset}"));
            assert_eq!(primary.shares_offsets_with(&replica), expected, "{offset} {link}");
        }
    }

    #[test]
    fn source_without_info_is_named_once() {
        assert_eq!(events(&[&[("x", "", "")], &[("x", "", "")]]), ["unknown-role"]);
    }
}
