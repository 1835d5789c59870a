//! The writes that a node makes itself, in a bucket of any service: it clears keys that have ended, repairs headers, and restores lost values.
//!
//! They never run on another node, so this node must have a copy.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Error, ErrorKind, Position, Quorum, record_name};
use slipring_replica::transaction::Uses;
use slipring_service::{Access, BuiltIn, Cells, Context, Footprint, Kind, Rules, Service};
use slipring_tasks::Boxed;
use tokio::sync::oneshot;

use crate::batch::Batch;
use crate::call::{Call, CallOptions, Pending};
use crate::operation::needs::OnDemand;
use crate::operation::transaction::QuorumTransaction;
use crate::operation::{Client, Operation, Steps, Typed};
use crate::params::Origin;
use crate::requests::Requests;
use crate::target::Target;

struct OwnWrites;

#[derive(Clone, Default, Serialize, Deserialize)]
struct OwnWrite {
    /// Those of the bucket's service.
    #[serde(skip)]
    rules: Option<&'static dyn Rules>,
    /// Whether the service is `kv`, which reads no losers.
    is_kv: bool,
    /// Without one, the write clears the key if it has no value.
    restored: Option<Restored>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Restored {
    subkey: Option<Bytes>,
    value: Bytes,
    expires_at: Option<u64>,
    /// The kind that the key must have.
    kind: u8,
}

/// A value that a restored one has replaced.
#[derive(Clone, Serialize, Deserialize)]
pub struct Replaced {
    /// Its bytes.
    pub value: Bytes,
    /// The Unix millisecond of its expiry.
    pub expires_at: Option<u64>,
}

static OWN_WRITES: OwnWrites = OwnWrites;

impl Service for OwnWrites {
    type Request = OwnWrite;
    /// An error if the key has another kind.
    type Response = Result<Option<Replaced>, ()>;

    const NAME: &'static str = "clearing";

    fn access(&self, _: &OwnWrite) -> Access {
        Access::ReadModifyWrite
    }

    fn footprint(&self, write: &OwnWrite) -> Footprint {
        let subkey = write.restored.as_ref().and_then(|restored| restored.subkey.clone());
        subkey.map_or(Footprint::Header, |subkey| Footprint::Subkeys(vec![subkey]))
    }

    fn execute(&self, context: &Context, write: OwnWrite, cells: &mut Cells<'_>) -> Self::Response {
        write.rules.into_iter().for_each(|rules| cells.follow(rules));
        let Some(Restored { subkey, value, expires_at, kind }) = write.restored else {
            let has_only_losers = write.is_kv && !context.keeps_siblings && cells.has_only_losers();
            if cells.value().is_none()
                && !cells.is_emptied()
                && (cells.siblings().next().is_none() || has_only_losers)
            {
                cells.end();
            }
            return Ok(None);
        };
        if cells.kind() as u8 != kind {
            return Err(());
        }
        let replaced = subkey.as_ref().map_or_else(|| cells.value(), |subkey| cells.at(subkey));
        let replaced =
            replaced.map(|old| Replaced { value: old.bytes.into_owned().into(), expires_at: old.expires_at });
        match subkey {
            Some(subkey) => cells.put_at(subkey, value, expires_at),
            None => cells.put(value, expires_at),
        }
        Ok(replaced)
    }
}

/// Removes a key that has only an empty header left. It reads all cells, so a cell that is still on its way keeps the key.
struct HollowKeys;

impl Service for HollowKeys {
    type Request = ();
    type Response = ();

    const NAME: &'static str = "hollow-keys";

    fn access(&self, (): &()) -> Access {
        Access::ReadModifyWrite
    }

    fn footprint(&self, (): &()) -> Footprint {
        Footprint::All
    }

    fn execute(&self, _: &Context, (): (), cells: &mut Cells<'_>) {
        if cells.is_hollow() {
            cells.clear();
        }
    }
}

/// Removes a key if a quorum has only an empty header of it. `name` is that of the header.
///
/// # Errors
/// As any write.
pub fn end_if_hollow(
    requests: &Arc<Requests>,
    bucket: BucketId,
    name: Bytes,
) -> Boxed<'_, Result<(), Error>> {
    Boxed::new(async move {
        let view = requests.local.view();
        let target = Target::of(&view, bucket, Position::of(&name))?;
        let (client, answer) = oneshot::channel();
        let step = Typed::new(&HollowKeys, name, (), Some(Client::Here(client)), None);
        run_here(requests, target, QuorumTransaction::new(Steps::inline([Box::new(step)]), false, None))?;
        Call::Pending(Pending::new(answer)).await
    })
}

/// The request of a transaction that only makes a header agree with its members. The replica does that work.
struct Reconciliation;

impl Service for Reconciliation {
    type Request = ();
    type Response = ();

