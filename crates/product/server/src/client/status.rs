//! `slipring status`: the table of nodes, and the matters that need an operator.

use serde_json::Value;
use slipring_client::output::{explain, say, visible};
use slipring_model::Room;
use slipring_model::bucket::OnFull;
use slipring_node::{NodeStatus, Status};
use slipring_ring::NodeState;

use super::{
    Client, at, backups, blobs, clocks, cluster, databases, escape, few, moves, plain, safety, shards, table,
    titled,
};

/// The time after the start until `status` names a node without gossip.
const UNHEARD_MS: u64 = 30_000;

impl Client {
    pub(crate) fn status(&self) -> anyhow::Result<()> {
        let answer = self.ask_json("GET", "/v1/cluster", None)?;
        let status = cluster::read(answer.clone())?;
        let mut table = table(&[
            "node",
            "redis",
            "redis cluster",
            "http",
            "zone",
            "start",
            "seen",
            "reachable",
            "clock",
            "layout group",
            "primaries",
            "keys",
            "hints",
            "version",
        ])
        .optional(&[
            "version",
            "redis cluster",
            "start",
            "primaries",
            "clock",
            "http",
            "zone",
            "hints",
            "layout group",
            "redis",
        ]);
        if !uses_partitions(&status) {
            table.omit(&["primaries", "hints"]);
        }
        for node in &status.nodes {
            let own = |value: fn(&slipring_node::OwnStatus) -> u64| {
                node.own.as_ref().map_or_else(|| "?".to_owned(), |own| value(own).to_string())
            };
            let mark = if node.id == status.node { "*" } else { "" };
            let row = [
                titled(node.id, mark, &node.addresses),
                node.addresses.redis.clone(),
                node.addresses.redis_cluster.clone(),
                node.addresses.http.clone(),
                node.zone.clone(),
                node.incarnation.to_string(),
                seen(node.seen.as_ref()),
                if node.is_connected { "yes" } else { "NO" }.to_owned(),
                clocks::ahead(node),
                place_in_group(&status, node).to_owned(),
                own(|own| own.primaries),
                own(|own| own.keys),
                own(|own| own.hints),
                node.version.as_deref().unwrap_or("?").to_owned(),
            ];
            table.add_row(row);
        }
        self.show(&answer, &table)?;
        if self.is_json {
            Ok(())
        } else {
            explain!("this node runs slipring {}", visible(&status.version));
            tell(&status)
                .and_then(|()| tell_obstacles(&answer))
                .and_then(|()| backups::tell_troubles(self))
                .and_then(|()| blobs::tell(self, &status))
        }
    }

    /// Ends the alert about another cluster.
    pub(crate) fn dismiss(&self, cluster: &str) -> anyhow::Result<()> {
        self.done(&self.ask("DELETE", &format!("/v1/cluster/rivals/{}", escape(cluster)), None)?)
    }
}

/// Prints the progress of the moves, the waits of the reconciler, and the alerts of the members.
pub(super) fn tell_obstacles(cluster: &Value) -> anyhow::Result<()> {
    if let Some(moving @ 1..) = at(cluster, "/moving").as_u64() {
        let outlook: moves::Outlook = serde_json::from_value(cluster.clone()).unwrap_or_default();
        explain!("moves: {moving} partitions{}", outlook.figures());
    }
    let list = |pointer| at(cluster, pointer).as_array().into_iter().flatten();
    for wait in list("/waits") {
        explain!("waiting: {}", visible(&plain(at(wait, "/reason"))));
        if let Some(remedy) = at(wait, "/remedy").as_str() {
            say!("    {}", visible(remedy));
        }
    }
    for alert in list("/alerts") {
        explain!("alert: {}", visible(&plain(alert)));
    }
    Ok(())
}

/// Whether some keys live in partitions, instead of in shards. The cache of a new cluster counts once it has keys.
fn uses_partitions(status: &Status) -> bool {
    status.buckets.iter().any(|bucket| {
        let is_empty = bucket.figures.as_ref().is_some_and(|figures| figures.keys == 0);
        let is_unused_cache = bucket.policy.on_full == OnFull::Evict && is_empty;
        !bucket.policy.is_strong() && !is_unused_cache
    })
}

/// The role of a member in the layout group. Learners receive the log, but do not vote.
fn place_in_group(status: &Status, node: &NodeStatus) -> &'static str {
    let place = node.own.as_ref().and_then(|own| own.group.as_ref());
    match status.layout_group.layout_voters.contains(&node.id) {
        _ if status.layout_group.layout_leader == Some(node.id) => "leader",
        true if place.is_some_and(|place| place.leader.is_none()) => "voter, NO LEADER",
        true => "voter",
        false => "learner",
    }
}

/// Reports the tombstones, and the nodes that keep them from the purge.
fn tell_purge(status: &Status) -> anyhow::Result<()> {
    let own = || status.nodes.iter().filter_map(|node| node.own.as_ref());
    let waiting: u64 = own().map(|own| own.tombstones).sum();
    let awaited = || own().flat_map(|own| &own.purge_waits_for);
    let slow: Vec<String> = awaited().map(|node| node.short()).collect();
    let answers = |id| status.nodes.iter().any(|node| node.id == id && node.own.is_some());
    let reason = match slow.as_slice() {
        _ if waiting == 0 => return Ok(()),
        _ if status.moving > 0 => "the end of the moves".to_owned(),
        _ if status.layout_group.layout_leader.is_none() => "a leader of the layout group".to_owned(),
        [] if own().flat_map(|own| &own.lags).any(|lag| lag.holds_up_purge || lag.problem.is_some()) => {
            "another cluster; see `slipring federation status`".to_owned()
        }
        [] => "the next rounds of the purge".to_owned(),
        // After a pause, the rounds need some time to reach each node again.
        slow if awaited().copied().all(answers) => {
            format!("node {}: if this lasts for minutes, check its disk and its network", few(slow))
        }
        slow => format!("node {}: start it, repair its disk or its network, or replace it", few(slow)),
    };
    explain!("{waiting} copies of tombstones wait for {reason}");
    Ok(())
}

