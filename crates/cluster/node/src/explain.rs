//! The place of a key, and its state on each replica. A look repairs nothing, so it shows the copies as they are.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_accounts::{KeyUse, Right, check};
use slipring_model::{BucketId, Dot, Error, ErrorKind, Floors, NodeId, Position, limits};
use slipring_service::{Cell, Content, Sibling};
use slipring_tasks::{Boxed, join_all};
use slipring_wire::{Inspect, Inspected};

use crate::node::Node;

/// The place and the copies of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Explanation {
    /// The name of the bucket.
    pub bucket: String,
    /// Whether other clusters have copies too, which this report does not show.
    pub is_global: bool,
    /// The position, in 16 hexadecimal digits.
    pub position: String,
    /// The slot, as in Redis Cluster.
    pub slot: u16,
    /// The partition.
    pub partition: u16,
    /// The shard, in a strong bucket.
    pub shard: Option<u8>,
    /// The epoch of the layout.
    pub epoch: u64,
    /// Whether all replicas have answered with the same header, and the same number of members, and `stand_ins` is empty.
    pub agree: bool,
    /// The replicas, in the order in which they are asked.
    pub replicas: Vec<CopyReport>,
    /// In a sloppy bucket: the other nodes that hold a write for the replicas, or that do not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stand_ins: Vec<CopyReport>,
}

/// The copy of a key on one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CopyReport {
    /// The replica.
    pub node: NodeId,
    /// Whether it still takes the partition over.
    pub is_next: bool,
    /// `value`, `deleted`, `expired`, `absent`, or `unknown` if there is a problem.
    pub state: String,
    /// The reason why the state is unknown.
    pub problem: Option<String>,
    /// The type, as Redis names it, if there is a value.
    pub kind: Option<String>,
    /// The concurrent writes that the copy keeps.
    pub versions: Vec<Version>,
    /// The last write of each actor that the copy has seen.
    pub context: Vec<String>,
    /// The members of a collection in a quorum bucket. At most 10,000 cells are counted.
    pub members: u64,
    /// Its removed members that wait for the purge.
    pub removed_members: u64,
    /// Whether it has more cells than were counted.
    pub has_more_members: bool,
    /// For a tombstone: the rounds of the purge that it still waits for at least.
    pub purge_rounds_left: Option<u8>,
    /// The replicas for which this one keeps a hint of the key.
    pub hints_for: Vec<NodeId>,
}

/// One write that a copy keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Version {
    /// Its dot, as `assignment.incarnation.counter`.
    pub dot: String,
    /// `value`, `increments`, `tombstone` or `expired`.
    pub content: String,
    /// The bytes of a value.
    pub bytes: u64,
    /// The Unix millisecond of the write.
    pub written_ms: u64,
    /// That of its expiry.
    pub expires_at: Option<u64>,
    /// Whether it is the latest of the values and tombstones.
    pub is_latest: bool,
}

impl Node {
    /// Asks each replica of a key for its copy.
    ///
    /// # Errors
    /// `Forbidden`: the caller may not read the key. `Invalid`: there is no such bucket, or the key is too long.
    pub async fn explain(&self, bucket: BucketId, key: &[u8]) -> Result<Explanation, Error> {
        self.collect_explanation(bucket, key).await
    }

    fn collect_explanation<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a [u8],
    ) -> Boxed<'a, Result<Explanation, Error>> {
        Boxed::new(async move {
            check(Right::Read, Some(bucket), &[(key, KeyUse::READS)], &[])?;
            let invalid = |message: &'static str| Error::new(ErrorKind::Invalid, message);
            if key.len() > limits::KEY_BYTES_MAX {
                return Err(invalid("a key has at most 4096 bytes"));
            }
            let (local, view) = (&self.running.local, self.running.local.view());
            let name = Bytes::copy_from_slice(&view.layout.together(bucket).name(key));
            let position = Position::of(&name);
            let (known, place) =
                view.place(bucket, position).ok_or_else(|| invalid("there is no such bucket"))?;
            let policy = &known.bucket.policy;
            let floors = policy.keeps_tombstones().then_some(place.floors);
            // A shard follows the replicas of one partition.
            let of_shard =
                |shard| view.layout.shards().find(|(id, number, _)| (*id, *number) == (bucket, shard));
            let shard = known.shards.map(|shards| position.shard(shards));
            let holders = shard
                .and_then(of_shard)
                .and_then(|(.., (_, at))| known.places.get(at.index()))
                .unwrap_or(place);
            let is_replica = |node: NodeId| holders.members().any(|replica| replica == node);
            let ask = async |node: NodeId| {
                let question = Inspect { bucket, name: name.clone() };
                let copy = match node == local.me {
                    true => self.running.repair.inspect(question).await,
                    false => local
                        .peering
                        .ask(node, question, local.timeouts.request * 2)
                        .await
                        .map_err(|why| why.or("it does not answer")),
                };
                CopyReport {
                    is_next: is_replica(node) && !holders.is_held_by(node),
                    ..report(node, copy, floors, self.wall_ms())
                }
            };
            let mut nodes: Vec<NodeId> = holders.members().collect();
            nodes.extend(view.layout.nodes().keys().filter(|node| place.is_sloppy && !is_replica(**node)));
            let mut replicas = join_all(nodes.into_iter().map(ask)).await;
            let mut stand_ins = replicas.split_off(holders.members().count());
            stand_ins.retain(|copy| copy.problem.is_some() || !copy.versions.is_empty());
            let state =
                |copy: &CopyReport| copy.problem.is_none().then(|| (copy.context.clone(), copy.members));
            Ok(Explanation {
                bucket: known.bucket.name.to_string(),
                is_global: policy.is_global(),
                position: format!("{:016x}", position.0),
                slot: position.slot().0,
                partition: position.partition(view.bits).0,
                shard,
                epoch: view.epoch(),
                agree: stand_ins.is_empty()
                    && replicas
                        .iter()
                        .all(|copy| state(copy).is_some() && replicas.first().and_then(state) == state(copy)),
                replicas,
                stand_ins,
            })
        })
    }
}

