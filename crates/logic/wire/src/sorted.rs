//! The requests by the part of a node that answers them. A new kind does not compile until it has a handler there.

use bytes::Bytes;

use crate::backup::{Load, Save};
use crate::batch::{DigestMany, ExecuteMany, Packed, StoreMany};
use crate::claim::Claim;
use crate::handoff::{CountHeld, HandOff};
use crate::inspect::{Inspect, ListConflicts, Restore};
use crate::publish::{Publish, SkipEvents, Subscribed, SubscriberCounts};
use crate::purge::{CompareClusters, Confirm, Survey};
use crate::request::{
    Clear, Compare, Count, Digest, Digests, Execute, Fetch, First, Invalidate, MergeCleared, Pull, Relay,
    Request, Scan, StartProof, Store, StoreRooms, Sums, ToApplication,
};
use crate::usage::{MeasureKeys, SampleKeys};

/// A request by the part of a node that answers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sorted {
    /// A client's request, for the coordinator.
    Execute(Execute),
    /// Several writes of clients, for the coordinator.
    ExecuteMany(ExecuteMany),
    /// Several transactions of clients, for the coordinator.
    TransactMany(ExecuteMany),
    /// On this node's copy of one key; answered at once.
    Copy(CopyRequest),
    /// On this node's copies of several keys; answered at once.
    Batch(BatchRequest),
    /// A look at a range of this node's copies; answered at once.
    Range(RangeRequest),
    /// Reads or writes many records; answered by a task of its own.
    Bulk(BulkRequest),
    /// See [`Request::Shard`].
    Shard(Bytes),
    /// See [`Request::Shards`].
    Shards(Packed<1>),
    /// See [`Request::Relay`].
    Relay(Relay),
    /// See [`Request::Relayed`].
    Relayed(Relay),
    /// To the node as a member.
    Member(MemberRequest),
    /// Proves itself: any node may send it.
    LaterStart(StartProof),
    /// From a node that is no peer yet.
    Newcomer(NewcomerRequest),
}

/// Requests on a replica's copy of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyRequest {
    /// See [`Request::Store`].
    Store(Store),
    /// See [`Request::Overwrite`].
    Overwrite(Store),
    /// See [`Request::Fetch`].
    Fetch(Fetch),
    /// See [`Request::Digest`].
    Digest(Digest),
}

/// Requests on a replica's copies of several keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchRequest {
    /// See [`Request::DigestMany`].
    Digest(DigestMany),
    /// See [`Request::DigestScopes`].
    DigestScopes(DigestMany),
    /// See [`Request::StoreMany`].
    Store(StoreMany),
}

/// Looks at a range of a replica's copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeRequest {
    /// See [`Request::Scan`].
    Scan(Scan),
    /// See [`Request::Count`].
    Count(Count),
}

/// Requests that read or write many records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BulkRequest {
    /// See [`Request::Digests`].
    Digests(Digests),
    /// See [`Request::Pull`].
    Pull(Pull),
    /// See [`Request::Clear`].
    Clear(Clear),
    /// See [`Request::MergeCleared`].
    MergeCleared(MergeCleared),
    /// See [`Request::First`].
    First(First),
    /// See [`Request::Compare`].
    Compare(Compare),
    /// See [`Request::Invalidate`].
    Invalidate(Invalidate),
    /// See [`Request::Sums`].
    Sums(Sums),
    /// See [`Request::Survey`].
    Survey(Survey),
    /// See [`Request::Confirm`].
    Confirm(Confirm),
    /// See [`Request::CompareClusters`].
    CompareClusters(CompareClusters),
    /// See [`Request::Inspect`].
    Inspect(Inspect),
    /// See [`Request::ListConflicts`].
    ListConflicts(ListConflicts),
    /// See [`Request::Restore`].
    Restore(Box<Restore>),
    /// See [`Request::Save`].
    Save(Save),
    /// See [`Request::Load`].
    Load(Load),
    /// See [`Request::HandOff`].
    HandOff(HandOff),
    /// See [`Request::CountHeld`].
    CountHeld(CountHeld),
    /// See [`Request::SampleKeys`].
    SampleKeys,
    /// See [`Request::MeasureKeys`].
    MeasureKeys(MeasureKeys),
    /// See [`Request::Application`].
    Application(ToApplication),
}

/// Requests to a node as a member of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// See [`Request::Layout`].
    Layout(Bytes),
    /// See [`Request::Status`].
    Status,
    /// See [`Request::Goodbye`].
    Goodbye,
    /// See [`Request::Moves`].
    Moves,
    /// See [`Request::AgreedTime`].
    AgreedTime,
    /// See [`Request::Clock`].
    Clock,
    /// See [`Request::Members`].
    Members,
    /// See [`Request::Room`].
    Room(StoreRooms),
    /// See [`Request::Gossip`].
    Gossip(Bytes),
    /// See [`Request::Publish`].
    Publish(Publish),
    /// See [`Request::Subscribed`].
    Subscribed(Subscribed),
    /// See [`Request::SkipEvents`].
    SkipEvents(SkipEvents),
    /// See [`Request::SubscriberCounts`].
    SubscriberCounts(SubscriberCounts),
    /// See [`Request::Claim`].
    Claim(Claim),
}

