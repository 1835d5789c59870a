//! The service: passes each request to its table.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::keyspace::Keyspace;
use slipring_service::{Access, BuiltIn, Cells, Consistency, Context, Service};
use slipring_types::OrderedMap;

use crate::request::{Answer, Call, Request};
use crate::tables::{Done, Stop, Tables, unreadable};
use crate::{extents, journal, lifecycle, names, pins, settings, snapshots, tags, trash, uploads};

/// The key of every request.
pub const KEY: Bytes = Bytes::from_static(b"\0slipring/blobs");

/// The service for the records of blobs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Catalog;

/// The service as a static.
pub static CATALOG: Catalog = Catalog;

impl Service for Catalog {
    type Request = Call;
    type Response = Answer;

    const NAME: &'static str = "blobs";
    const NEEDS: Consistency = Consistency::Linearizable;
    const BUILT_IN: BuiltIn<Call, Answer> = BuiltIn { on_demand: Some(answer), ..BuiltIn::PLAIN };

    fn access(&self, call: &Call) -> Access {
        if call.0.is_read() { Access::Read } else { Access::ReadModifyWrite }
    }

    fn consumes(&self, call: &Call) -> bool {
        match &call.0 {
            Request::By { request, .. } => {
                postcard::from_bytes(request).is_ok_and(|inner: Request| inner.consumes())
            }
            request => request.consumes(),
        }
    }

    fn execute(&self, _: &Context, _: Call, _: &mut Cells<'_>) -> Answer {
        unreachable!("a service that finds its own keys gets no cells")
    }
}

/// Runs a request on the keys of its shard.
pub(crate) fn answer(call: &Call, keys: &Keyspace<'_>) -> Result<Answer, Error> {
    let mut tables = Tables { map: OrderedMap::open(keys, &KEY)?, now_ms: keys.context.now_ms, actor: None };
    match run(&mut tables, call.0.clone()) {
        Ok(answer) => tables.map.save().map(|()| answer),
        Err(Stop::Refused(refusal)) => Ok(Answer::Refused(refusal)),
        Err(Stop::Failed(error)) => Err(error),
    }
}

fn run(tables: &mut Tables<'_>, request: Request) -> Done<Answer> {
    match request {
        Request::Get { name } => names::get(tables, &name),
        Request::List { prefix, from, limit } => names::list(tables, (&prefix, &from), limit),
        Request::Put { name, id, body, attributes, condition } => {
            body.streams().into_iter().try_for_each(|stream| extents::close(tables, stream))?;
            names::put(tables, (&name, id), (&body, attributes), &condition)
        }
        Request::Delete { name, condition } => names::delete(tables, &name, &condition).map(Answer::Info),
        Request::BeginUpload { id, name, attributes } => uploads::begin(tables, id, name, attributes),
        Request::Uploads { from, limit } => uploads::list(tables, from, limit),
        Request::Parts { upload, name, from, limit } => uploads::parts(tables, (upload, &name), from, limit),
        Request::PutPart { upload, name, number, written, attributes } => {
            uploads::put_part(tables, (upload, &name), number, (written, attributes))
        }
        Request::Complete { upload, name, parts, attributes, condition } => {
            let body = uploads::end(tables, (upload, &name), &parts)?;
            names::put(tables, (&name, upload), (&body, attributes), &condition)
        }
        Request::Abort { upload, name } => uploads::end(tables, (upload, &name), &[]).map(|_| Answer::Done),
        Request::Reserve { extent, planned, by } => extents::reserve(tables, extent, planned, by),
        Request::Touch { stream } => extents::touch(tables, stream),
        Request::Abandon { stream } => {
            extents::close(tables, stream)?;
            trash::add(tables, stream, (None, vec![stream])).map(|()| Answer::Done)
        }
        Request::Plan { extent, present, planned } => extents::plan(tables, extent, &present, planned),
        Request::Switch { extent, planned, coding } => extents::switch(tables, extent, &planned, coding),
        Request::Mark { extent, shard } => extents::mark(tables, extent, shard),
        Request::Extents { from, limit } => {
            extents::list(tables, (&[], &from.to_bytes()), limit).map(Answer::Extents)
        }
        Request::Find(ids) => extents::find(tables, ids),
        Request::Close { for_ms } => names::close(tables, for_ms),
        Request::Settings { prefix } => settings::get(tables, &prefix),
        Request::Configure(changes) => settings::configure(tables, &changes),
        Request::Tag { name, tags, bytes_max } => tags::replace(tables, &name, tags, bytes_max),
        Request::Expire { name, now_ms } => lifecycle::expire(tables, &name, now_ms),
        Request::ExpireUpload { upload, now_ms } => lifecycle::expire_upload(tables, upload, now_ms),
        Request::Poll => trash::poll(tables, snapshots::expired(tables)?.is_some()),
        Request::Collect { before_ms } => {
            snapshots::collect(tables)?;
            trash::collect(tables, before_ms)
        }
        Request::By { .. } if tables.actor.is_some() => Err(unreadable().into()),
        Request::By { actor, request } => {
            tables.actor = Some(actor);
            run(tables, postcard::from_bytes(&request).map_err(|_| unreadable())?)
        }
        Request::Pin { holder, sequence, streams, for_ms } => {
            pins::replace(tables, holder, sequence, streams, for_ms)
        }
        Request::BeginSnapshot { snapshot, for_ms } => snapshots::begin(tables, snapshot, for_ms),
        Request::RenewSnapshot { snapshot, for_ms } => snapshots::renew(tables, snapshot, for_ms),
        Request::EndSnapshot { snapshot } => snapshots::end(tables, snapshot),
        Request::GetAt { snapshot, name } => snapshots::get(tables, snapshot, &name),
        Request::ListAt { snapshot, from, limit } => snapshots::list(tables, snapshot, &from, limit),
        Request::OpenJournal { reader } => journal::open(tables, reader),
        Request::CloseJournal { reader } => journal::close(tables, reader),
        Request::Events { after, limit } => journal::read(tables, after, limit),
        Request::TrimJournal { until } => journal::trim(tables, until),
    }
}
