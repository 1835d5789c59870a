//! The bucket service, and the conversion of bucket policies.

use std::num::NonZeroU64;

use slipring_model::bucket::{
    BucketScope, Durability, EngineKind, Eviction, LimitScope, OnConflict, OnFull, QuorumMode, ReadMode,
};
use slipring_model::{BucketName, BucketPolicy, limits};
use slipring_node::{Force, Internals, Node};
use slipring_ring::{Applied, Changes, Command, Spread};
use tonic::{Request, Response, Status};

use super::deadline::Deadline;
use super::failure::{UNKNOWN, check_observer, invalid, proposal_failed, wrong_response};
use super::generated::v1;
use super::no_such_bucket;
use crate::policy::ChosenGrowth;

/// The message of `DEADLINE_EXCEEDED`, if the deadline passes while the layout group decides.
const LATE: &str =
    "the deadline of the call passed, and the change may have happened; it is safe to repeat the call";

/// The service `slipring.v1.Buckets`.
pub(super) struct Buckets(pub(super) Node);

#[tonic::async_trait]
impl v1::BucketsService for Buckets {
    async fn create(
        &self,
        request: Request<v1::CreateBucketRequest>,
    ) -> Result<Response<v1::CreateBucketResponse>, Status> {
        let deadline = Deadline::of(request.metadata())?;
        let request = request.into_inner();
        let name = name_of(&request.name)?;
        let fields = request.policy.unwrap_or_default();
        let unknown = || invalid("there is no such preset; choose strong, durable, cache or everywhere");
        let preset = match request.preset.as_str() {
            // A wrong number of shards is then no error of a quorum bucket.
            "" => fields.shards.map(|_| BucketPolicy::strong()),
            name => Some(BucketPolicy::preset(name).ok_or_else(unknown)?),
        };
        let with_fields = |preset| policy_of(preset, fields.clone());
        let policy = Internals::of(&self.0).policy_for_creation(&request.name, preset, &with_fields)?;
        let growth =
            fields.shards.map(|_| ChosenGrowth::Fixed.unless_present(&self.0.layout(), &request.name));
        let growth = growth.transpose().map_err(proposal_failed)?.flatten();
        let command = Command::CreateBucket { name: name.clone(), policy: policy.clone() };
        let applied = deadline.within(self.0.propose(command), UNKNOWN, LATE).await?;
        match applied.map_err(proposal_failed)? {
            Applied::Bucket(id) => {
                if let Some(growth) = growth {
                    deadline
                        .within(growth.apply(&self.0, id), UNKNOWN, LATE)
                        .await?
                        .map_err(proposal_failed)?;
                }
                let bucket =
                    Some(described(self.0.layout().databases().number_of(id), name.to_string(), &policy));
                Ok(Response::new(v1::CreateBucketResponse { bucket }))
            }
            _ => Err(wrong_response()),
        }
    }

    async fn list(
        &self,
        _request: Request<v1::ListBucketsRequest>,
    ) -> Result<Response<v1::ListBucketsResponse>, Status> {
        check_observer()?;
        let layout = self.0.layout();
        let buckets = layout.visible_buckets().map(|(id, entry)| {
            described(layout.databases().number_of(*id), entry.name.to_string(), &entry.policy)
        });
        Ok(Response::new(v1::ListBucketsResponse { buckets: buckets.collect() }))
    }