    const NAME: &'static str = "reconciliation";
    const BUILT_IN: BuiltIn<(), ()> = BuiltIn { on_demand: Some(|(), _| Ok(())), ..BuiltIn::PLAIN };

    fn access(&self, (): &()) -> Access {
        Access::ReadModifyWrite
    }

    fn execute(&self, _: &Context, (): (), _: &mut Cells<'_>) {}
}

/// Makes the header `name` say whether a quorum has members of its key. `clock_lead_ms` is the time by which another cluster is behind.
///
/// # Errors
/// As any write.
pub fn reconcile(
    requests: &Arc<Requests>,
    bucket: BucketId,
    name: Bytes,
    clock_lead_ms: u64,
) -> Boxed<'_, Result<(), Error>> {
    Boxed::new(async move {
        let view = requests.local.view();
        let target = Target::of(&view, bucket, Position::of(&name))?;
        let rules = requests.rules(&target.bucket.bucket.policy.service)?;
        let uses = Uses::to_reconcile(name.clone(), clock_lead_ms);
        let (client, answer) = oneshot::channel();
        let step = Typed::new(&Reconciliation, name, (), Some(Client::Here(client)), None);
        let mut transaction = QuorumTransaction::new(Steps::inline([Box::new(step)]), false, None);
        transaction.on_demand = Some(OnDemand { uses, indexer: |_, _, _| Ok(()), rules });
        run_here(requests, target, transaction)?;
        Call::Pending(Pending::new(answer)).await
    })
}

/// Clears a key if a quorum has no value of it. `name` is that of its header.
///
/// # Errors
/// As any write.
pub fn clear_ended(requests: &Arc<Requests>, bucket: BucketId, name: Bytes) -> Boxed<'_, Result<(), Error>> {
    Boxed::new(async move { start(requests, (bucket, name), None)?.await.map(drop) })
}

/// Writes a value to the record with this name. Returns the value that it has replaced.
///
/// # Errors
/// `Conflict` if the key has become another type, and those of any write.
pub fn restore<'a>(
    requests: &'a Arc<Requests>,
    (bucket, name): (BucketId, &'a Bytes),
    value: Bytes,
    expires_at: Option<u64>,
) -> Boxed<'a, Result<Option<Replaced>, Error>> {
    Boxed::new(async move {
        let (header, subkey) = record_name::split(name);
        let is_kv =
            requests.local.view().bucket(bucket).is_some_and(|known| known.bucket.policy.service == "kv");
        // The subkey of a member begins with the kind of its collection.
        let kind = subkey.filter(|_| is_kv).and_then(<[u8]>::first).copied().unwrap_or(Kind::String as u8);
        let restored = Restored { subkey: subkey.map(Bytes::copy_from_slice), value, expires_at, kind };
        let message =
            "the key is gone or has another type now; nothing was done: write the value with a client";
        let replaced = start(requests, (bucket, Bytes::copy_from_slice(header)), Some(restored))?.await?;
        replaced.map_err(|()| Error::new(ErrorKind::Conflict, message))
    })
}

fn start(
    requests: &Arc<Requests>,
    (bucket, name): (BucketId, Bytes),
    restored: Option<Restored>,
) -> Result<Call<<OwnWrites as Service>::Response>, Error> {
    let view = requests.local.view();
    let target = Target::of(&view, bucket, Position::of(&name))?;
    let service = target.bucket.bucket.policy.service.as_str();
    let rules = requests.rules(service).ok();
    let write = OwnWrite { rules, is_kv: rules.is_some() && service == "kv", restored };
    let ((client, answer), footprint) = (oneshot::channel(), OWN_WRITES.footprint(&write));
    let operation = Typed::new(&OWN_WRITES, name, write, Some(Client::Here(client)), None);
    if matches!(footprint, Footprint::Header) {
        run_here(requests, target, operation)?;
    } else {
        run_here(
            requests,
            target,
            QuorumTransaction::new(Steps::inline([Box::new(operation)]), false, None),
        )?;
    }
    Ok(Call::Pending(Pending::new(answer)))
}

fn run_here(
    requests: &Arc<Requests>,
    target: Target<'_>,
    mut operation: impl Operation + 'static,
) -> Result<(), Error> {
    requests.local.peering.check_may_serve()?;
    if requests.local.is_outdated(target.bucket, target.place) {
        return Err(crate::failure::outdated());
    }
    // One of these replicas has each acknowledged write, even if the bucket asks fewer for a read.
    let Quorum { n, r, w } = target.place.quorum;
    let read_acks = r.max(n + 1 - w.min(n));
    let options = CallOptions { read_acks: Some(read_acks), stays_here: true, ..CallOptions::default() };
    let mut params = requests.params(target, operation.access(), &options, requests.local.now());
    params.is_transaction = operation.as_transaction().is_some();
    params.origin = Origin::Node;
    requests.coordinate(target, Batch::of(params, target.position, operation));
    Ok(())
}
