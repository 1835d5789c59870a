//! The upload of a blob or of a part. It keeps two batches in memory, for a blob of any size.
//!
//! Invariant: the last step alone makes the blob visible, and it comes after the sync of every shard of every extent.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use slipring_catalog::erasure::{Candidates, Content, EXTENT_BYTES, Hash, Health, Member, PIECE_BYTES};
use slipring_catalog::{
    Actor, Answer, Attributes, Body, Coding, Condition, ExtentId, Id, Info, Refusal, Request, Shard, Written,
};
use slipring_model::{Error, ErrorKind, NodeId};
use slipring_node::accounts::WriteScope;
use slipring_node::{Held, Internals};
use slipring_tasks::Boxed;
use tokio::time::Instant;

use crate::catalog::{Records, current_actor};
use crate::error::{BlobError, CallError, wrong_answer};
use crate::limits::{ATTRIBUTES_BYTES_MAX, BATCH_STRIPES, BLOB_BYTES_MAX, INLINE_BYTES_MAX};
use crate::message::Purpose;
use crate::metrics::Incident;
use crate::mover::{self, Pace};
use crate::sender::Sender;
use crate::write_access::within_scope;

/// The interval at which an upload tells the catalog that it is still running.
const TOUCH_INTERVAL: Duration = Duration::from_secs(60);
/// Two batches of six shards.
const MEMORY_BYTES: usize = 2 * 6 * BATCH_STRIPES * PIECE_BYTES;
/// The attempts to replace the shards that have failed during an upload.
const MENDS_MAX: usize = 5;
/// The leader of the bucket mends in the background, so it gets this many times the duration of the writer's attempt.
const LEADER_SLOWER: u32 = 4;
/// The pause between two looks at its result.
const MOVE_PAUSE: Duration = Duration::from_millis(100);

/// An upload under way. If it is dropped before its end, it leaves nothing.
pub struct Writer {
    records: Records,
    name: Bytes,
    /// The caller that has begun the upload.
    pub(crate) actor: Actor,
    scope: WriteScope,
    /// The upload and the number, if this is a part.
    part: Option<(Id, u32)>,
    stream: Id,
    /// All bytes, as long as the blob fits into its record.
    inline: Vec<u8>,
    /// The extent under way, and its code's number of parity shards.
    open: Option<(Sender, usize)>,
    extents: Vec<Content>,
    bytes: u64,
    /// The time of the last note in the catalog. `None` while the catalog has no open stream.
    touched: Option<Instant>,
    /// The nodes that have refused or failed a shard of this extent.
    refusals: BTreeMap<NodeId, Error>,
    /// `true` during a write and after its failure, because a part of its bytes may be lost.
    is_broken: bool,
    memory: Held,
}

impl Writer {
    pub(crate) fn new(records: Records, name: Bytes, part: Option<(Id, u32)>, scope: WriteScope) -> Self {
        let (stream, memory) =
            (Id(records.host.node.random()), Internals::of(&records.host.node).client_memory().held());
        let (inline, open, extents, bytes, touched, refusals, is_broken) = Default::default();
        Self {
            records,
            name,
            actor: current_actor(),
            scope,
            part,
            stream,
            inline,
            open,
            extents,
            bytes,
            touched,
            refusals,
            is_broken,
            memory,
        }
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// The upload has failed then, and nothing was changed.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), BlobError> {
        self.check_unbroken()?;
        self.is_broken = true;
        self.bytes += bytes.len() as u64;
        let node = &self.records.host.node;
        Internals::of(node).note_serving();
        if self.bytes > BLOB_BYTES_MAX {
            return Err(BlobError::TooLarge);
        }
        if !self.memory.try_set(MEMORY_BYTES.min(3 * self.bytes.min(EXTENT_BYTES) as usize)) {
            return Err(Internals::of(node).client_memory().refusal().into());
        }
        self.records.host.metrics.written_bytes.inc_by(bytes.len() as u64);
        if self.part.is_none() && self.extents.is_empty() && self.bytes <= INLINE_BYTES_MAX as u64 {
            self.inline.extend_from_slice(&bytes);
        } else {
            for bytes in [std::mem::take(&mut self.inline).into(), bytes] {
                self.encode(&bytes).await.map_err(BlobError::without_effect)?;
            }
        }
        self.is_broken = false;
        Ok(())
    }

