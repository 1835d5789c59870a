//! crustyring's gRPC service `registry.Registry`, from which its clients learn the nodes.

mod generated;

use slipring_http::grpc::{MethodTable, failed};
use slipring_node::Node;
use slipring_node::accounts::{Right, check};
use tonic::{Request, Response, Status};

use super::dht::only_between_nodes;
pub(super) use generated::DESCRIPTORS;
use generated::registry::{self, ConnectionAddr, Nodes, RegisterInfo, RegistryService};

pub(super) fn table(node: &Node) -> MethodTable {
    Registry(node.clone()).into_table()
}

struct Registry(Node);

#[tonic::async_trait]
impl RegistryService for Registry {
    async fn register_node(&self, _: Request<ConnectionAddr>) -> Result<Response<RegisterInfo>, Status> {
        Err(only_between_nodes("RegisterNode"))
    }

    async fn get_connected_nodes(&self, _: Request<()>) -> Result<Response<Nodes>, Status> {
        check(Right::Observe, None, &[], &[]).map_err(failed)?;
        let mut nodes = Vec::new();
        for (id, entry) in self.0.layout().nodes() {
            // A client picks any of these nodes, and tries no other.
            if self.0.is_connected(*id) && !entry.addresses.http.is_empty() {
                let id = id.0.first_chunk().copied().map_or(0, u64::from_be_bytes);
                nodes.push(registry::Node { id, addr: format!("http://{}", entry.addresses.http) });
            }
        }
        Ok(Response::new(Nodes { nodes }))
    }
}
