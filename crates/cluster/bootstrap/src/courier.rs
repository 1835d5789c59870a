//! Carries the layout group's messages over the connections with peers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_layout_group::{Courier, CourierError};
use slipring_model::NodeId;
use slipring_peering::Peering;
use slipring_wire::{Reply, Request};

/// Sends layout group messages for one node.
pub(crate) struct PeerCourier(pub(crate) Arc<Peering>);

impl Courier for PeerCourier {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CourierError>> {
        let peering = Arc::clone(&self.0);
        Box::pin(async move {
            // A leader with a hung disk applies nothing. Its silence lets the others elect another one.
            if !peering.is_reachable(to) || peering.stalls.is_disk_hung() {
                return Err(CourierError::NotSent);
            }
            match peering.request(to, Request::Layout(request), deadline).await {
                Some(Reply::Layout(answer)) => Ok(answer),
                Some(Reply::Failed { message, .. }) => Err(CourierError::Refused(message)),
                _ if peering.is_reachable(to) => Err(CourierError::TimedOut),
                _ => Err(CourierError::Unreachable),
            }
        })
    }
}