/// Reports nodes with full buckets in memory.
fn tell_full_memory(status: &Status) -> anyhow::Result<()> {
    for node in &status.nodes {
        let Some(memory) = node.own.as_ref().map(|own| own.memory) else { continue };
        if memory.room != Room::Ample {
            let (used, limit) = (memory.used >> 20, memory.limit >> 20);
            let name = node.id.short();
            explain!(
                "node {name} accepts only deletions in memory: its buckets there use {used} of {limit} MiB"
            );
        }
    }
    Ok(())
}

/// Prints the state of the cluster below the table of nodes.
fn tell(status: &Status) -> anyhow::Result<()> {
    let leader = status
        .layout_group
        .layout_leader
        .map_or_else(|| "no known leader".to_owned(), |leader| format!("leader {}", leader.short()));
    let partitions =
        if uses_partitions(status) { format!("{} partitions, ", status.partitions) } else { String::new() };
    explain!(
        "cluster {}, layout {}, {partitions}protocol {}, layout group of {} voters, {leader}",
        status.cluster.short(),
        status.epoch,
        status.level,
        status.layout_group.layout_voters.len()
    );
    for node in status.nodes.iter().filter(|node| node.state == NodeState::Leaving) {
        let node = node.id.short();
        explain!(
            "node {node} is leaving, and is removed when its data has moved; to keep it: slipring restore {node}"
        );
    }
    let is_held = status.nodes.iter().any(|node| node.versions.is_held());
    if is_held {
        explain!(
            "the upgrade is held, so nodes can return to the previous release; see `slipring upgrade status`"
        );
    }
    for node in status.nodes.iter().filter(|node| !is_held && node.versions.newest > status.level) {
        explain!(
            "node {} already supports protocol {}; upgrade the other nodes",
            node.id.short(),
            node.versions.newest
        );
    }
    databases::tell(status)?;
    shards::tell(status)?;
    tell_unheard(status)?;
    if let Some(rival) = &status.rival {
        explain!("this node answers no client: {rival}");
    }
    let own = status.nodes.iter().find(|node| node.id == status.node);
    if status.is_open && own.is_some_and(|node| !is_local(&node.addresses.http)) {
        explain!("clients of other machines need no password; create users with `slipring user add`");
    }
    for node in status.nodes.iter().filter(|node| node.own.as_ref().is_some_and(|own| own.lacks_tls)) {
        explain!("node {} serves other machines without TLS; start it with `--tls auto`", node.id.short());
    }
    clocks::tell(status)?;
    safety::tell(&status.stop_advice)?;
    tell_full_memory(status)?;
    tell_purge(status)?;
    for bucket in status.buckets.iter().filter(|bucket| usize::from(bucket.copies) < bucket.wanted_copies) {
        explain!(
            "bucket \"{}\" has {} of {} copies: {}",
            bucket.name,
            bucket.copies,
            bucket.wanted_copies,
            if status.moving > 0 { "data moves" } else { "add nodes" }
        );
    }
    Ok(())
}

/// Whether only clients of the same machine reach an address.
pub(super) fn is_local(address: &str) -> bool {
    let parsed = address.parse::<std::net::SocketAddr>();
    parsed.map_or(address.starts_with("localhost:"), |address| address.ip().is_loopback())
}

/// Reports nodes without gossip to the called node.
fn tell_unheard(status: &Status) -> anyhow::Result<()> {
    let unheard: Vec<String> =
        status.nodes.iter().filter(|node| is_unheard(node)).map(|node| node.id.short()).collect();
    if !unheard.is_empty() {
        explain!(
            "no gossip from {} since this node started; they are down, have another cluster key, or UDP is blocked",
            few(&unheard)
        );
    }
    Ok(())
}

/// Whether no gossip has arrived from a node within the time limit.
fn is_unheard(node: &slipring_node::NodeStatus) -> bool {
    let is_unheard = |seen: &slipring_node::MemberStatus| {
        seen.state == slipring_node::MemberState::Unheard && seen.for_ms >= UNHEARD_MS
    };
    node.seen.as_ref().is_some_and(is_unheard)
}

/// The state of a member, and its duration.
fn seen(seen: Option<&slipring_node::MemberStatus>) -> String {
    use slipring_node::MemberState::{Alive, Down, Left, Suspected, Unheard};
    let Some(seen) = seen else { return "-".to_owned() };
    let state = match seen.state {
        Unheard => "unheard",
        Alive => "alive",
        Suspected => "suspected",
        Down => "DOWN",
        Left => "left",
    };
    let seconds = seen.for_ms / 1_000;
    match seconds {
        0..120 => format!("{state} {seconds} s"),
        120..7_200 => format!("{state} {} min", seconds / 60),
        _ => format!("{state} {} h", seconds / 3_600),
    }
}
