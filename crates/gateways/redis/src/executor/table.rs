//! The function of each row of the command table that the executor can run.

use bytes::Bytes;
use slipring_model::Error;
use slipring_node::TopicKind;
use slipring_service::keyspace::Keyspace;
use slipring_types::{Client, Effects, Handler};

use super::keyless::Keyless;
use crate::spec::catalogue::Catalogue;
use crate::spec::{KeyAccess, Spec};

pub(super) struct Table {
    pub(super) catalogue: &'static Catalogue,
    /// By the id of the row.
    bodies: Vec<Option<Body>>,
}

#[derive(Clone)]
pub(super) enum Body {
    OnKeys(OnKeys),
    Keyless(Keyless),
    Publish(TopicKind),
}

/// A command that runs on a keyspace.
#[derive(Clone, Copy)]
pub(super) struct OnKeys {
    spec: &'static Spec,
    pub(super) handler: &'static Handler,
}

impl Table {
    pub(super) fn new(catalogue: &'static Catalogue, keyless_of: fn(&Spec) -> Option<Keyless>) -> Self {
        let mut bodies = Vec::new();
        for spec in catalogue.all().iter().flat_map(Spec::with_subcommands) {
            bodies.resize(bodies.len().max(spec.id + 1), None);
            let keyless = keyless_of(spec);
            *bodies.get_mut(spec.id).expect("the table has grown") = match spec.name.as_str() {
                _ if keyless.is_some() => keyless.map(Body::Keyless),
                "publish" => Some(Body::Publish(TopicKind::Channel)),
                "spublish" => Some(Body::Publish(TopicKind::Sharded)),
                _ => OnKeys::of(spec).map(Body::OnKeys),
            };
        }
        Self { catalogue, bodies }
    }

    /// `None` for a command that needs a connection.
    pub(super) fn body(&self, spec: &Spec) -> Option<&Body> {
        self.bodies.get(spec.id)?.as_ref()
    }

    pub(super) fn on_keys(&self, words: &[Bytes]) -> Option<OnKeys> {
        OnKeys::of(self.catalogue.find(words))
    }
}

impl OnKeys {
    #[inline]
    pub(super) fn of(spec: &'static Spec) -> Option<Self> {
        Some(Self { spec, handler: spec.facts.handler.as_ref()? })
    }

    /// Runs the command for a client, a transaction, a script or the library, and appends its reply.
    #[inline]
    pub(super) fn run(
        &self,
        keys: &Keyspace<'_>,
        words: &[Bytes],
        client: &Client<'_>,
        effects: &mut Effects,
        reply: &mut Vec<u8>,
    ) -> Result<(), Error> {
        if keys.merges && self.spec.is_of_lists() {
            return Err(slipring_types::needs_order());
        }
        // A script with `allow-oom` is there to make room, so it has the rights of a consumer.
        keys.set_consuming(self.spec.consumes() || client.allows_oom);
        keys.set_using(match self.spec.facts.key_access {
            KeyAccess::Use => !client.is_no_touch,
            KeyAccess::Touch => true,
            KeyAccess::Inspection => false,
        });
        self.handler.run(keys, words, client, effects, reply)
    }
}
