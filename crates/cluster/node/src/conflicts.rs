//! The conflict journal of a cluster: the values that `latest` has discarded on any node.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::StreamExt;
use slipring_accounts::{AUDIT, KeyUse, Right, check, current_caller};
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, record_name};
use slipring_service::Cell;
use slipring_tasks::{Boxed, join_all};
use slipring_wire::{Inspect, ListConflicts, LostValue, Restore, Unanswered, Winner};

use crate::node::Node;

/// The most conflicts in one page.
pub const CONFLICTS_LISTED_MAX: usize = 1_000;
/// The keys of a page whose replicas are asked at the same time.
const KEYS_AT_ONCE: usize = 32;

/// A value that has lost against a concurrent write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conflict {
    /// Its id.
    pub id: u64,
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Bytes,
    /// The subkey, if it is the value of a cell of the key.
    pub subkey: Option<Bytes>,
    /// The value. A page has only its first 256 bytes.
    pub value: Bytes,
    /// The bytes of the whole value.
    pub length: u64,
    /// The Unix millisecond of its write.
    pub written_ms: u64,
    /// That of its expiry.
    pub expires_at: Option<u64>,
    /// The kind of the write that has won.
    pub winner: Winner,
    /// The Unix millisecond of that write.
    pub winner_ms: u64,
}

/// Some conflicts, the latest write first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConflictPage {
    /// Those that the caller may read.
    pub conflicts: Vec<Conflict>,
    /// The place of the next page, if there may be one.
    pub next: Option<(u64, u64)>,
    /// The nodes that have not answered. They may have further conflicts.
    pub silent: Vec<NodeId>,
}

impl Node {
    /// Up to `limit` conflicts of all buckets, of one, or of one key. `from` is [`ConflictPage::next`] of the page before.
    ///
    /// # Errors
    /// `Invalid`: the limit is not 1 to 1,000. `Forbidden`: the caller may not list keys, or not this bucket.
    pub async fn conflicts(
        &self,
        (bucket, key): (Option<BucketId>, Option<&[u8]>),
        from: Option<(u64, u64)>,
        limit: usize,
    ) -> Result<ConflictPage, Error> {
        if !(1..=CONFLICTS_LISTED_MAX).contains(&limit) {
            return Err(Error::new(
                ErrorKind::Invalid,
                format!("the limit must be 1 to {CONFLICTS_LISTED_MAX}"),
            ));
        }
        check(Right::List, bucket, &[], &[])?;
        key.map_or(Ok(()), |key| check(Right::Read, bucket, &[(key, KeyUse::READS)], &[]))?;
        let header = key.map(|key| Bytes::copy_from_slice(&record_name::of_key(key)));
        let (mut all, silent) = self
            .ask_journals(ListConflicts { bucket, header, id: None, before: from, limit: limit as u32 })
            .await;
        all.truncate(limit);
        let next = all.last().filter(|_| all.len() == limit).map(|last| (last.written_ms, last.id));
        let may_list = |lost: &LostValue| {
            check(Right::List, Some(lost.bucket), &[], &[]).and_then(|()| check_read(lost)).is_ok()
        };
        all.retain(may_list);
        let conflicts = self.without_deleted(all, &silent).await.into_iter().map(conflict).collect();
        Ok(ConflictPage { conflicts, next, silent })
    }

    /// The conflict with this id, with its whole value. `None` if no node has it.
    ///
    /// # Errors
    /// `Forbidden`: the caller may not read its key. `Unavailable`: only a node that does not answer may have it.
    pub async fn conflict(&self, id: u64) -> Result<Option<Conflict>, Error> {
        Ok(self.lost_value(id).await?.map(conflict))
    }