fn report(node: NodeId, copy: Result<Inspected, Error>, floors: Option<Floors>, now_ms: u64) -> CopyReport {
    let (problem, copy) =
        (copy.as_ref().err().map(|error| error.message.to_string()), copy.unwrap_or_default());
    let cell = copy.cell.as_deref().and_then(|cell| Cell::decode(cell).ok()).unwrap_or_default();
    let has_value = cell.value(now_ms).is_some();
    let winner = cell.siblings.iter().find(|sibling| Some(sibling.dot) == cell.winner());
    let state = match winner {
        _ if problem.is_some() => "unknown",
        _ if has_value => "value",
        _ if cell.siblings.iter().any(|sibling| matches!(sibling.content, Content::Sum(_))) => "expired",
        Some(winner) if winner.content == Content::Tombstone => "deleted",
        Some(_) => "expired",
        None => "absent",
    };
    let rounds_left = |(floors, end): (Floors, _)| {
        [floors.swept, floors.seen, floors.sealed].iter().filter(|floor| !floor.covers(end)).count() as u8
    };
    let version = |(sibling, bytes): (&Sibling<'_>, &u64)| Version {
        dot: dot(sibling.dot),
        content: match sibling.content {
            _ if sibling.is_ttl() => "ttl",
            Content::Register(_) => "value",
            Content::Sum(_) => "increments",
            Content::Tombstone => "tombstone",
            Content::Expired => "expired",
        }
        .to_owned(),
        bytes: *bytes,
        written_ms: sibling.stamp.unix_ms(),
        expires_at: match sibling.content {
            Content::Tombstone => sibling.expires_at,
            _ => cell.deadline_of(sibling),
        },
        is_latest: sibling.is_ttl() || Some(sibling.dot) == cell.winner(),
    };
    CopyReport {
        node,
        is_next: false,
        state: state.to_owned(),
        problem,
        kind: has_value.then(|| cell.kind().name().to_owned()),
        versions: cell.siblings.iter().zip(&copy.lengths).map(version).collect(),
        context: cell.context.iter().map(dot).collect(),
        members: copy.members,
        removed_members: copy.removed_members,
        has_more_members: copy.has_more,
        purge_rounds_left: floors.zip(cell.end()).filter(|_| !has_value).map(rounds_left),
        hints_for: copy.hints_for,
    }
}

fn dot(dot: Dot) -> String {
    let counter = if dot.is_all() { "all".to_owned() } else { dot.counter.to_string() };
    format!("{}.{}.{counter}", dot.actor.assignment, dot.actor.incarnation)
}

/// Lines of `name:value`, as in Redis' `INFO`.
impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { bucket, position, slot, partition, epoch, .. } = self;
        write!(f, "bucket:{bucket}\r\nposition:{position}\r\nslot:{slot}\r\npartition:{partition}\r\n")?;
        self.shard.map_or(Ok(()), |shard| write!(f, "shard:{shard}\r\n"))?;
        write!(
            f,
            "epoch:{epoch}\r\nglobal:{}\r\nagree:{}\r\n",
            u8::from(self.is_global),
            u8::from(self.agree)
        )?;
        for (number, copy) in self.stand_ins.iter().enumerate() {
            write!(f, "stand_in{number}:node={},state={}\r\n", copy.node.short(), copy.state)?;
        }
        for (number, copy) in self.replicas.iter().enumerate() {
            let CopyReport { state, members, removed_members, .. } = copy;
            let hints: Vec<String> = copy.hints_for.iter().map(|node| node.short()).collect();
            write!(
                f,
                "replica{number}:node={},state={state},next={}",
                copy.node.short(),
                u8::from(copy.is_next)
            )?;
            write!(f, ",members={members},removed_members={removed_members},hints_for={}", hints.join(" "))?;
            copy.purge_rounds_left.map_or(Ok(()), |rounds| write!(f, ",purge_rounds_left={rounds}"))?;
            f.write_str("\r\n")?;
            copy.problem
                .as_ref()
                .map_or(Ok(()), |problem| write!(f, "replica{number}_problem:{problem}\r\n"))?;
            for (index, Version { dot, content, bytes, written_ms, expires_at, is_latest }) in
                copy.versions.iter().enumerate()
            {
                write!(
                    f,
                    "replica{number}_version{index}:dot={dot},content={content},bytes={bytes},written_ms={written_ms}"
                )?;
                expires_at.map_or(Ok(()), |at| write!(f, ",expires_at={at}"))?;
                write!(f, ",latest={}\r\n", u8::from(*is_latest))?;
            }
        }
        Ok(())
    }
}
