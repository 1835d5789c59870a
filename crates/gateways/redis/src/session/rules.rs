//! The rules of the selected bucket. This is the only place where the path of a command asks for the kind of a bucket.
//!
//! Invariant: a session derives the rules when it takes a bucket from a layout, so all its pending commands have the same ones.

use bytes::Bytes;
use slipring_model::{BucketId, Position, Slot, Together, limits};
use slipring_node::{Internals, Node};

use super::View;
use crate::spec::{CommandGroup, Spec, keys};

/// The protocol version from which leaders can leave values out of a transaction across shards.
const SPARING_LEVEL: u8 = 15;
/// The protocol version from which leaders run all commands of a step.
const JOINING_LEVEL: u8 = 15;

const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot; nothing was done: give them the same hash \
                          tag, or run `slipring bucket convert NAME --preset strong`";
const CROSS_SHARD: &str = "CROSSSLOT Keys in request don't hash to the same shard; nothing was done: give them the same hash \
                           tag, or use the ordinary Redis port";

pub(crate) struct BucketRules {
    pub(super) grouping: Grouping,
    pub(crate) together: Together,
    /// Whether `EXEC` and commands on several keys are all or nothing, and `WATCH` can guard them.
    pub(super) is_atomic: bool,
    /// The reason why the bucket has no collections and no scripts.
    pub(super) without_executor: Option<&'static str>,
    /// Whether it keeps siblings. It then has no collections, but the executor compares and combines its strings.
    pub(super) keeps_siblings: bool,
    /// Whether it stores pages. Lists, streams, functions and parts of long strings need them.
    pub(crate) has_pages: bool,
    /// Whether it has several shards, and one request may use them all. The port for Redis Cluster keeps the rules of that.
    pub(super) spans_shards: bool,
    /// Whether the client is one of Redis Cluster, and a master may have several shards.
    has_wide_masters: bool,
    /// Whether the executor counts keys of several shards without their values. Leaders of the previous release would send those.
    pub(super) counts_across_shards: bool,
    /// Whether a step of a transaction may have several commands. Leaders of the previous release could stop within it.
    pub(super) joins_steps: bool,
    /// Whether all commands of a connection keep their order, as if the bucket had one shard.
    pub(super) hides_shards: bool,
    /// Whether one request of the executor can reach every key.
    pub(crate) reaches_all_keys: bool,
}

/// Divides the keys of a bucket into the groups that one request can use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Grouping {
    Slots,
    Shards(u8),
}

/// A shard of a strong bucket, or a slot of a quorum bucket.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KeyGroup(u16);

/// Where the keys of one request are.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The group of the first key.
    pub(super) group: KeyGroup,
    /// Whether other keys are in other shards.
    pub(super) spans_shards: bool,
}

impl BucketRules {
    pub(super) fn of(node: &Node, bucket: BucketId, view: View) -> Self {
        let layout = node.layout();
        // With the default size, the preparation of a split takes long enough for pending batches to end.
        let may_split = layout.splits_by_load(bucket) || layout.split_stage(bucket).is_some();
        let hides_shards = layout.orders_across_shards(bucket) && view != View::Cluster;
        let grouping = match Grouping::of(node, bucket) {
            // A batch of this port cannot follow its keys into two shards, so it has only keys that no split separates.
            Grouping::Shards(_) if may_split && !hides_shards => Grouping::Shards(limits::BUCKET_SHARDS_MAX),
            grouping => grouping,
        };
        let is_atomic = grouping != Grouping::Slots;
        let without_executor = Internals::of(node).check_collections(bucket).err();
        let has_pages = is_atomic && without_executor.is_none();
        let spans_shards = hides_shards || matches!(grouping, Grouping::Shards(2..)) && view != View::Cluster;
        let reaches_all_keys = has_pages && (grouping == Grouping::Shards(1) || spans_shards);
        let keeps_siblings = Internals::of(node).keeps_string_siblings(bucket);
        Self {
            grouping,
            together: layout.together(bucket).clone(),
            is_atomic,
            without_executor,
            keeps_siblings,
            has_pages,
            spans_shards,
            has_wide_masters: view == View::Cluster
                && has_pages
                && node.shard_count(bucket).is_some_and(|shards| shards > 1),
            counts_across_shards: has_pages && spans_shards && layout.has_used(SPARING_LEVEL),
            joins_steps: is_atomic && layout.has_used(JOINING_LEVEL),
            hides_shards,
            reaches_all_keys,
        }
    }