    /// Stores the blob under its name, if that meets the condition. A part ignores the condition.
    ///
    /// # Errors
    /// With `OutcomeUnknown`, the name may have this blob. With any other error, nothing was changed.
    pub async fn finish(mut self, attributes: Attributes, condition: Condition) -> Result<Info, BlobError> {
        self.check_unbroken()?;
        check_attributes(&attributes)?;
        self.seal().await.map_err(BlobError::without_effect)?;
        let (name, written) =
            (self.name.clone(), Written { stream: self.stream, extents: std::mem::take(&mut self.extents) });
        let change = |request| self.records.change(self.actor.clone(), request);
        let answer = match self.part {
            Some((upload, number)) => {
                change(Request::PutPart { upload, name, number, written, attributes }).await?
            }
            None => {
                let inline = Body::Inline(std::mem::take(&mut self.inline).into());
                let body = if written.extents.is_empty() { inline } else { Body::Streams(vec![written]) };
                let put =
                    |condition| change(Request::Put { name, id: self.stream, body, attributes, condition });
                within_scope(self.scope, condition, put).await?
            }
        };
        let Answer::Info(Some(info)) = answer else {
            return Err(wrong_answer().into());
        };
        self.touched = None;
        Ok(info)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Ends an extent before it is full, as the end of a part did.
    pub(crate) fn end_extent(&mut self) -> Boxed<'_, Result<(), BlobError>> {
        Boxed::new(async move {
            let inline = std::mem::take(&mut self.inline);
            self.encode(&inline).await?;
            self.seal().await
        })
    }

    /// The root of the blob, if no extent is open.
    pub(crate) fn root(&self) -> Hash {
        Hash::root(self.extents.iter().chain(&Content::of(&self.inline)))
    }

    fn check_unbroken(&self) -> Result<(), Error> {
        let broken =
            || Error::new(ErrorKind::Invalid, "an earlier write of this upload has failed; begin it again");
        (!self.is_broken).then_some(()).ok_or_else(broken)
    }

    async fn encode(&mut self, mut bytes: &[u8]) -> Result<(), BlobError> {
        if self.touched.is_some_and(|at| at.elapsed() >= TOUCH_INTERVAL) {
            self.touched = Some(Instant::now());
            self.records.call(Request::Touch { stream: self.stream }).await?;
        }
        while !bytes.is_empty() {
            let Some((sender, parity)) = &mut self.open else {
                self.open = Some(self.reserve().await?);
                continue;
            };
            let room = (EXTENT_BYTES - sender.encoder.bytes()) as usize;
            let mut part = bytes.split_at(bytes.len().min(room)).0;
            let (before, batch) = (part.len(), sender.encoder.push(&mut part));
            bytes = bytes.split_at(before - part.len()).1;
            if let Some(batch) = batch {
                check_enough(&sender.shards.send(batch, false).await?, *parity)?;
            }
            if sender.encoder.bytes() == EXTENT_BYTES {
                self.seal().await?;
            }
        }
        Ok(())
    }

    /// Finds nodes for the next extent, and notes them in the catalog.
    async fn reserve(&mut self) -> Result<(Sender, usize), BlobError> {
        let extent = self.extent();
        self.refusals.clear();
        loop {
            let members = self.members();
            let plan = Candidates::of(&extent.to_bytes(), &members).plan();
            // A cluster that could keep a second copy must not acknowledge a single one.
            let plan = plan
                .filter(|plan| plan.code.parity() > 0 || members.len() == 1)
                .ok_or_else(|| self.too_few())?;
            match Sender::offer(
                &self.records,
                extent,
                &plan,
                Purpose::Ordinary,
                (BATCH_STRIPES * PIECE_BYTES) as u64,
            )
            .await
            {
                Err(refusals) => self.refusals.extend(refusals),
                Ok(sender) => {
                    let node = &self.records.host.node;
                    let request = Request::Reserve {
                        extent,
                        planned: sender.planned(),
                        by: (node.id(), node.incarnation()),
                    };
                    self.touched = Some(Instant::now());
                    return self.records.call(request).await.map(|_| (sender, plan.code.parity()));
                }
            }
        }
    }