    /// Writes the value of a conflict again. The value that it replaces goes to the journal. `None` if no node has the conflict.
    ///
    /// # Errors
    /// Those of [`Node::conflict`] and of a write. `Conflict`: the value has expired, or its key has another type now.
    pub async fn restore_conflict(&self, id: u64) -> Result<Option<Conflict>, Error> {
        let Some(lost) = self.lost_value(id).await? else { return Ok(None) };
        check(Right::Write, Some(lost.bucket), &[(&record_name::key_of(&lost.name), KeyUse::WRITES)], &[])?;
        if lost.expires_at.is_some_and(|at| at <= self.wall_ms()) {
            let message = "the value has expired; nothing was done: write it with a client";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        let (running, local, view) = (&self.running, &self.running.local, self.running.local.view());
        let replicas = view
            .place(lost.bucket, Position::of(&lost.name))
            .into_iter()
            .flat_map(|(_, place)| &place.replicas);
        let replica = replicas.copied().find(|node| *node == local.me || local.peering.is_up(*node));
        let restore = Restore(lost.clone());
        match replica.ok_or_else(|| Error::unavailable("no replica of the key is up; nothing was done"))? {
            node if node == local.me => running.repair.journal().restore(&running.requests, restore).await?,
            node => local.peering.ask(node, Box::new(restore), local.timeouts.request * 4).await.map_err(
                |why| match why {
                    Unanswered::Refused(error) => error,
                    _ => Error::new(ErrorKind::OutcomeUnknown, "the replica has not answered; read the key"),
                },
            )?,
        };
        let user = current_caller().map(|caller| caller.name().to_owned());
        tracing::info!(target: AUDIT, user, change = format!("restore conflict {id:016x}"), result = "done");
        Ok(Some(conflict(lost)))
    }

    async fn lost_value(&self, id: u64) -> Result<Option<LostValue>, Error> {
        check(Right::Read, None, &[], &[])?;
        let (all, silent) =
            self.ask_journals(ListConflicts { id: Some(id), limit: 1, ..ListConflicts::default() }).await;
        match (self.without_deleted(all, &silent).await.pop(), silent.first()) {
            (Some(lost), _) => check_read(&lost).map(|()| Some(lost)),
            (None, None) => Ok(None),
            (None, Some(node)) => Err(Error::unavailable(format!(
                "no node that answers has this conflict, and node {} does not answer",
                node.short()
            ))),
        }
    }

    /// The values whose keys exist. A journal removes the others only after its own replica has got the deletion, and never
    /// under release 0.1.4.
    fn without_deleted<'a>(
        &'a self,
        mut all: Vec<LostValue>,
        silent: &'a [NodeId],
    ) -> Boxed<'a, Vec<LostValue>> {
        Boxed::new(async move {
            let key_of =
                |lost: &LostValue| (lost.bucket, lost.name.slice_ref(record_name::split(&lost.name).0));
            all.retain(|lost| lost.winner != Winner::Deletion);
            let keys: BTreeSet<(BucketId, Bytes)> = all.iter().map(key_of).collect();
            let look_up = |key: (BucketId, Bytes)| async move {
                self.has_value(Inspect { bucket: key.0, name: key.1.clone() }, silent).await.then_some(key)
            };
            let found: Vec<_> =
                futures::stream::iter(keys).map(look_up).buffer_unordered(KEYS_AT_ONCE).collect().await;
            let live: BTreeSet<(BucketId, Bytes)> = found.into_iter().flatten().collect();
            all.retain(|lost| live.contains(&key_of(lost)));
            all
        })
    }

    /// Whether the merged copies of the replicas that answer have a value.
    async fn has_value(&self, question: Inspect, silent: &[NodeId]) -> bool {
        let local = &self.running.local;
        let view = local.view();
        let Some((_, place)) = view.place(question.bucket, Position::of(&question.name)) else {
            return false;
        };
        let mut replicas: Vec<NodeId> = place.members().collect();
        replicas.retain(|node| !silent.contains(node));
        let question = &question;
        let ask = |node: NodeId| async move {
            match node == local.me {
                true => self.running.repair.inspect(question.clone()).await.ok()?.cell,
                false => local.peering.ask(node, question.clone(), local.timeouts.request).await.ok()?.cell,
            }
        };
        let copies = join_all(replicas.into_iter().map(ask)).await;
        let cells = copies.iter().flatten().filter_map(|copy| Cell::decode(copy).ok());
        cells.fold(Cell::default(), Cell::merge).value(self.wall_ms()).is_some()
    }

    /// The values of all nodes, the latest write first, and the nodes without an answer.
    fn ask_journals(&self, question: ListConflicts) -> Boxed<'_, (Vec<LostValue>, Vec<NodeId>)> {
        Boxed::new(async move {
            let (local, view) = (&self.running.local, self.running.local.view());
            let ask = async |node: NodeId| match node == local.me {
                true => self.running.repair.journal().list(question.clone()).await.map_err(|_| node),
                false => local
                    .peering
                    .ask(node, question.clone(), local.timeouts.request * 4)
                    .await
                    .map_err(|_| node),
            };
            let (mut all, mut silent) = (BTreeMap::new(), Vec::new());
            for answer in join_all(view.layout.nodes().keys().copied().map(ask)).await {
                let values = answer.unwrap_or_else(|node| {
                    silent.push(node);
                    Vec::new()
                });
                let values = values.into_iter().filter(|lost| view.bucket(lost.bucket).is_some());
                all.extend(values.map(|lost| ((lost.written_ms, lost.id), lost)));
            }
            (all.into_values().rev().collect(), silent)
        })
    }
}

fn check_read(lost: &LostValue) -> Result<(), Error> {
    check(Right::Read, Some(lost.bucket), &[(&record_name::key_of(&lost.name), KeyUse::READS)], &[])
}

fn conflict(lost: LostValue) -> Conflict {
    let LostValue { id, bucket, name, value, length, written_ms, expires_at, winner, winner_ms, .. } = lost;
    let (key, subkey) = (Bytes::copy_from_slice(&record_name::key_of(&name)), record_name::split(&name).1);
    let subkey = subkey.map(Bytes::copy_from_slice);
    Conflict { id, bucket, key, subkey, value, length, written_ms, expires_at, winner, winner_ms }
}
