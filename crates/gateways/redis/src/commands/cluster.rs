//! CLUSTER: shows the cluster to Redis Cluster clients.
//!
//! The master of a slot is its first replica that is present. An active node without slots is shown as a replica.
//! Still, every node serves every key; `redirect` explains when a client is redirected.

use std::fmt::Write as _;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_model::{Cursor, NodeId, SLOT_COUNT, Slot};
use slipring_node::{Presence, Region};
use slipring_resp::Command;
use slipring_ring::Layout;

use super::row::{Row, family, row};
use super::{argument, help_row, number, shown};
use crate::reply::error_text;
use crate::session::Handler;
use crate::session::Handler::{Now, Wait};
use crate::session::{Session, View};
use crate::slots::{SlotTable, address};
use crate::spec::flags::{
    ADMIN, ANY_TIME, CONNECTION, DIFFERS, FAST, NO_ASYNC_LOADING, NOSCRIPT, STALE, VARYING,
};

pub(super) const ROWS: &[Row] = &[
    row("asking", "", FAST | CONNECTION, Now(accept), ("3.0.0", "Is accepted: every node serves every key.")),
    family("cluster", CLUSTER, ("3.0.0", "Shows the cluster in the form of Redis Cluster.")),
    row(
        "readonly",
        "",
        ANY_TIME | FAST | CONNECTION,
        Now(accept),
        ("3.0.0", "Is accepted: every node serves every key."),
    ),
    row(
        "readwrite",
        "",
        ANY_TIME | FAST | CONNECTION,
        Now(accept),
        ("3.0.0", "Is accepted: every node serves every key."),
    ),
];

const CHANGES: u64 = ADMIN | STALE | NO_ASYNC_LOADING;
const TELLS: u64 = STALE | VARYING;
const REFUSED: Handler = Now(refuse);
const IS_REFUSED: &str = "Is refused: the cluster places its partitions by itself.";

