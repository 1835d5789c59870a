//! The gRPC service `slipring.v1.Locks`.

mod generated;

use std::time::Duration;

use bytes::Bytes;
use slipring_coordination::lock::{Holding, Locks, TTL_MS_DEFAULT};
use slipring_http::MayWait;
use slipring_http::grpc::{Deadline, Services, failed, services_of};
use slipring_node::Node;
use tonic::{Request, Response, Status};

use super::handle::Lock;
use crate::target::{Target, grpc_bucket};
use crate::waiting;
use generated::v1;

/// The service, with its descriptors.
pub(super) fn services(node: &Node) -> Services {
    services_of(generated::DESCRIPTORS, vec![v1::LocksService::into_table(Methods(node.clone()))])
}

struct Methods(Node);

#[tonic::async_trait]
impl v1::LocksService for Methods {
    async fn acquire(
        &self,
        request: Request<v1::AcquireLockRequest>,
    ) -> Result<Response<v1::AcquireLockResponse>, Status> {
        let (deadline, asked) = (Deadline::of(request.metadata())?, request.into_inner());
        let lock = self.open(deadline, &asked.bucket, asked.name).await?.holder(asked.holder);
        let outcome =
            lock.token_or_holding(ttl(asked.ttl_ms), waiting::before(deadline, asked.wait_ms)).await;
        let mut response = Response::new(match outcome.map_err(failed)? {
            Ok(token) => v1::AcquireLockResponse { acquired: true, token, holding: None },
            Err(held) => v1::AcquireLockResponse { acquired: false, token: 0, holding: Some(holding(held)) },
        });
        response.extensions_mut().insert(MayWait(asked.wait_ms > 0));
        Ok(response)
    }

    async fn renew(
        &self,
        request: Request<v1::RenewLockRequest>,
    ) -> Result<Response<v1::RenewLockResponse>, Status> {
        let (deadline, asked) = (Deadline::of(request.metadata())?, request.into_inner());
        let lock = self.open(deadline, &asked.bucket, asked.name).await?;
        lock.renew(asked.token, ttl(asked.ttl_ms)).await.map_err(failed)?;
        Ok(Response::new(v1::RenewLockResponse {}))
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseLockRequest>,
    ) -> Result<Response<v1::ReleaseLockResponse>, Status> {
        let (deadline, asked) = (Deadline::of(request.metadata())?, request.into_inner());
        self.open(deadline, &asked.bucket, asked.name).await?.release(asked.token).await.map_err(failed)?;
        Ok(Response::new(v1::ReleaseLockResponse {}))
    }

    async fn get(
        &self,
        request: Request<v1::GetLockRequest>,
    ) -> Result<Response<v1::GetLockResponse>, Status> {
        let (deadline, asked) = (Deadline::of(request.metadata())?, request.into_inner());
        let held = self.open(deadline, &asked.bucket, asked.name).await?.inspect().await.map_err(failed)?;
        Ok(Response::new(v1::GetLockResponse { holding: held.map(holding) }))
    }
}

impl Methods {
    async fn open(&self, deadline: Deadline, bucket: &str, name: Bytes) -> Result<Lock, Status> {
        let bucket = grpc_bucket::<Locks>(&self.0, bucket).await?;
        Ok(Lock::on(Target::new(&self.0, bucket, name).within(deadline.left())))
    }
}

fn ttl(ttl_ms: Option<u64>) -> Duration {
    Duration::from_millis(ttl_ms.unwrap_or(TTL_MS_DEFAULT))
}

fn holding(Holding { token, holder, left_ms }: Holding) -> v1::LockHolding {
    v1::LockHolding { token, holder, left_ms }
}