    #[inline]
    pub(super) fn has_executor(&self) -> bool {
        self.without_executor.is_none()
    }

    /// Whether the requests of a pipeline could overtake each other on their ways to several shards.
    #[inline]
    pub(super) fn spreads_pipelines(&self) -> bool {
        self.spans_shards && self.grouping != Grouping::Shards(1)
    }

    /// Whether a command is a script that concerns all shards of its master: a cluster client has sent it without a key.
    ///
    /// The shards of that client's other commands have no common order, so such a script runs alone.
    #[inline]
    pub(super) fn is_for_master(&self, spec: &Spec, words: &[Bytes]) -> bool {
        self.has_wide_masters && spec.group == CommandGroup::Scripting && keys(spec, words).next().is_none()
    }

    /// The place of one request with these keys, or the error reply if no request can use them all.
    #[inline]
    pub(super) fn place_of<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> Result<Place, &'static str> {
        if self.grouping == Grouping::Shards(1) {
            return Ok(Place { group: KeyGroup(0), spans_shards: false });
        }
        let mut keys = keys.into_iter().peekable();
        let first = keys.peek().copied();
        match self.group_of(keys) {
            Ok(group) => Ok(Place { group, spans_shards: false }),
            Err(_) if self.spans_shards => Ok(Place { group: self.group_of(first)?, spans_shards: true }),
            Err(refusal) => Err(refusal),
        }
    }

    /// The group of a key. `position` is the one that it would have without the rules of the bucket, if that is known.
    #[inline(always)]
    pub(super) fn group_of_key(&self, key: &[u8], position: Option<Position>) -> KeyGroup {
        let known = position.filter(|_| self.together.is_empty());
        self.grouping.group_at(known.map_or_else(|| self.together.slot(key), Position::slot))
    }

    /// The group of all these keys, or the error reply if they have several.
    pub(super) fn group_of<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> Result<KeyGroup, &'static str> {
        let refusal = match self.grouping {
            Grouping::Shards(1) => return Ok(KeyGroup(0)),
            Grouping::Shards(_) => CROSS_SHARD,
            Grouping::Slots => CROSS_SLOT,
        };
        let mut keys = keys.into_iter();
        let first = self.group_of_key(keys.next().map_or(&[], |key| key), None);
        if keys.all(|key| self.group_of_key(key, None) == first) { Ok(first) } else { Err(refusal) }
    }

    /// The group of all keys of a command.
    #[inline]
    pub(super) fn shard_of(&self, spec: &Spec, words: &[Bytes]) -> Result<KeyGroup, &'static str> {
        // Finding the keys would cost more than the rest of the route.
        if self.grouping == Grouping::Shards(1) { Ok(KeyGroup(0)) } else { self.group_of(keys(spec, words)) }
    }

    /// Whether a command takes effect in its order among those that are submitted with it.
    #[inline]
    pub(super) fn orders(&self, spec: &Spec) -> bool {
        // An application answers the string commands for its bucket by itself, in any order.
        self.grouping.keeps_order() && (self.has_executor() || !spec.is_of_strings())
    }
}

impl Grouping {
    pub(super) fn of(node: &Node, bucket: BucketId) -> Self {
        node.shard_count(bucket).map_or(Self::Slots, Self::Shards)
    }

    /// Whether the requests for one group take effect in their order, if they start together.
    #[inline]
    pub(super) fn keeps_order(self) -> bool {
        self != Self::Slots
    }

    #[inline(always)]
    fn group_at(self, slot: Slot) -> KeyGroup {
        match self {
            Self::Slots => KeyGroup(slot.0),
            Self::Shards(count) => KeyGroup(slot.start().shard(count).into()),
        }
    }
}
