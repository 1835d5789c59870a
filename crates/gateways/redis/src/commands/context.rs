//! A session as the caller of the commands that scripts have too.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use slipring_model::bucket::Durability;
use slipring_model::{Error, Slot};
use slipring_node::{Node, TopicKind};

use super::{channels, cluster, info};
use crate::executor::keyless::{Context, Fields};
use crate::executor::message::WriteAcks;
use crate::server::Server;
use crate::session::{Session, View, login};
use crate::spec::catalogue::Catalogue;
use crate::write::Writer;

impl Context for Session {
    fn node(&mut self) -> Option<Node> {
        Some(self.node.clone())
    }

    fn server(&self) -> Option<Arc<Server>> {
        Some(Arc::clone(&self.server))
    }

    fn library(&self) -> Bytes {
        self.registration.client.label().library.clone()
    }

    fn database(&self) -> u32 {
        self.database.number()
    }

    fn keys_in_slot(&mut self, slot: Slot, count: usize) -> BoxFuture<'_, Result<Vec<Bytes>, Error>> {
        Box::pin(cluster::keys_in_slot(self, slot, count))
    }

    fn now_us(&self) -> u64 {
        slipring_node::Internals::of(&self.node).distinct_us(self.node.wall_ms())
    }

    fn write_acks(&self) -> WriteAcks {
        let layout = self.node.layout();
        let Some(entry) = layout.buckets().get(&self.bucket) else { return WriteAcks::default() };
        let replicas = layout.replicas(self.bucket, slipring_model::PartitionId(0)).len() as u8;
        let usual = entry.policy.quorum(replicas).w;
        let acks = self.choices.fewest_write_acks.map_or(usual, |fewest| fewest.min(usual));
        WriteAcks {
            other_replicas: acks.saturating_sub(1),
            are_synced: entry.policy.durability == Durability::Fsync,
        }
    }

    fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }

    fn check_reply(&mut self, start: usize) -> bool {
        self.check_long_reply(start)
    }

    fn catalogue(&self) -> &'static Catalogue {
        self.commands()
    }

    fn is_cluster(&self) -> bool {
        self.view == View::Cluster
    }

    fn is_sentinel(&self) -> bool {
        self.view == View::Sentinel
    }

    fn is_subscriber(&self) -> bool {
        self.only_subscribes()
    }

    fn select(&mut self, number: Result<u32, &'static str>) -> Result<(), String> {
        self.select_database(number)
    }

    fn subscribed(&mut self, kind: TopicKind, names: Vec<Bytes>) -> BoxFuture<'_, BTreeMap<Bytes, u64>> {
        Box::pin(channels::subscribed(self, kind, names))
    }

    fn node_info(&mut self, section: &'static str) -> BoxFuture<'_, Option<Fields>> {
        // The Sentinel port may accept INFO from anyone, to find the master. The other sections still need the permission.
        if self.is_login_optional() && section != "sentinel" {
            let command = [Bytes::from_static(b"info")];
            let spec = self.server.catalogue.find(&command);
            if !login::may_run(self, spec, &command) {
                return Box::pin(std::future::ready(Some(Fields::new())));
            }
        }
        Box::pin(info::section(self, section).map(Some))
    }
}
