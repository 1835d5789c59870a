//! Keeps the order of a pipeline in a bucket with several shards.
//!
//! The commands for each shard travel on their own, and overtake those for others. That is harmless while each uses only its own shard.
//! A *wide* command names keys of several shards, or may use keys that it does not name. So it must share its way with all other
//! pending commands. Those for other shards join its batch, which then runs as one transaction. With `shards=auto`, every
//! command counts as wide, so that no split changes the order of a pipeline.
//!
//! Invariant: while a wide command is pending, all pending requests are in the pipeline of one shard.

use slipring_node::CallOptions;

use super::rules::{KeyGroup, Place};
use super::{Handler, Session};
use crate::reader::Parsed;
use crate::spec::{CommandGroup, keys};

/// The shards to which the pending requests of a connection have gone.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Spread {
    #[default]
    None,
    One(KeyGroup),
    Several,
    /// One shard, and some command is wide.
    Wide(KeyGroup),
}

impl Spread {
    /// The shard whose pipeline every further command must join.
    #[inline]
    pub(super) fn home(self) -> Option<KeyGroup> {
        if let Self::Wide(home) = self { Some(home) } else { None }
    }

    /// The spread after a request that goes to the shard of its first key. `None` if that request must wait.
    pub(super) fn with(self, group: KeyGroup, is_wide: bool) -> Option<Self> {
        match self {
            Self::None | Self::One(_) if is_wide && self.is_within(group) => Some(Self::Wide(group)),
            Self::None | Self::One(_) if self.is_within(group) => Some(Self::One(group)),
            Self::Wide(home) => (home == group).then_some(self),
            _ => (!is_wide).then_some(Self::Several),
        }
    }

    fn is_within(self, group: KeyGroup) -> bool {
        self == Self::None || self == Self::One(group)
    }
}

impl Session {
    /// Notes the shard of a command that starts now. Returns `false` if it must wait for the pending replies instead.
    pub(super) fn spread_to(
        &mut self,
        Parsed { spec, words, position, .. }: &Parsed,
        handler: Handler,
    ) -> bool {
        if self.pipeline.is_empty() {
            self.pipeline.in_flight.spread = Spread::None;
        }
        if self.transaction.is_open() || !spec.needs_executor() && spec.service.is_none() {
            return true;
        }
        let place = match words.get(1).filter(|_| spec.facts.has_one_key) {
            Some(key) => Place { group: self.rules.group_of_key(key, *position), spans_shards: false },
            None => match self.rules.place_of(keys(spec, words)) {
                Ok(place) => place,
                Err(_) => return true,
            },
        };
        let is_wide = self.rules.hides_shards
            || place.spans_shards
            || spec.has_hidden_keys()
            || spec.group == CommandGroup::Scripting;
        let spread = self.pipeline.in_flight.spread;
        let joined = || {
            let (Spread::One(home) | Spread::Wide(home)) = spread else { return None };
            let may_join = !matches!(handler, Handler::Service(_))
                && self.choices.options == CallOptions::default()
                && self.pipeline.batches.open_for(home).is_some_and(|batch| batch.has_room());
            may_join.then_some(Spread::Wide(home))
        };
        let Some(next) = spread.with(place.group, is_wide).or_else(joined) else { return false };
        self.pipeline.in_flight.spread = next;
        true
    }
}
