//! Tables in binary forms: each node's id is written once, and replicas name it by its place in that list.
//!
//! A layout of 16,384 partitions names nodes many ten thousand times. Forms for people, as JSON, spell the ids out.
//! The reader takes either shape, because the layout group reads its binary form by way of JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use slipring_model::NodeId;

use super::TableId;
use super::table::{Holders, Move, Replica, Table};

type Tables = BTreeMap<TableId, Table>;

// Later fields need `#[serde(default)]`, here as in the types that these stand for.
#[derive(Default, Serialize)]
struct Packed {
    nodes: Vec<NodeId>,
    tables: BTreeMap<TableId, Vec<PackedHolders>>,
}

/// [`Holders`], with short names as there are so many.
#[derive(Serialize, Deserialize)]
struct PackedHolders {
    #[serde(rename = "r")]
    replicas: Vec<PackedReplica>,
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    next: Option<PackedMove>,
    #[serde(rename = "s")]
    since: u64,
}

/// [`Move`].
#[derive(Serialize, Deserialize)]
struct PackedMove {
    #[serde(rename = "r")]
    replicas: Vec<PackedReplica>,
    #[serde(rename = "s")]
    session: u64,
}

/// The node's place in the list, and the assignment.
type PackedReplica = (u32, u64);

pub(super) fn serialize<S: Serializer>(tables: &Tables, serializer: S) -> Result<S::Ok, S::Error> {
    if serializer.is_human_readable() {
        tables.serialize(serializer)
    } else {
        pack(tables).serialize(serializer)
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Tables, D::Error> {
    deserializer.deserialize_map(EitherShape)
}

/// Reads the fields of [`Packed`], or tables by their ids.
struct EitherShape;

impl<'de> Visitor<'de> for EitherShape {
    type Value = Tables;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the tables of a layout")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Tables, A::Error> {
        let mut plain = Tables::new();
        let mut packed = Packed::default();
        while let Some(key) = map.next_key::<String>()? {
            match (key.as_str(), key.parse()) {
                ("nodes", _) => packed.nodes = map.next_value()?,
                ("tables", _) => packed.tables = map.next_value()?,
                (_, Ok(id)) => {
                    plain.insert(TableId(id), map.next_value()?);
                }
                (_, Err(_)) => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        let unlisted = || A::Error::custom("a replica names a node that is not in the list");
        plain.extend(unpack(packed).ok_or_else(unlisted)?);
        Ok(plain)
    }
}

fn pack(tables: &Tables) -> Packed {
    let replicas =
        tables.values().flatten().flat_map(|holders| holders.replicas.iter().chain(holders.target()));
    let nodes: BTreeSet<NodeId> = replicas.map(|replica| replica.node).collect();
    let places: BTreeMap<NodeId, u32> = nodes.iter().copied().zip(0..).collect();
    let pack_all = |replicas: &[Replica]| -> Vec<PackedReplica> {
        let place = |node| places.get(node).copied().expect("all nodes are in the list");
        replicas.iter().map(|Replica { node, assignment }| (place(node), *assignment)).collect()
    };
    let pack_move =
        |Move { replicas, session }: &Move| PackedMove { replicas: pack_all(replicas), session: *session };
    let pack_holders = |Holders { replicas, next, since }: &Holders| PackedHolders {
        replicas: pack_all(replicas),
        next: next.as_ref().map(pack_move),
        since: *since,
    };
    let tables = tables.iter().map(|(id, table)| (*id, table.iter().map(pack_holders).collect())).collect();
    Packed { nodes: nodes.into_iter().collect(), tables }
}

fn unpack(packed: Packed) -> Option<Tables> {
    let Packed { nodes, tables } = packed;
    let unpack_all = |replicas: Vec<PackedReplica>| -> Option<Vec<Replica>> {
        let unpack = |(place, assignment)| {
            Some(Replica { node: *nodes.get(usize::try_from(place).ok()?)?, assignment })
        };
        replicas.into_iter().map(unpack).collect()
    };
    let unpack_move =
        |PackedMove { replicas, session }| Some(Move { replicas: unpack_all(replicas)?, session });
    let unpack_holders = |PackedHolders { replicas, next, since }| {
        let next = match next {
            Some(next) => Some(unpack_move(next)?),
            None => None,
        };
        Some(Holders { replicas: unpack_all(replicas)?, next, since })
    };
    let unpack_table = |(id, table): (TableId, Vec<PackedHolders>)| {
        Some((id, table.into_iter().map(unpack_holders).collect::<Option<Table>>()?))
    };
    tables.into_iter().map(unpack_table).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(number: u8, assignment: u64) -> Replica {
        Replica { node: NodeId([number; 32]), assignment }
    }

    #[test]
    fn tables_survive_each_form() {
        let moving = Some(Move { replicas: vec![replica(3, 9), replica(1, 7)], session: 9 });
        let holders = |next| Holders { replicas: vec![replica(1, 7), replica(2, 8)], next, since: 4 };
        let tables =
            Tables::from([(TableId(2), vec![holders(None), holders(moving)]), (TableId(3), Vec::new())]);
        let mut bytes = Vec::new();
        serialize(&tables, &mut rmp_serde::Serializer::new(&mut bytes).with_struct_map())
            .expect("plain data");
        let mut reader = rmp_serde::Deserializer::from_read_ref(&bytes);
        assert_eq!(deserialize(&mut reader).expect("its own bytes"), tables);
        for json in [serde_json::json!(tables), serde_json::json!(pack(&tables))] {
            assert_eq!(deserialize(json).expect("its own text"), tables);
        }
    }

    #[test]
    fn replica_of_an_unlisted_node_is_an_error() {
        let tables = Tables::from([(
            TableId(1),
            vec![Holders { replicas: vec![replica(1, 7)], next: None, since: 4 }],
        )]);
        let packed = Packed { nodes: Vec::new(), ..pack(&tables) };
        assert!(unpack(packed).is_none());
    }
}
