//! The services that each member runs, their versions, and the members on which the copies of a bucket may lie.
//!
//! A member that has listed nothing counts as running every service, so a cluster of equal servers stores nothing here.
//!
//! Invariant: if a member with a share runs the service of a bucket, every partition of that bucket is aimed at such a member. No
//! bucket has fewer copies or zones for that.
//! Source: the capabilities of riak_core.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::copies::ON_ALL_NODES;
use slipring_model::{BucketId, BucketPolicy, NodeId, PartitionId};

use super::{Applied, BucketEntry, Layout, NodeState, Refused, Replica};

/// The service by which a member shows that it takes part in a federation.
const FEDERATION: &str = "unique-names";

/// The versions that a service states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceVersions {
    /// Its own.
    pub version: u32,
    /// The oldest one that can read what it stores.
    pub min_version: u32,
}

/// The services of one member, by name.
pub type ServiceList = BTreeMap<String, ServiceVersions>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Services {
    members: BTreeMap<NodeId, ServiceList>,
    /// The index of the first list.
    since: u64,
    /// The oldest version of each service that may still run.
    floors: BTreeMap<String, u32>,
}

impl Services {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Layout {
    /// Whether any member has listed its services. All others should then list theirs.
    #[must_use]
    pub fn lists_services(&self) -> bool {
        !self.services.is_empty()
    }

    /// The services of a member, if it has listed them.
    #[must_use]
    pub fn services_of(&self, node: NodeId) -> Option<&ServiceList> {
        self.services.members.get(&node)
    }

    /// Whether a member runs a service, as far as the layout knows.
    #[must_use]
    pub fn runs(&self, node: NodeId, service: &str) -> bool {
        self.services_of(node).is_none_or(|list| list.contains_key(service))
    }

    /// The lowest version of a service among the members that run it.
    #[must_use]
    pub fn service_version(&self, service: &str) -> u32 {
        self.stated(service).map(|versions| versions.version).min().unwrap_or(0)
    }

    fn stated(&self, service: &str) -> impl Iterator<Item = ServiceVersions> {
        let members = self.nodes.iter().filter(|(_, entry)| entry.role.state != NodeState::Lost);
        members.filter_map(move |(node, entry)| match self.services_of(*node) {
            Some(list) => list.get(service).copied(),
            // A newcomer lists its services in a moment. The version must not fall whenever the cluster grows.
            None if self.lists_services() && entry.raft_id > self.services.since => None,
            None => Some(ServiceVersions::default()),
        })
    }

    /// Checks that a member with these services can read what the cluster stores.
    ///
    /// # Errors
    /// The reason, with the next step.
    pub fn check_services(&self, services: &ServiceList) -> Result<(), String> {
        for (name, ServiceVersions { version, .. }) in services {
            if let Some(floor) = self.services.floors.get(name).filter(|floor| version < *floor) {
                return Err(format!(
                    "this program has version {version} of the service \"{name}\", but the cluster may store data that needs version \
                     {floor} (`Service::MIN_VERSION`), and this node has changed none of it: start a program with version {floor} or later"
                ));
            }
        }
        Ok(())
    }

    /// The buckets whose service no member with a share runs.
    pub fn unserved_buckets(&self) -> impl Iterator<Item = &BucketEntry> {
        let buckets = self.visible_buckets().map(|(_, entry)| entry);
        buckets.filter(|entry| !self.holding().any(|(node, _)| self.runs(node, &entry.policy.service)))
    }

    /// The buckets in which members without the service hold copies, each with the least number of replicas that can serve a key.
    /// Only nodes for which `is_up` is true count.
    pub fn partly_served_buckets(
        &self,
        is_up: impl Fn(NodeId) -> bool,
    ) -> impl Iterator<Item = (&BucketEntry, usize)> {
        let buckets = self.visible_buckets().filter(|_| self.lists_services());
        buckets.filter_map(move |(id, entry)| {
            let runs = |replica: &Replica| self.runs(replica.node, &entry.policy.service);
            let all = (0..self.partition_count()).map(|partition| self.replicas(*id, PartitionId(partition)));
            let mixed = all.filter(|replicas| !replicas.iter().all(runs));
            let serving = mixed.map(|replicas| {
                replicas.iter().filter(|replica| runs(replica) && is_up(replica.node)).count()
            });
            Some((entry, serving.min()?))
        })
    }