const CLUSTER: &[Row] = &[
    row("addslots", "slot...", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("addslotsrange", "(start-slot end-slot)...", CHANGES, REFUSED, ("7.0.0", IS_REFUSED)),
    row("bumpepoch", "", CHANGES | VARYING, REFUSED, ("3.0.0", IS_REFUSED)),
    row(
        "count-failure-reports",
        "node-id",
        DIFFERS | ADMIN | TELLS,
        Now(failure_reports),
        ("3.0.0", "Returns 0: the node keeps no such reports."),
    ),
    row(
        "countkeysinslot",
        "slot",
        STALE,
        Wait(count_keys),
        ("3.0.0", "Returns the number of keys in a slot of this node."),
    ),
    row("delslots", "slot...", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("delslotsrange", "(start-slot end-slot)...", CHANGES, REFUSED, ("7.0.0", IS_REFUSED)),
    row("failover", "[FORCE | TAKEOVER]", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("flushslots", "", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("forget", "node-id", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row(
        "getkeysinslot",
        "slot count",
        TELLS,
        Wait(get_keys),
        ("3.0.0", "Returns keys in a slot of this node."),
    ),
    help_row(0, "5.0.0").handled_by(Now(help)),
    row("info", "", TELLS, Now(info), ("3.0.0", "Returns the state of the cluster.")),
    row("keyslot", "name", STALE, Now(slot_of), ("3.0.0", "Returns the slot of a key.")),
    row(
        "links",
        "",
        DIFFERS | TELLS,
        Now(links),
        ("7.0.0", "Returns nothing: nodes have no Redis Cluster links."),
    ),
    row("meet", "ip port [cluster-bus-port]", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("myid", "", STALE, Now(own_id), ("3.0.0", "Returns the id of this node.")),
    row("myshardid", "", STALE, Now(own_shard), ("7.2.0", "Returns the id of this node, or of its master.")),
    row("nodes", "", TELLS, Now(nodes), ("3.0.0", "Returns a line for each node, with its slots.")),
    row(
        "replicas",
        "node-id",
        DIFFERS | ADMIN | TELLS,
        Now(replicas),
        ("5.0.0", "Lists only nodes that are the master of no slot."),
    ),
    row("replicate", "node-id", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("reset", "[HARD | SOFT]", ADMIN | STALE | NOSCRIPT, REFUSED, ("3.0.0", IS_REFUSED)),
    row("saveconfig", "", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("set-config-epoch", "config-epoch", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row(
        "setslot",
        "slot (IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE)",
        CHANGES,
        REFUSED,
        ("3.0.0", IS_REFUSED),
    ),
    row("shards", "", TELLS, Now(shards), ("7.0.0", "Returns the slots and the address of each node.")),
    row(
        "slaves",
        "node-id",
        DIFFERS | ADMIN | TELLS,
        Now(replicas),
        ("3.0.0", "Lists only nodes that are the master of no slot."),
    ),
    row("slots", "", TELLS, Now(slots), ("3.0.0", "Returns the node of each range of slots.")),
];

/// The first forty digits of an id, the length of ids in Redis Cluster.
pub(super) fn id(node: NodeId) -> String {
    node.to_string().chars().take(40).collect()
}

/// Whether a client library uses any server as a cluster if the server answers `CLUSTER`.
fn detects_clusters(library: &[u8]) -> bool {
    library.starts_with(b"SE.Redis") || library.starts_with(b"rueidis") || library == b"valkey"
}

fn help(session: &mut Session, command: &Command) {
    if !refuses(session) {
        super::help(session, command);
    }
}

/// Refuses a command of Redis Cluster if the answer would mislead an ordinary client. Returns whether it did.
///
/// On the plain port, the answers lead a cluster client to the cluster ports. Those have only the first bucket.
pub(super) fn refuses(session: &mut Session) -> bool {
    let is_welcome = || {
        session.database.number() == 0
            && !session.node.addresses().redis_cluster.is_empty()
            && !detects_clusters(&session.registration.client.label().library)
    };
    if session.view == View::Cluster || is_welcome() {
        return false;
    }
    let disabled = "ERR This instance has cluster support disabled";
    match session.node.addresses().redis_cluster.as_str() {
        "" => session.writer.error(disabled),
        address => {
            session.writer.error(format!("{disabled}: this node serves cluster clients at {address}"));
        }
    }
    true
}

/// READONLY, READWRITE and ASKING have no effect, because every node serves every key.
fn accept(session: &mut Session, _command: &Command) {
    if !refuses(session) {
        session.writer.ok();
    }
}

/// The layout. To an ordinary client, replies with an error instead.
fn layout(session: &mut Session) -> Option<std::sync::Arc<Layout>> {
    (!refuses(session)).then(|| session.node.layout())
}

fn refuse(session: &mut Session, _command: &Command) {
    if !refuses(session) {
        session.writer.error("ERR the cluster places its partitions by itself; see `slipring layout show`");
    }
}

fn own_id(session: &mut Session, _command: &Command) {
    if !refuses(session) {
        session.writer.bulk(id(session.node.id()).as_bytes());
    }
}

fn own_shard(session: &mut Session, _command: &Command) {
    let Some(layout) = layout(session) else { return };
    let master = SlotTable::new(&session.node, &layout, session.bucket).shard_of(session.node.id());
    session.writer.bulk(id(master).as_bytes());
}

fn slot_of(session: &mut Session, command: &Command) {
    if !refuses(session) {
        session.writer.integer(i64::from(Slot::of(&argument(command, 2)).0));
    }
}

fn links(session: &mut Session, _command: &Command) {
    if !refuses(session) {
        session.writer.array(0);
    }
}

/// The member with an id. Replies with an error if there is none.
fn member(session: &mut Session, layout: &Layout, asked: &[u8]) -> Option<NodeId> {
    let found = layout.nodes().keys().find(|node| id(**node).as_bytes().eq_ignore_ascii_case(asked));
    if found.is_none() {
        session.writer.error([b"ERR Unknown node ", shown(asked)].concat());
    }
    found.copied()
}

fn failure_reports(session: &mut Session, command: &Command) {
    if let Some(layout) = layout(session)
        && member(session, &layout, &argument(command, 2)).is_some()
    {
        session.writer.integer(0);
    }
}

fn replicas(session: &mut Session, command: &Command) {
    let Some(layout) = layout(session) else { return };
    let Some(master) = member(session, &layout, &argument(command, 2)) else { return };
    let table = SlotTable::new(&session.node, &layout, session.bucket);
    let lines: Vec<_> =
        table.replicas_of(master).into_iter().map(|node| node_line(session, &layout, &table, node)).collect();
    session.writer.bulks(&lines);
}

fn slots(session: &mut Session, _command: &Command) {
    let Some(layout) = layout(session) else { return };
    let table = SlotTable::new(&session.node, &layout, session.bucket);
    let writer = &mut session.writer;
    writer.array(table.ranges.len());
    for range in &table.ranges {
        let replicas = table.replicas_of(range.master);
        writer.array(3 + replicas.len());
        writer.integer(i64::from(range.first));
        writer.integer(i64::from(range.last));
        for node in std::iter::once(range.master).chain(replicas) {
            let (host, port) = address(&session.node, &layout, node);
            writer.array(4);
            writer.bulk(host.as_bytes());
            writer.integer(port);
            writer.bulk(id(node).as_bytes());
            writer.array(0);
        }
    }
}

/// Lists one shard per master. Omits dead nodes without slots, because clients connect to the master of every shard.
fn shards(session: &mut Session, _command: &Command) {
    let Some(layout) = layout(session) else { return };
    let table = SlotTable::new(&session.node, &layout, session.bucket);
    let is_listed = |node: &&NodeId| {
        table.presence(**node) == Presence::Present || table.slots_of(**node).next().is_some()
    };
    let listed: Vec<_> =
        layout.nodes().keys().filter(|node| table.shard_of(**node) == **node).filter(is_listed).collect();
    session.writer.array(listed.len());
    for node in listed {
        let slots: Vec<_> = table.slots_of(*node).collect();
        let writer = &mut session.writer;
        writer.map(2);
        writer.bulk(b"slots");
        writer.array(slots.len() * 2);
        for slot in slots.iter().flat_map(|slots| [slots.start(), slots.end()]) {
            writer.integer(i64::from(*slot));
        }
        writer.bulk(b"nodes");
        let replicas = table.replicas_of(*node);
        writer.array(1 + replicas.len());
        let health = if table.presence(*node) == Presence::Present { "online" } else { "fail" };
        shard_node(session, &layout, *node, [("role", "master"), ("health", health)]);
        for replica in replicas {
            shard_node(session, &layout, replica, [("role", "replica"), ("health", "online")]);
        }
    }
}

fn shard_node(session: &mut Session, layout: &Layout, node: NodeId, state: [(&str, &str); 2]) {
    let (host, port) = address(&session.node, layout, node);
    let writer = &mut session.writer;
    writer.map(7);
    for (name, number) in [("port", port), ("replication-offset", 0)] {
        writer.bulk(name.as_bytes());
        writer.integer(number);
    }
    let id = id(node);
    let texts = [("id", id.as_str()), ("ip", &host), ("endpoint", &host)];
    for (name, text) in texts.into_iter().chain(state) {
        writer.bulk(name.as_bytes());
        writer.bulk(text.as_bytes());
    }
}

/// Lists one line per node.
fn nodes(session: &mut Session, _command: &Command) {
    let Some(layout) = layout(session) else { return };
    let table = SlotTable::new(&session.node, &layout, session.bucket);
    let text: String =
        layout.nodes().keys().map(|node| node_line(session, &layout, &table, *node) + "\n").collect();
    session.writer.verbatim(&text);
}

fn node_line(session: &Session, layout: &Layout, table: &SlotTable, node: NodeId) -> String {
    let (host, port) = address(&session.node, layout, node);
    let myself = if node == session.node.id() { "myself," } else { "" };
    let master = table.shard_of(node);
    let role = match table.presence(node) {
        _ if master != node => &format!("slave {}", id(master)),
        Presence::Present => "master -",
        Presence::Suspected => "master,fail? -",
        Presence::Absent => "master,fail -",
    };
    let state = if session.node.is_connected(node) { "connected" } else { "disconnected" };
    let epoch = layout.changed_at();
    let mut line = format!("{} {host}:{port}@{port} {myself}{role} 0 0 {epoch} {state}", id(node));
    for slots in table.slots_of(node) {
        let _ = match slots.start() == slots.end() {
            true => write!(line, " {}", slots.start()),
            false => write!(line, " {}-{}", slots.start(), slots.end()),
        };
    }
    line
}

fn info(session: &mut Session, _command: &Command) {
    if let Some(layout) = layout(session) {
        let text = state(session, &layout);
        session.writer.verbatim(&text);
    }
}

fn state(session: &Session, layout: &Layout) -> String {
    let (nodes, epoch) = (layout.nodes().len(), layout.changed_at());
    let state = if session.node.serves() { "ok" } else { "fail" };
    let table = SlotTable::new(&session.node, layout, session.bucket);
    let [ok, suspected, failed] =
        [Presence::Present, Presence::Suspected, Presence::Absent].map(|presence| table.slots_led(presence));
    let masters = layout.nodes().keys().filter(|node| table.slots_of(**node).next().is_some()).count();
    [
        "cluster_enabled:1".to_owned(),
        format!("cluster_state:{state}"),
        format!("cluster_slots_assigned:{SLOT_COUNT}"),
        format!("cluster_slots_ok:{ok}"),
        format!("cluster_slots_pfail:{suspected}"),
        format!("cluster_slots_fail:{failed}"),
        format!("cluster_known_nodes:{nodes}"),
        format!("cluster_size:{masters}"),
        format!("cluster_current_epoch:{epoch}"),
        format!("cluster_my_epoch:{epoch}"),
        String::new(),
    ]
    .join("\r\n")
}

fn count_keys<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        if refuses(session) {
            return;
        }
        let Some(slot) = number(session, command, 2) else { return };
        let Some(slot) = existing(slot) else { return session.writer.error("ERR Invalid slot") };
        if let Some(keys) = keys_in_slot(session, slot, usize::MAX).await {
            session.writer.integer(keys.len() as i64);
        }
    })
}

fn get_keys<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        if refuses(session) {
            return;
        }
        let Some(slot) = number(session, command, 2) else { return };
        let Some(count) = number(session, command, 3) else { return };
        let (Some(slot), Ok(count)) = (existing(slot), usize::try_from(count)) else {
            return session.writer.error("ERR Invalid slot or number of keys");
        };
        if let Some(mut keys) = keys_in_slot(session, slot, count).await {
            keys.truncate(count);
            session.writer.bulks(&keys);
        }
    })
}

fn existing(slot: i64) -> Option<u16> {
    u16::try_from(slot).ok().filter(|slot| *slot < SLOT_COUNT)
}

/// Scans a slot until `count` keys are found. Replies with an error if the scan fails. As in Redis, a slot of another
/// master has no keys on this node.
async fn keys_in_slot(session: &mut Session, slot: u16, count: usize) -> Option<Vec<Bytes>> {
    let is_own = session.region().contains(Slot(slot).start());
    let region = Region::of_slots(is_own.then_some(slot..=slot));
    let (mut cursor, mut keys) = (Cursor::START, Vec::new());
    let (caller, bucket) = (session.choices.login.limited(), session.bucket);
    let is_visible = |key: &Bytes| caller.as_ref().is_none_or(|caller| caller.sees(bucket, key));
    loop {
        match session.node.scan_region(bucket, &region, cursor, 256).await {
            Ok(page) => {
                keys.extend(page.keys.into_iter().filter(is_visible));
                cursor = page.cursor;
            }
            Err(error) => {
                session.writer.error(error_text(&error));
                return None;
            }
        }
        if cursor.is_start() || keys.len() >= count {
            return Some(keys);
        }
    }
}
