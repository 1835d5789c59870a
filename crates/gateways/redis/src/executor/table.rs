//! The function of each row of the command table that the executor can run.

use bytes::Bytes;
use slipring_model::Error;
use slipring_node::TopicKind;
use slipring_service::keyspace::Keyspace;
use slipring_types::{Client, Effects, Handler};

use super::keyless::Keyless;
use crate::spec::Spec;
use crate::spec::catalogue::Catalogue;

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
#[derive(Clone)]
pub(super) struct OnKeys {
    spec: &'static Spec,
    pub(super) handler: Handler,
}

impl Table {
    pub(super) fn new(catalogue: &'static Catalogue, keyless_of: fn(&Spec) -> Option<Keyless>) -> Self {
        let mut bodies = Vec::new();
        for spec in catalogue.all().iter().flat_map(Spec::with_subcommands) {
            bodies.resize(bodies.len().max(spec.id + 1), None);
            let keyless = keyless_of(spec);
            let on_keys = |handler| Body::OnKeys(OnKeys { spec, handler });
            *bodies.get_mut(spec.id).expect("the table has grown") = match spec.name.as_str() {
                _ if keyless.is_some() => keyless.map(Body::Keyless),
                "publish" => Some(Body::Publish(TopicKind::Channel)),
                "spublish" => Some(Body::Publish(TopicKind::Sharded)),
                // The node of the script's client clears the other buckets after the commit.
                "flushall" => Handler::named("flushdb").map(on_keys),
                name => Handler::named(name).map(on_keys),
            };
        }
        Self { catalogue, bodies }
    }

    /// `None` for a command that needs a connection.
    pub(super) fn body(&self, spec: &Spec) -> Option<&Body> {
        self.bodies.get(spec.id)?.as_ref()
    }

    pub(super) fn on_keys(&self, words: &[Bytes]) -> Option<&OnKeys> {
        match self.body(self.catalogue.find(words))? {
            Body::OnKeys(command) => Some(command),
            Body::Keyless(_) | Body::Publish(_) => None,
        }
    }
}

impl OnKeys {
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
        keys.set_consuming(self.spec.consumes());
        self.handler.run(keys, words, client, effects, reply)
    }
}