    pub(super) fn list_services(
        &mut self,
        index: u64,
        node: NodeId,
        incarnation: u64,
        services: &ServiceList,
    ) -> Result<Applied, Refused> {
        let entry = self.nodes.get(&node).ok_or(Refused::UnknownNode { node })?;
        // A late list of an earlier start may be that of another program.
        if incarnation >= entry.incarnation && self.services_of(node) != Some(services) {
            self.check_services(services).map_err(Refused::Impossible)?;
            if !self.lists_services() {
                self.services.since = index;
            }
            self.services.members.insert(node, services.clone());
            self.refit(index)?;
            self.epoch += 1;
        }
        Ok(Applied::Changed { epoch: self.epoch })
    }

    /// Forgets former members, and raises the floor of each service to what all its members ask for.
    pub(super) fn settle_services(&mut self) {
        self.services.members.retain(|node, _| self.nodes.contains_key(node));
        let names: BTreeSet<String> =
            self.services.members.values().flat_map(BTreeMap::keys).cloned().collect();
        for name in names {
            if let Some(asked @ 1..) = self.stated(&name).map(|versions| versions.min_version).min() {
                let floor = self.services.floors.entry(name).or_default();
                *floor = asked.max(*floor);
            }
        }
    }

    /// The members with a share, each with its zone.
    fn holding(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let holding = self.nodes.iter().filter(|(_, entry)| entry.role.share() > 0);
        holding.map(|(node, entry)| (*node, entry.role.zone.as_str()))
    }

    /// The members on which the copies of a bucket lie. `None` if that is all members with a share.
    ///
    /// These are the members that run its service. If they are too few, or in too few zones, others keep the missing copies, which
    /// needs no service. They are fewer than the copies, so no partition lies on them alone. `copies_of` counts what a node holds now.
    pub(super) fn hosts(
        &self,
        policy: &BucketPolicy,
        copies_of: impl Fn(NodeId) -> usize,
    ) -> Option<BTreeSet<NodeId>> {
        let serves = |(node, _): &(NodeId, &str)| {
            self.runs(*node, &policy.service) && (!policy.is_global() || self.runs(*node, FEDERATION))
        };
        let (mut hosts, mut others): (BTreeMap<NodeId, &str>, BTreeMap<NodeId, &str>) =
            self.holding().partition(serves);
        if hosts.is_empty() || policy.replicas == ON_ALL_NODES {
            return None;
        }
        let copies = usize::from(policy.replicas);
        loop {
            let zones: BTreeSet<&str> = hosts.values().copied().collect();
            let (&node, &zone) = others
                .iter()
                .max_by_key(|(node, zone)| (!zones.contains(*zone), copies_of(**node), Reverse(**node)))?;
            if hosts.len() >= copies && (zones.len() >= copies || zones.contains(zone)) {
                return Some(hosts.into_keys().collect());
            }
            others.remove(&node);
            hosts.insert(node, zone);
        }
    }

    /// Whether only some members may hold a bucket, which then needs a table of its own.
    pub(super) fn is_confined(&self, policy: &BucketPolicy) -> bool {
        self.lists_services() && self.hosts(policy, |_| 0).is_some()
    }

    /// Gives such buckets their own tables.
    pub(super) fn confine_buckets(&mut self) {
        let confined = self.buckets.iter().filter(|(_, entry)| self.is_confined(&entry.policy));
        for bucket in confined.map(|(id, _)| *id).collect::<Vec<BucketId>>() {
            self.leave_shared_table(bucket);
        }
    }
}

#[cfg(test)]
mod tests;
