//! CLUSTER: shows the cluster to Redis Cluster clients.
//!
//! The master of a slot is its first replica that is present. An active node without slots is shown as a replica.
//! Still, every node serves every key; `redirect` explains when a client is redirected.

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_formats::resp::decimal;
use slipring_model::{Cursor, Error, NodeId, SLOT_COUNT, Slot};
use slipring_node::{Node, Presence, Region};
use slipring_ring::Layout;

use super::row::{Row, family, row};
use super::{NOT_INTEGER, argument, help_row, shown};
use crate::executor::keyless::Context;
use crate::reply::error_text;
use crate::session::Handler;
use crate::session::Handler::{Anywhere, WaitAnywhere};
use crate::session::Session;
use crate::session::database::NO_BUCKET;
use crate::slots::{SlotTable, address, numbered};
use crate::spec::flags::{
    ADMIN, ANY_TIME, CONNECTION, DIFFERS, FAST, NO_ASYNC_LOADING, NOSCRIPT, STALE, VARYING,
};
use crate::write::Writer;

pub(super) const ROWS: &[Row] = &[
    row(
        "asking",
        "",
        FAST | CONNECTION,
        Anywhere(accept),
        ("3.0.0", "Is accepted: every node serves every key."),
    ),
    family("cluster", CLUSTER, ("3.0.0", "Shows the cluster in the form of Redis Cluster.")),
    row(
        "readonly",
        "",
        ANY_TIME | FAST | CONNECTION,
        Anywhere(accept),
        ("3.0.0", "Is accepted: every node serves every key."),
    ),
    row(
        "readwrite",
        "",
        ANY_TIME | FAST | CONNECTION,
        Anywhere(accept),
        ("3.0.0", "Is accepted: every node serves every key."),
    ),
];

const CHANGES: u64 = ADMIN | STALE | NO_ASYNC_LOADING;
const TELLS: u64 = STALE | VARYING;
const REFUSED: Handler = Anywhere(refuse);
const IS_REFUSED: &str = "Is refused: the cluster places its partitions by itself.";

