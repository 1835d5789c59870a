//! The gRPC service `slipring.v1.Names`.

mod generated;

use slipring_federation::{
    Inspection, LIST_NAMES_DEFAULT, Listed, Names, Owner, Put, Reading, federation_of,
};
use slipring_http::grpc::{Services, failed, refused, services_of};
use slipring_node::Node;
use tonic::{Code, Request, Response, Status};

use generated::v1;

/// The service, with its descriptors.
pub(super) fn services(node: &Node) -> Services {
    services_of(generated::DESCRIPTORS, vec![v1::NamesService::into_table(Methods(node.clone()))])
}

struct Methods(Node);

#[tonic::async_trait]
impl v1::NamesService for Methods {
    async fn put(
        &self,
        request: Request<v1::PutNameRequest>,
    ) -> Result<Response<v1::PutNameResponse>, Status> {
        let (names, v1::PutNameRequest { name, value, request_id }) = (self.names()?, request.into_inner());
        let put = if request_id.is_empty() {
            names.put(name, value)
        } else {
            names.put_as(&request_id, name, value)
        };
        let (outcome, other) = match put.await.map_err(failed)? {
            Put::Won => (v1::NameOutcome::Won, None),
            Put::Stored(other) => (v1::NameOutcome::Stored, Some(other)),
            Put::Reserved(other) => (v1::NameOutcome::Reserved, Some(other)),
        };
        Ok(Response::new(v1::PutNameResponse { outcome: outcome.into(), owner: other.map(owner) }))
    }

    async fn get(
        &self,
        request: Request<v1::GetNameRequest>,
    ) -> Result<Response<v1::GetNameResponse>, Status> {
        let asked = request.into_inner();
        let reading = if asked.local { Reading::Local } else { Reading::Verified };
        let found = self.names()?.get(asked.name, reading).await.map_err(failed)?;
        Ok(Response::new(v1::GetNameResponse { owner: found.map(owner) }))
    }

    async fn inspect(
        &self,
        request: Request<v1::InspectNameRequest>,
    ) -> Result<Response<v1::InspectNameResponse>, Status> {
        let inspection = self.names()?.inspect(request.into_inner().name).await;
        let Inspection { stored, reserved, former, .. } = inspection.map_err(failed)?;
        let [stored, reserved, former] = [stored, reserved, former].map(|found| found.map(owner));
        Ok(Response::new(v1::InspectNameResponse { stored, reserved, former }))
    }

    async fn list(
        &self,
        request: Request<v1::ListNamesRequest>,
    ) -> Result<Response<v1::ListNamesResponse>, Status> {
        let asked = request.into_inner();
        let listed = match v1::NameState::try_from(asked.state) {
            Ok(v1::NameState::Unspecified | v1::NameState::Stored) => Listed::Stored,
            Ok(v1::NameState::Reserved) => Listed::Reserved,
            Ok(v1::NameState::Lost) => Listed::Lost,
            Err(_) => {
                return Err(refused(Code::InvalidArgument, "this node does not know that state of names"));
            }
        };
        let count = if asked.limit == 0 { LIST_NAMES_DEFAULT } else { asked.limit as usize };
        let listing = self.names()?.list(listed, asked.cursor, count).await.map_err(failed)?;
        Ok(Response::new(v1::ListNamesResponse { names: listing.names, cursor: listing.cursor }))
    }
}

impl Methods {
    fn names(&self) -> Result<Names, Status> {
        Ok(federation_of(&self.0).map_err(failed)?.names())
    }
}

fn owner(Owner { value, cluster, region, node, at_ms, .. }: Owner) -> v1::NameOwner {
    v1::NameOwner { value, cluster: cluster.to_string(), node: node.to_string(), region, at_ms }
}