/// Requests of nodes that are no peers yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewcomerRequest {
    /// See [`Request::Join`].
    Join(Bytes),
    /// See [`Request::Introduce`].
    Introduce(Bytes),
}

impl Request {
    /// The request by the part of a node that answers it.
    #[must_use]
    pub fn sort(self) -> Sorted {
        match self {
            Self::Store(store) => Sorted::Copy(CopyRequest::Store(store)),
            Self::Overwrite(store) => Sorted::Copy(CopyRequest::Overwrite(store)),
            Self::Fetch(fetch) => Sorted::Copy(CopyRequest::Fetch(fetch)),
            Self::Digest(digest) => Sorted::Copy(CopyRequest::Digest(digest)),
            Self::DigestMany(many) => Sorted::Batch(BatchRequest::Digest(many)),
            Self::StoreMany(many) => Sorted::Batch(BatchRequest::Store(many)),
            Self::Execute(execute) => Sorted::Execute(execute),
            Self::ExecuteMany(many) => Sorted::ExecuteMany(many),
            Self::TransactMany(many) => Sorted::TransactMany(many),
            Self::DigestScopes(many) => Sorted::Batch(BatchRequest::DigestScopes(many)),
            Self::Scan(scan) => Sorted::Range(RangeRequest::Scan(scan)),
            Self::Count(count) => Sorted::Range(RangeRequest::Count(count)),
            Self::Sums(ranges) => Sorted::Bulk(BulkRequest::Sums(ranges)),
            Self::Survey(survey) => Sorted::Bulk(BulkRequest::Survey(survey)),
            Self::Confirm(confirm) => Sorted::Bulk(BulkRequest::Confirm(confirm)),
            Self::CompareClusters(clusters) => Sorted::Bulk(BulkRequest::CompareClusters(clusters)),
            Self::Inspect(key) => Sorted::Bulk(BulkRequest::Inspect(key)),
            Self::ListConflicts(list) => Sorted::Bulk(BulkRequest::ListConflicts(list)),
            Self::Restore(lost) => Sorted::Bulk(BulkRequest::Restore(lost)),
            Self::Save(save) => Sorted::Bulk(BulkRequest::Save(save)),
            Self::HandOff(cells) => Sorted::Bulk(BulkRequest::HandOff(cells)),
            Self::CountHeld(count) => Sorted::Bulk(BulkRequest::CountHeld(count)),
            Self::Load(load) => Sorted::Bulk(BulkRequest::Load(load)),
            Self::SampleKeys(SampleKeys) => Sorted::Bulk(BulkRequest::SampleKeys),
            Self::MeasureKeys(range) => Sorted::Bulk(BulkRequest::MeasureKeys(range)),
            Self::Application(question) => Sorted::Bulk(BulkRequest::Application(question)),
            Self::Digests(digests) => Sorted::Bulk(BulkRequest::Digests(digests)),
            Self::Pull(pull) => Sorted::Bulk(BulkRequest::Pull(pull)),
            Self::Clear(clear) => Sorted::Bulk(BulkRequest::Clear(clear)),
            Self::MergeCleared(cleared) => Sorted::Bulk(BulkRequest::MergeCleared(cleared)),
            Self::First(first) => Sorted::Bulk(BulkRequest::First(first)),
            Self::Compare(keys) => Sorted::Bulk(BulkRequest::Compare(keys)),
            Self::Invalidate(keys) => Sorted::Bulk(BulkRequest::Invalidate(keys)),
            Self::Layout(message) => Sorted::Member(MemberRequest::Layout(message)),
            Self::Shard(message) => Sorted::Shard(message),
            Self::Shards(messages) => Sorted::Shards(messages),
            Self::Relay(relay) => Sorted::Relay(relay),
            Self::Relayed(relay) => Sorted::Relayed(relay),
            Self::Status => Sorted::Member(MemberRequest::Status),
            Self::Goodbye => Sorted::Member(MemberRequest::Goodbye),
            Self::Moves => Sorted::Member(MemberRequest::Moves),
            Self::AgreedTime => Sorted::Member(MemberRequest::AgreedTime),
            Self::Clock => Sorted::Member(MemberRequest::Clock),
            Self::LaterStart(proof) => Sorted::LaterStart(proof),
            Self::Members => Sorted::Member(MemberRequest::Members),
            Self::Gossip(datagram) => Sorted::Member(MemberRequest::Gossip(datagram)),
            Self::Room(rooms) => Sorted::Member(MemberRequest::Room(rooms)),
            Self::Publish(message) => Sorted::Member(MemberRequest::Publish(message)),
            Self::Subscribed(which) => Sorted::Member(MemberRequest::Subscribed(which)),
            Self::SubscriberCounts(counts) => Sorted::Member(MemberRequest::SubscriberCounts(counts)),
            Self::SkipEvents(skip) => Sorted::Member(MemberRequest::SkipEvents(skip)),
            Self::Claim(claim) => Sorted::Member(MemberRequest::Claim(claim)),
            Self::Join(descriptor) => Sorted::Newcomer(NewcomerRequest::Join(descriptor)),
            Self::Introduce(introduction) => Sorted::Newcomer(NewcomerRequest::Introduce(introduction)),
        }
    }
}