const CLUSTER: &[Row] = &[
    row("addslots", "slot...", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("addslotsrange", "(start-slot end-slot)...", CHANGES, REFUSED, ("7.0.0", IS_REFUSED)),
    row("bumpepoch", "", CHANGES | VARYING, REFUSED, ("3.0.0", IS_REFUSED)),
    row(
        "count-failure-reports",
        "node-id",
        DIFFERS | ADMIN | TELLS,
        Anywhere(failure_reports),
        ("3.0.0", "Returns 0: the node keeps no such reports."),
    ),
    row(
        "countkeysinslot",
        "slot",
        STALE,
        WaitAnywhere(count_keys),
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
        WaitAnywhere(get_keys),
        ("3.0.0", "Returns keys in a slot of this node."),
    ),
    help_row(0, "5.0.0").handled_by(Anywhere(help)),
    row("info", "", TELLS, Anywhere(info), ("3.0.0", "Returns the state of the cluster.")),
    row("keyslot", "name", STALE, Anywhere(slot_of), ("3.0.0", "Returns the slot of a key.")),
    row(
        "links",
        "",
        DIFFERS | TELLS,
        Anywhere(links),
        ("7.0.0", "Returns nothing: nodes have no Redis Cluster links."),
    ),
    row("meet", "ip port [cluster-bus-port]", CHANGES, REFUSED, ("3.0.0", IS_REFUSED)),
    row("myid", "", STALE, Anywhere(own_id), ("3.0.0", "Returns the id of this node.")),
    row(
        "myshardid",
        "",
        STALE,
        Anywhere(own_shard),
        ("7.2.0", "Returns the id of this node, or of its master."),
    ),
    row("nodes", "", TELLS, Anywhere(nodes), ("3.0.0", "Returns a line for each node, with its slots.")),
    row(
        "replicas",
        "node-id",
        DIFFERS | ADMIN | TELLS,
        Anywhere(replicas),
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
    row("shards", "", TELLS, Anywhere(shards), ("7.0.0", "Returns the slots and the address of each node.")),
    row(
        "slaves",
        "node-id",
        DIFFERS | ADMIN | TELLS,
        Anywhere(replicas),
        ("3.0.0", "Lists only nodes that are the master of no slot."),
    ),
    row("slots", "", TELLS, Anywhere(slots), ("3.0.0", "Returns the node of each range of slots.")),
];

/// The first forty digits of an id, the length of ids in Redis Cluster.
pub(super) fn id(node: NodeId) -> String {
    node.to_string().chars().take(40).collect()
}

/// Whether a client library uses any server as a cluster if the server answers `CLUSTER`.
fn detects_clusters(library: &[u8]) -> bool {
    library.starts_with(b"SE.Redis") || library.starts_with(b"rueidis") || library == b"valkey"
}

fn help(context: &mut dyn Context, command: &[Bytes]) {
    if !refuses(context) {
        super::help(context, command);
    }
}

const DISABLED: &str = "ERR This instance has cluster support disabled";

/// Whether the answer to a command of Redis Cluster would mislead an ordinary client.
///
/// On the plain port, the answers lead a cluster client to the cluster ports. Those have only the first bucket.
fn would_mislead(context: &mut dyn Context, node: &Node) -> bool {
    let has_cluster_port = !node.addresses().redis_cluster.is_empty();
    let leads_to_cluster =
        context.database() == 0 && has_cluster_port && !detects_clusters(&context.library());
    !context.is_cluster() && !leads_to_cluster
}

/// Refuses a command of Redis Cluster if its answer [would mislead](would_mislead). Returns whether it did.
fn refuses(context: &mut dyn Context) -> bool {
    let Some(node) = context.node() else { return true };
    if !would_mislead(context, &node) {
        return false;
    }
    match node.addresses().redis_cluster.as_str() {
        "" => context.writer().error(DISABLED),
        address => {
            context.writer().error(format!("{DISABLED}: this node serves cluster clients at {address}"));
        }
    }
    true
}

/// READONLY, READWRITE and ASKING have no effect, because every node serves every key.
fn accept(context: &mut dyn Context, _command: &[Bytes]) {
    let Some(node) = context.node() else { return };
    if would_mislead(context, &node) {
        // `redis-cli --hotkeys` and `--bigkeys` send READONLY first, and go on only after exactly this text.
        context.writer().error(DISABLED);
    } else {
        context.writer().ok();
    }
}

/// The selected bucket, as the node that runs the command sees it.
struct Topology {
    local: Node,
    layout: Arc<Layout>,
    table: SlotTable,
}

impl Topology {
    /// To an ordinary client, replies with an error instead.
    fn of(context: &mut dyn Context) -> Option<Self> {
        if refuses(context) {
            return None;
        }
        let local = context.node()?;
        let layout = local.layout();
        let bucket = layout.bucket_of_database(context.database()).unwrap_or(NO_BUCKET);
        Some(Self { table: SlotTable::new(&local, &layout, bucket), local, layout })
    }
}

fn refuse(context: &mut dyn Context, _command: &[Bytes]) {
    if !refuses(context) {
        context.writer().error("ERR the cluster places its partitions by itself; see `slipring layout show`");
    }
}

fn own_id(context: &mut dyn Context, _command: &[Bytes]) {
    if !refuses(context)
        && let Some(local) = context.node()
    {
        context.writer().bulk(id(local.id()).as_bytes());
    }
}

fn own_shard(context: &mut dyn Context, _command: &[Bytes]) {
    let Some(Topology { local, table, .. }) = Topology::of(context) else { return };
    let master = table.shard_of(local.id());
    context.writer().bulk(id(master).as_bytes());
}

fn slot_of(context: &mut dyn Context, command: &[Bytes]) {
    if !refuses(context) {
        context.writer().integer(i64::from(Slot::of(&argument(command, 2)).0));
    }
}

fn links(context: &mut dyn Context, _command: &[Bytes]) {
    if !refuses(context) {
        context.writer().array(0);
    }
}

/// The member with an id. Replies with an error if there is none.
fn member(context: &mut dyn Context, layout: &Layout, asked: &[u8]) -> Option<NodeId> {
    let found = layout.nodes().keys().find(|node| id(**node).as_bytes().eq_ignore_ascii_case(asked));
    if found.is_none() {
        context.writer().error([b"ERR Unknown node ", shown(asked)].concat());
    }
    found.copied()
}

fn failure_reports(context: &mut dyn Context, command: &[Bytes]) {
    if let Some(Topology { layout, .. }) = Topology::of(context)
        && member(context, &layout, &argument(command, 2)).is_some()
    {
        context.writer().integer(0);
    }
}

fn replicas(context: &mut dyn Context, command: &[Bytes]) {
    let Some(Topology { local, layout, table }) = Topology::of(context) else { return };
    let Some(master) = member(context, &layout, &argument(command, 2)) else { return };
    let lines: Vec<_> =
        table.replicas_of(master).into_iter().map(|node| node_line(&local, &layout, &table, node)).collect();
    context.writer().bulks(&lines);
}

fn slots(context: &mut dyn Context, _command: &[Bytes]) {
    let Some(Topology { local, layout, table }) = Topology::of(context) else { return };
    let writer = context.writer();
    writer.array(table.ranges.len());
    for range in &table.ranges {
        let replicas = table.replicas_of(range.master);
        writer.array(3 + replicas.len());
        writer.integer(i64::from(range.first));
        writer.integer(i64::from(range.last));
        for node in std::iter::once(range.master).chain(replicas) {
            let (host, port) = address(&local, &layout, node);
            writer.array(4);
            writer.bulk(host.as_bytes());
            writer.integer(port);
            writer.bulk(id(node).as_bytes());
            writer.array(0);
        }
    }
}

/// Lists one shard per master. Omits dead nodes without slots, because clients connect to the master of every shard.
fn shards(context: &mut dyn Context, _command: &[Bytes]) {
    let Some(Topology { local, layout, table }) = Topology::of(context) else { return };
    let is_listed = |node: &&NodeId| {
        table.presence(**node) == Presence::Present || table.slots_of(**node).next().is_some()
    };
    let listed: Vec<_> =
        layout.nodes().keys().filter(|node| table.shard_of(**node) == **node).filter(is_listed).collect();
    context.writer().array(listed.len());
    for node in listed {
        let slots: Vec<_> = table.slots_of(*node).collect();
        let writer = context.writer();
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
        shard_node(writer, &local, &layout, *node, [("role", "master"), ("health", health)]);
        for replica in replicas {
            shard_node(writer, &local, &layout, replica, [("role", "replica"), ("health", "online")]);
        }
    }
}

fn shard_node(writer: &mut Writer, local: &Node, layout: &Layout, node: NodeId, state: [(&str, &str); 2]) {
    let (host, port) = address(local, layout, node);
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
fn nodes(context: &mut dyn Context, _command: &[Bytes]) {
    let Some(Topology { local, layout, table }) = Topology::of(context) else { return };
    let text: String =
        layout.nodes().keys().map(|node| node_line(&local, &layout, &table, *node) + "\n").collect();
    context.writer().verbatim(&text);
}

fn node_line(local: &Node, layout: &Layout, table: &SlotTable, node: NodeId) -> String {
    let (host, port) = address(local, layout, node);
    let myself = if node == local.id() { "myself," } else { "" };
    let master = table.shard_of(node);
    let role = match table.presence(node) {
        _ if master != node => &format!("slave {}", id(master)),
        Presence::Present => "master -",
        Presence::Suspected => "master,fail? -",
        Presence::Absent => "master,fail -",
    };
    let state = if local.is_connected(node) { "connected" } else { "disconnected" };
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

fn info(context: &mut dyn Context, _command: &[Bytes]) {
    if let Some(topology) = Topology::of(context) {
        context.writer().verbatim(&state(&topology));
    }
}

fn state(Topology { local, layout, table }: &Topology) -> String {
    let (nodes, epoch) = (layout.nodes().len(), layout.changed_at());
    let state = if local.serves() { "ok" } else { "fail" };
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

fn count_keys<'c>(context: &'c mut dyn Context, command: &'c [Bytes]) -> BoxFuture<'c, ()> {
    Box::pin(async move {
        if refuses(context) {
            return;
        }
        let Some(slot) = decimal(&argument(command, 2)) else { return context.writer().error(NOT_INTEGER) };
        let Some(slot) = numbered(slot) else { return context.writer().error("ERR Invalid slot") };
        match context.keys_in_slot(slot, usize::MAX).await {
            Ok(keys) => context.writer().integer(keys.len() as i64),
            Err(error) => context.writer().error(error_text(&error)),
        }
    })
}

fn get_keys<'c>(context: &'c mut dyn Context, command: &'c [Bytes]) -> BoxFuture<'c, ()> {
    Box::pin(async move {
        if refuses(context) {
            return;
        }
        let Some((slot, count)) = decimal(&argument(command, 2)).zip(decimal(&argument(command, 3))) else {
            return context.writer().error(NOT_INTEGER);
        };
        let (Some(slot), Ok(count)) = (numbered(slot), usize::try_from(count)) else {
            return context.writer().error("ERR Invalid slot or number of keys");
        };
        match context.keys_in_slot(slot, count).await {
            Ok(mut keys) => {
                keys.truncate(count);
                context.writer().bulks(&keys);
            }
            Err(error) => context.writer().error(error_text(&error)),
        }
    })
}

/// Scans a slot until `count` keys are found. As in Redis, a slot of another master has no keys on this node.
pub(super) async fn keys_in_slot(
    session: &mut Session,
    slot: Slot,
    count: usize,
) -> Result<Vec<Bytes>, Error> {
    let is_own = session.region().contains(slot.start());
    let region = Region::of_slots(is_own.then_some(slot.0..=slot.0));
    let caller = session.choices.login.limited();
    let bucket = session.bucket;
    let is_visible = |key: &Bytes| caller.as_ref().is_none_or(|caller| caller.sees(bucket, key));
    let mut cursor = Cursor::START;
    let mut keys = Vec::new();
    loop {
        let page =
            session.node.scan_region(bucket, &region, cursor, 256, session.choices.options.read_acks).await?;
        keys.extend(page.keys.into_iter().filter(is_visible));
        cursor = page.cursor;
        if cursor.is_start() || keys.len() >= count {
            return Ok(keys);
        }
    }
}