    /// Ends the open extent. Shards that have failed on the way are rebuilt from the others.
    fn seal(&mut self) -> Boxed<'_, Result<(), BlobError>> {
        Boxed::new(async move {
            let Some((sender, parity)) = self.open.take() else { return Ok(()) };
            let (table, targets) = sender.finish().await?;
            let targets: Vec<_> = targets.into_iter().flatten().collect();
            let failures: Vec<_> = targets.iter().filter_map(|target| target.failure.clone()).collect();
            check_enough(&failures, parity)?;
            let shards =
                targets.iter().map(|target| Shard { id: target.id, is_damaged: target.failure.is_some() });
            let coding = Coding {
                content: table.content(),
                code: table.shape.code,
                parity: table.parity(),
                shards: shards.collect(),
            };
            self.records.switch(self.extent(), coding.ids().collect(), coding).await?;
            if !failures.is_empty() {
                self.refusals
                    .extend(targets.into_iter().filter_map(|target| Some((target.id.node, target.failure?))));
                self.mend().await?;
            }
            self.extents.push(table.content());
            Ok(())
        })
    }

    async fn mend(&mut self) -> Result<(), BlobError> {
        let (extent, mut failure) = (self.extent(), self.too_few().into());
        // The leader of the bucket may mend the extent at the same time, and the later plan wins.
        for attempt in 0..=MENDS_MAX {
            let coding = self.records.coding(extent).await?.ok_or(Refusal::Abandoned)?;
            if coding.shards.iter().all(|shard| !shard.is_damaged) {
                return Ok(());
            }
            let health =
                |shard: &Shard| (shard.id.node, if shard.is_damaged { Health::Lost } else { Health::Good });
            let (mut members, shards): (_, Vec<_>) =
                (self.members(), coding.shards.iter().map(health).collect());
            members.retain(|member| member.accepts || shards.contains(&(member.node, Health::Good)));
            let plan = Candidates::of(&extent.to_bytes(), &members).replan(coding.code, &shards);
            let Some(plan) = plan.filter(|plan| plan.code.parity() > 0 && attempt < MENDS_MAX) else { break };
            let began = Instant::now();
            if let Err(error) =
                mover::run(&self.records, (extent, &coding), &plan, Purpose::Ordinary, Pace::Full).await
            {
                if matches!(error, CallError::Refused(Refusal::Outdated)) {
                    // A new plan would defeat that of the leader in turn, and neither would ever end.
                    self.wait_for_move(&coding, LEADER_SLOWER * began.elapsed()).await?;
                }
                let error = BlobError::from(error);
                // The blob is not acknowledged, so even shards that are lost mean only that the upload has failed.
                failure = Error::unavailable(format!(
                    "a shard of the blob has failed, and so has its repair ({error}); nothing was changed"
                ))
                .into();
            }
        }
        Err(failure)
    }

    /// Waits until the last extent has other shards than `old`, or for at most `patience`.
    async fn wait_for_move(&self, old: &Coding, patience: Duration) -> Result<(), Error> {
        let (end, is_old) = (Instant::now() + patience, |coding: Coding| coding.ids().eq(old.ids()));
        while Instant::now() < end && self.records.coding(self.extent()).await?.is_some_and(is_old) {
            tokio::time::sleep(MOVE_PAUSE).await;
        }
        Ok(())
    }

    fn extent(&self) -> ExtentId {
        ExtentId { stream: self.stream, index: self.extents.len() as u32 }
    }

    fn members(&self) -> Vec<Member> {
        let peers = &self.records.host.peers;
        let is_fit = |node| !self.refusals.contains_key(&node) && !peers.is_suspect(node);
        peers.members().into_iter().map(|member| Member { accepts: is_fit(member.node), ..member }).collect()
    }

    fn too_few(&self) -> Error {
        let error = match self.refusals.values().any(|error| error.kind == ErrorKind::Overloaded) {
            true => Error::new(
                ErrorKind::Overloaded,
                "too few nodes have room for the blob; nothing was changed: delete blobs, or add nodes",
            ),
            false => {
                let refusal = self.refusals.first_key_value();
                let cause = refusal
                    .map(|(node, error)| format!(" (node {}: {error})", node.short()))
                    .unwrap_or_default();
                Error::unavailable(format!(
                    "too few nodes take shards of the blob{cause}; nothing was changed: see `slipring status`"
                ))
            }
        };
        Incident::Refused.note(&error);
        error
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if self.touched.is_some() {
            self.records.host.dropped.add(self.records.bucket, self.stream);
        }
    }
}

pub(crate) fn check_attributes(attributes: &Attributes) -> Result<(), Error> {
    if attributes.bytes() > ATTRIBUTES_BYTES_MAX {
        return Err(oversized_attributes());
    }
    Ok(())
}

pub(crate) fn oversized_attributes() -> Error {
    let message = format!(
        "the tags and the headers of a blob have at most {ATTRIBUTES_BYTES_MAX} bytes; nothing was changed"
    );
    Error::new(ErrorKind::Invalid, message)
}

fn check_enough(failures: &[Error], parity: usize) -> Result<(), Error> {
    let Some(failure) = failures.get(parity) else { return Ok(()) };
    let kind =
        if failure.kind == ErrorKind::Overloaded { ErrorKind::Overloaded } else { ErrorKind::Unavailable };
    Err(Error::new(
        kind,
        format!("too many shards of the blob were not written ({failure}); nothing was changed"),
    ))
}

impl std::fmt::Debug for Writer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").finish_non_exhaustive()
    }
}