    async fn change(
        &self,
        request: Request<v1::ChangeBucketRequest>,
    ) -> Result<Response<v1::ChangeBucketResponse>, Status> {
        let deadline = Deadline::of(request.metadata())?;
        let v1::ChangeBucketRequest { name, replicas, force, expected_epoch } = request.into_inner();
        let layout = self.0.layout();
        let (id, entry) = layout.bucket_named(&name).ok_or_else(|| no_such_bucket(&name))?;
        let request = v1::BucketPolicy { replicas: Some(replicas), ..v1::BucketPolicy::default() };
        let policy = policy_of(entry.policy.clone(), request)?;
        let spreads = vec![Spread { bucket: id, replicas: policy.replicas }];
        let force = if force { Force::On { named: Vec::new() } } else { Force::Off };
        let changing = self.0.change(Changes { nodes: Vec::new(), spreads }, expected_epoch, force);
        let Applied::Changed { epoch } =
            deadline.within(changing, UNKNOWN, LATE).await?.map_err(proposal_failed)?
        else {
            return Err(wrong_response());
        };
        let bucket = Some(described(layout.databases().number_of(id), name, &policy));
        Ok(Response::new(v1::ChangeBucketResponse { bucket, epoch }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteBucketRequest>,
    ) -> Result<Response<v1::DeleteBucketResponse>, Status> {
        let deadline = Deadline::of(request.metadata())?;
        let name = name_of(&request.into_inner().name)?;
        let text = name.to_string();
        self.0.bucket_named(&text).ok_or_else(|| no_such_bucket(&text))?;
        let command = Command::DeleteBucket { name };
        deadline.within(self.0.propose(command), UNKNOWN, LATE).await?.map_err(proposal_failed)?;
        Ok(Response::new(v1::DeleteBucketResponse {}))
    }
}

/// The description of a bucket for clients.
pub(super) fn described(number: u32, name: String, policy: &BucketPolicy) -> v1::Bucket {
    let on_conflict = match policy.on_conflict {
        OnConflict::Merge => v1::OnConflict::Merge,
        OnConflict::Siblings => v1::OnConflict::Siblings,
        _ => v1::OnConflict::Latest,
    };
    let engine = match policy.engine {
        EngineKind::Disk => v1::Engine::Disk,
        EngineKind::Memory => v1::Engine::Memory,
    };
    let durability = match policy.durability {
        Durability::None => v1::Durability::None,
        Durability::Buffered => v1::Durability::Buffered,
        Durability::Fsync => v1::Durability::Fsync,
    };
    let on_full = match policy.on_full {
        OnFull::Refuse => v1::OnFull::Refuse,
        OnFull::Evict => v1::OnFull::Evict,
    };
    let consistency = if policy.is_strong() { v1::Consistency::Strong } else { v1::Consistency::Quorum };
    let limit = policy.size_limit();
    let policy = v1::BucketPolicy {
        service: Some(policy.service.clone()),
        replicas: Some(policy.replicas.into()),
        read_acks: policy.read_acks.map(u32::from),
        write_acks: policy.write_acks.map(u32::from),
        on_conflict: on_conflict.into(),
        engine: engine.into(),
        durability: durability.into(),
        ttl_ms: policy.ttl_ms.map(NonZeroU64::get),
        on_full: on_full.into(),
        max_bytes: policy.max_bytes.map(NonZeroU64::get),
        consistency: consistency.into(),
        shards: policy.shards.map(u32::from),
        scope: if policy.is_global() { v1::Scope::Global } else { v1::Scope::Local }.into(),
        sloppy_quorum: policy.is_sloppy().then_some(true),
        lease_reads: (policy.reads == ReadMode::Lease).then_some(true),
        eviction: (limit.eviction != Eviction::Never).then(|| limit.eviction.name().to_owned()),
        shares_limit: (limit.scope == LimitScope::Shared).then_some(true),
        together: (!policy.together.is_empty()).then(|| policy.together.to_string()),
    };
    v1::Bucket { number, name, policy: Some(policy) }
}

fn name_of(text: &str) -> Result<BucketName, Status> {
    text.parse().map_err(|error| invalid(format!("name: {error}")))
}

/// The preset with the fields of a request applied. Checks the result.
fn policy_of(preset: BucketPolicy, request: v1::BucketPolicy) -> Result<BucketPolicy, Status> {
    let copies = |field: &str, request: Option<u32>| match request.map(u8::try_from) {
        None => Ok(None),
        Some(Ok(copies)) => Ok(Some(copies)),
        Some(Err(_)) => Err(invalid(format!("{field} must be 1 to {}", limits::REPLICAS_MAX))),
    };
    let positive = |field: &str, request: Option<u64>, preset: Option<NonZeroU64>| match request {
        None => Ok(preset),
        Some(number) => {
            NonZeroU64::new(number).map(Some).ok_or_else(|| invalid(format!("{field} must be above 0")))
        }
    };
    let read_acks = copies("read_acks", request.read_acks)?.or(preset.read_acks);
    let write_acks = copies("write_acks", request.write_acks)?.or(preset.write_acks);
    let shards = shards_of(&preset, &request)?;
    let on_conflict = match request.on_conflict.try_into().map_err(|_| unknown("on_conflict"))? {
        v1::OnConflict::Unspecified => preset.on_conflict,
        v1::OnConflict::Latest => OnConflict::Latest,
        v1::OnConflict::Merge => OnConflict::Merge,
        v1::OnConflict::Siblings => OnConflict::Siblings,
    };
    let engine = match request.engine.try_into().map_err(|_| unknown("engine"))? {
        v1::Engine::Unspecified => preset.engine,
        v1::Engine::Disk => EngineKind::Disk,
        v1::Engine::Memory => EngineKind::Memory,
    };
    let durability = match request.durability.try_into().map_err(|_| unknown("durability"))? {
        v1::Durability::Unspecified => preset.durability,
        v1::Durability::None => Durability::None,
        v1::Durability::Buffered => Durability::Buffered,
        v1::Durability::Fsync => Durability::Fsync,
    };
    let on_full = match request.on_full.try_into().map_err(|_| unknown("on_full"))? {
        v1::OnFull::Unspecified => preset.on_full,
        v1::OnFull::Refuse => OnFull::Refuse,
        v1::OnFull::Evict => OnFull::Evict,
    };
    let scope = match request.scope.try_into().map_err(|_| unknown("scope"))? {
        v1::Scope::Unspecified => preset.scope,
        v1::Scope::Local => BucketScope::Local,
        v1::Scope::Global => BucketScope::Global,
    };
    let replicas = copies("replicas", request.replicas)?.unwrap_or(preset.replicas);
    let ttl_ms = positive("ttl_ms", request.ttl_ms, preset.ttl_ms)?;
    let max_bytes = positive("max_bytes", request.max_bytes, preset.max_bytes)?;
    let is_sloppy = request.sloppy_quorum.unwrap_or(preset.is_sloppy());
    let has_leases = request.lease_reads.unwrap_or(preset.reads == ReadMode::Lease);
    let eviction = match &request.eviction {
        None => preset.eviction,
        Some(name) => Eviction::named(name)
            .ok_or_else(|| invalid("eviction must be noeviction, or a policy such as allkeys-lru"))?,
    };
    let shares_limit = request.shares_limit.unwrap_or(preset.limit_scope == LimitScope::Shared);
    let together = request.together.as_deref().map_or(Ok(preset.together), str::parse);
    let together = together.map_err(|error| invalid(error.to_string()))?;
    let policy = BucketPolicy {
        together,
        service: request.service.unwrap_or(preset.service),
        replicas,
        read_acks,
        write_acks,
        shards,
        on_conflict,
        scope,
        quorum_mode: if is_sloppy { QuorumMode::Sloppy } else { QuorumMode::Strict },
        reads: if has_leases { ReadMode::Lease } else { ReadMode::Quorum },
        engine,
        durability,
        ttl_ms,
        on_full,
        max_bytes,
        eviction,
        limit_scope: if shares_limit { LimitScope::Shared } else { LimitScope::Bucket },
    };
    policy.validate().map_err(|error| invalid(error.to_string()))?;
    Ok(policy)
}

/// The shards that a request asks for. `None` for a quorum bucket.
fn shards_of(preset: &BucketPolicy, request: &v1::BucketPolicy) -> Result<Option<u8>, Status> {
    let is_strong =
        match v1::Consistency::try_from(request.consistency).map_err(|_| unknown("consistency"))? {
            v1::Consistency::Unspecified => preset.is_strong(),
            consistency => consistency == v1::Consistency::Strong,
        };
    // The check of the policy names the valid numbers.
    let shards = request.shards.map(|shards| u8::try_from(shards).unwrap_or(u8::MAX));
    match shards {
        _ if is_strong => Ok(shards.or(preset.shards).or(Some(1))),
        Some(_) => Err(invalid("only a strong bucket has shards: use the preset strong")),
        None => Ok(None),
    }
}

fn unknown(field: &str) -> Status {
    invalid(format!("{field} has a value that this node does not know"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_of_replicas_keeps_scope_and_merge() {
        let before = BucketPolicy::durable().global().merging();
        let request = v1::BucketPolicy { replicas: Some(5), ..v1::BucketPolicy::default() };
        assert_eq!(
            policy_of(before.clone(), request).expect("valid"),
            BucketPolicy { replicas: 5, ..before }
        );
    }

    #[test]
    fn absent_field_has_the_value_of_the_preset() {
        let policy = policy_of(BucketPolicy::cache(), v1::BucketPolicy::default());
        assert_eq!(policy.expect("valid"), BucketPolicy::cache());
    }

    #[test]
    fn policy_survives_a_round_trip() {
        let request = v1::BucketPolicy {
            replicas: Some(5),
            read_acks: Some(4),
            write_acks: Some(3),
            on_conflict: v1::OnConflict::Siblings.into(),
            durability: v1::Durability::Fsync.into(),
            ttl_ms: Some(1000),
            ..v1::BucketPolicy::default()
        };
        let policy = policy_of(BucketPolicy::durable(), request).expect("valid");
        let converted = described(7, "x".to_owned(), &policy).policy.expect("a policy");
        assert_eq!(
            (converted.replicas, converted.read_acks, converted.ttl_ms),
            (Some(5), Some(4), Some(1000))
        );
        assert_eq!(policy_of(BucketPolicy::cache(), converted).expect("valid"), policy);
    }

    #[test]
    fn consistency_and_shards_survive_a_round_trip() {
        for policy in [BucketPolicy::strong().with_shards(8), BucketPolicy::durable()] {
            let converted = described(7, "x".to_owned(), &policy).policy.expect("a policy");
            for preset in [BucketPolicy::durable(), BucketPolicy::strong()] {
                assert_eq!(policy_of(preset, converted.clone()).expect("valid"), policy);
            }
        }
    }

    #[test]
    fn invalid_policy_is_refused() {
        let none = v1::BucketPolicy::default;
        for request in [
            v1::BucketPolicy { replicas: Some(0), ..none() },
            v1::BucketPolicy { replicas: Some(8), ..none() },
            v1::BucketPolicy { replicas: Some(256 + 3), ..none() },
            v1::BucketPolicy { write_acks: Some(256 + 1), ..none() },
            v1::BucketPolicy { read_acks: Some(4), ..none() },
            v1::BucketPolicy { ttl_ms: Some(0), ..none() },
            v1::BucketPolicy { engine: 9, ..none() },
            v1::BucketPolicy { on_conflict: -1, ..none() },
            v1::BucketPolicy { consistency: 3, ..none() },
            v1::BucketPolicy { shards: Some(1), ..none() },
            v1::BucketPolicy { durability: 7, ..none() },
            v1::BucketPolicy { engine: v1::Engine::Memory.into(), ..none() },
        ] {
            let text = format!("{request:?}");
            assert!(policy_of(BucketPolicy::durable(), request).is_err(), "{text}");
        }
    }
}
