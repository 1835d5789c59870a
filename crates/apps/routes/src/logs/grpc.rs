//! The gRPC service `slipring.v1.Logs`.

mod generated;

use slipring_http::grpc::{Services, failed, refused, services_of};
use slipring_logs::tlog::InclusionProof;
use slipring_logs::{BATCH_ENTRIES_MAX, Log, Logs};
use slipring_node::Node;
use tonic::{Code, Request, Response, Status};

use super::{NO_ENTRY, NO_LOG, NOT_WITNESSED};
use generated::v1;

/// The service, with its descriptors.
pub(super) fn services(node: &Node) -> Services {
    services_of(generated::DESCRIPTORS, vec![v1::LogsService::into_table(Methods(node.clone()))])
}

struct Methods(Node);

#[tonic::async_trait]
impl v1::LogsService for Methods {
    async fn append(
        &self,
        request: Request<v1::AppendLogRequest>,
    ) -> Result<Response<v1::AppendLogResponse>, Status> {
        let asked = request.into_inner();
        let proofs = self.log(&asked.log)?.append_all(&asked.entries).await.map_err(failed)?;
        Ok(Response::new(v1::AppendLogResponse { proofs: proofs.iter().map(described).collect() }))
    }

    async fn read(
        &self,
        request: Request<v1::ReadLogRequest>,
    ) -> Result<Response<v1::ReadLogResponse>, Status> {
        let asked = request.into_inner();
        let count = if asked.limit == 0 { BATCH_ENTRIES_MAX } else { asked.limit as usize };
        let entries = self.log(&asked.log)?.entries(asked.from, count).await.map_err(failed)?;
        Ok(Response::new(v1::ReadLogResponse { entries }))
    }

    async fn status(
        &self,
        request: Request<v1::LogStatusRequest>,
    ) -> Result<Response<v1::LogStatusResponse>, Status> {
        let status = self.log(&request.into_inner().log)?.status().await.map_err(failed)?;
        let status = status.ok_or_else(|| refused(Code::NotFound, NO_LOG))?;
        Ok(Response::new(v1::LogStatusResponse {
            origin: status.checkpoint.claimed().origin.clone(),
            size: status.checkpoint.claimed().size,
            checkpoint: status.checkpoint.to_string(),
            key: status.key.to_string(),
            renewals: status.renewals,
            witnessed: status.witnessed.map(|witnessed| witnessed.to_string()).unwrap_or_default(),
            witness_keys: status.witness_keys.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn prove(&self, request: Request<v1::ProveLogRequest>) -> Result<Response<v1::LogProof>, Status> {
        let asked = request.into_inner();
        let log = self.log(&asked.log)?;
        let (proof, absent) = match asked.witnessed {
            true => (log.prove_witnessed(asked.index).await, NOT_WITNESSED),
            false => (log.prove(asked.index).await, NO_ENTRY),
        };
        Ok(Response::new(described(&proof.map_err(failed)?.ok_or_else(|| refused(Code::NotFound, absent))?)))
    }

    async fn prove_consistency(
        &self,
        request: Request<v1::ProveLogConsistencyRequest>,
    ) -> Result<Response<v1::LogProof>, Status> {
        let asked = request.into_inner();
        let proof = self.log(&asked.log)?.prove_consistency(asked.old_size).await.map_err(failed)?;
        let proof = proof.ok_or_else(|| refused(Code::NotFound, NO_ENTRY))?;
        Ok(Response::new(v1::LogProof {
            index: proof.old_size,
            size: proof.checkpoint.claimed().size,
            text: proof.to_string(),
        }))
    }
}

impl Methods {
    fn log(&self, name: &str) -> Result<Log, Status> {
        Ok(Logs::of(&self.0).map_err(failed)?.log(name))
    }
}

fn described(proof: &InclusionProof) -> v1::LogProof {
    v1::LogProof { index: proof.index, size: proof.checkpoint.claimed().size, text: proof.to_string() }
}
