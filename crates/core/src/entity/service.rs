//! The service that runs the entities of one type.

use std::marker::PhantomData;

use serde::{Deserialize, Serialize};

use super::state::{self, Stored};
use super::{Entity, EntityContext};
use crate::Error;
use crate::service::{Access, Cells, Consistency, Context, Envelope, Service};

/// The [`Service`] of an entity, for methods that take one, such as [`Bucket::query`](crate::Bucket::query) and
/// [`Node::service_version`](crate::Node::service_version).
pub struct EntityService<E>(PhantomData<fn() -> E>);

/// A request of an [`EntityService`]. Its JSON is `{"read": QUERY}` or `{"write": COMMAND}`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EntityRequest<Query, Command> {
    /// Calls [`Entity::read`].
    Read(Query),
    /// Calls [`Entity::write`].
    Write(Command),
}

/// A response of an [`EntityService`]. Its JSON is `{"answer": ANSWER}` or `{"reply": REPLY}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EntityResponse<Answer, Reply> {
    /// The result of [`Entity::read`].
    Answer(Answer),
    /// The result of [`Entity::write`].
    Reply(Reply),
}

impl<E: Entity> EntityService<E> {
    /// The service.
    #[must_use]
    pub const fn get() -> &'static Self {
        &Self(PhantomData)
    }

    fn run(
        context: &Context,
        request: EntityRequest<E::Query, E::Command>,
        cells: &mut Cells<'_>,
    ) -> Result<EntityResponse<E::Answer, E::Reply>, Error> {
        let mut envelope = Envelope::open(context, cells)?;
        match request {
            EntityRequest::Read(query) => {
                let entity: E = state::decode(Stored::of(envelope.state())?)?;
                Ok(EntityResponse::Answer(entity.read(query)))
            }
            EntityRequest::Write(command) => {
                let reply =
                    Self::change(context, &mut envelope, |entity, context| entity.write(command, context))?;
                envelope.store(cells)?;
                Ok(EntityResponse::Reply(reply))
            }
        }
    }

    fn change<R>(
        context: &Context,
        envelope: &mut Envelope<'_>,
        call: impl FnOnce(&mut E, &mut EntityContext) -> R,
    ) -> Result<R, Error> {
        let stored = Stored::of(envelope.state())?;
        let mut entity: E = state::decode(stored)?;
        let before = state::encode(&entity)?;
        let mut context = EntityContext::new(context, envelope);
        let result = call(&mut entity, &mut context);
        if !context.is_deleted() {
            let after = state::encode(&entity)?;
            if after != before {
                envelope.set_state(state::rewrite::<E>(stored, &before, &after)?);
            }
        }
        context.apply(envelope);
        Ok(result)
    }
}

impl<E: Entity> Service for EntityService<E> {
    type Request = EntityRequest<E::Query, E::Command>;
    type Response = EntityResponse<E::Answer, E::Reply>;

    const NAME: &'static str = E::NAME;
    const VERSION: u32 = E::VERSION;
    const MIN_VERSION: u32 = E::MIN_VERSION;
    const BUCKET: Option<&'static str> = Some(E::NAME);
    const NEEDS: Consistency = Consistency::Linearizable;
    const HAS_ALARMS: bool = true;
    const HAS_STATE_IN_PIECES: bool = true;

    fn access(&self, request: &Self::Request) -> Access {
        match request {
            EntityRequest::Read(_) => Access::Read,
            EntityRequest::Write(_) => Access::ReadModifyWrite,
        }
    }

    fn execute(&self, context: &Context, request: Self::Request, cells: &mut Cells<'_>) -> Self::Response {
        Self::run(context, request, cells).unwrap_or_else(|error| cells.reject(error))
    }

    fn wake(&self, context: &Context, envelope: &mut Envelope<'_>) -> Result<(), Error> {
        Self::change(context, envelope, E::wake)
    }
}

impl<E: Entity> std::fmt::Debug for EntityService<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("EntityService").field(&E::NAME).finish()
    }
}
