//! A request without the types of its service, and the client that waits for its response.
//!
//! A request and its response are encoded only for the way between nodes.

pub(crate) mod events;
pub(crate) mod forwarder;
pub(crate) mod needs;
pub(crate) mod run;
pub(crate) mod services;
pub(crate) mod transaction;

use std::any::Any;

use bytes::Bytes;
use slipring_model::record_name::{of_cell, of_key};
use slipring_model::{Error, ErrorKind};
use slipring_peering::Peering;
use slipring_service::keyspace::{Indexer, KeyUse, Keyspace, Reach};
use slipring_service::{
    Access, Cells, Context, Footprint, Found, Queried, Query, Rules, Scope, Search, Service,
};
use tokio::sync::oneshot;

use events::Events;
use forwarder::Forwarder;
use run::{CellRunner, Counting, Output, contain, hint, transcode};
use slipring_clients::Waiting;
use slipring_clients::{ClientMemory, Held, counted};

/// Most encoded requests and responses fit into this many bytes.
const USUAL_BYTES: usize = 128;

const NO_ROOM_FOR_ANSWER: &str =
    "the request was run, but clients have too many bytes in flight for its answer";

/// The client of a request.
pub(crate) enum Client<C> {
    /// A client of this node.
    Here(C),
    /// A client of a peer.
    Peer(Forwarder),
}

/// The response to a client, with the memory that it holds until the client takes it.
pub(crate) type Answer<R> = (Result<R, Error>, Option<Held>);

/// Receives the answer to one request on this node.
pub(crate) trait Recipient<R>: Send + Sync + 'static {
    /// Takes the answer. The caller may be the task of another client or of a peer, so this must be short.
    fn receive(self, answer: Answer<R>);
}

/// The recipient of a request that has a future of its own.
pub(crate) type Channel<R> = oneshot::Sender<Answer<R>>;

impl<R: Send + 'static> Recipient<R> for Channel<R> {
    fn receive(self, answer: Answer<R>) {
        // A client that is gone needs no answer.
        drop(self.send(answer));
    }
}

/// The requests of a transaction.
pub(crate) type Steps = smallvec::SmallVec<Box<dyn Operation>, 1>;

/// One request, or a transaction of several.
pub(crate) trait Operation: Any + Send + Sync {
    /// The name of its service. A transaction has none of its own.
    fn service(&self) -> &'static str {
        ""
    }

    /// Its search, with the rules of its service.
    fn search(&self) -> Option<(Search, &'static dyn Rules)> {
        None
    }

    /// Its query, with the rules of its service.
    fn query(&self) -> Option<(Query, &'static dyn Rules)> {
        None
    }

    /// See [`Service::lease_ms`].
    fn lease_ms(&self) -> Option<u64> {
        None
    }

    /// See [`Service::shift_deadline`].
    fn shift_deadline(&mut self, _by_ms: i64) {}

    /// Counts it in the node's load until it is dropped.
    fn count_in_load(&mut self, _waiting: Waiting) {}

    /// Notes the answers to its query.
    fn set_queried(&mut self, _queried: Queried) {}

    /// Notes the cells that its search has found.
    fn set_found(&mut self, _found: Found) {}

    fn key(&self) -> &Bytes;

    /// The records that it uses besides the header of its key.
    fn scope(&self) -> Scope {
        Scope::default()
    }

    /// The cells that its search has found.
    fn found(&self) -> Option<&Found> {
        None
    }

    /// Whether the last run found too few cells for its search, and did nothing.
    fn is_too_short(&self) -> bool {
        false
    }

    fn access(&self) -> Access;

    fn is_read(&self) -> bool {
        self.access() == Access::Read
    }

    /// Runs the service on a cell and stores the response. It may run again, and then the last response counts.
    ///
    /// A transaction does nothing here, because each of its steps runs on cells of its own.
    fn run(&mut self, _: &CellRunner<'_>, _: &Context, _: &mut Cells<'_>) -> Result<(), Error> {
        Ok(())
    }

    /// Whether it finds its keys while it runs.
    fn is_on_demand(&self) -> bool {
        false
    }

    /// As [`Operation::run`], for such a request. Returns the bytes of the response.
    fn run_on_demand(&mut self, _keys: &Keyspace<'_>) -> Result<usize, Error> {
        Ok(0)
    }

    /// Whether that run has answered only its first commands. The next run continues with the others.
    fn has_commands_left(&self) -> bool {
        false
    }

    /// Makes its response count from the first byte, because it is one of very many.
    fn count_small_response(&mut self) {}

    /// Holds memory for the response of the last run, until the client takes it.
    fn hold_response(&mut self, _memory: &ClientMemory) -> Result<(), Error> {
        Ok(())
    }

    /// Drops the response of a run that does not count.
    fn drop_response(&mut self) {}

    /// What its commands need to run in a quorum bucket.
    fn indexer(&self) -> Option<(Indexer, &'static dyn Rules)> {
        None
    }

    /// The keys that it may use there.
    fn key_uses(&self) -> Vec<KeyUse> {
        Vec::new()
    }

    /// The shards that it may use. A request that names its cells may use any shard.
    fn reach(&self) -> Reach {
        Reach::AnyShard
    }

    /// Itself, if it is a transaction.
    fn as_transaction(&mut self) -> Option<&mut transaction::QuorumTransaction> {
        None
    }

    /// See [`Commands::has_script`](crate::Commands::has_script).
    fn is_script(&self) -> bool {
        false
    }

    /// See [`Commands::set_between_runs`](crate::Commands::set_between_runs).
    fn set_between_runs(&self, _is_between_runs: bool) {}

    /// See [`slipring_service::BuiltIn::is_deletion`].
    fn is_deletion(&self) -> bool {
        false
    }

    /// See [`slipring_service::BuiltIn::ignores_value`].
    fn ignores_value(&self) -> bool {
        false
    }

    /// Whether it works off stored data.
    fn consumes(&self) -> bool {
        false
    }

    /// Whether its service tells strings from collections.
    fn knows_kinds(&self) -> bool {
        false
    }

    /// Takes the events of the last run.
    fn take_events(&mut self) -> Option<Events> {
        None
    }

    /// Appends the encoded request, for its coordinator.
    fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), Error>;

    /// Appends the stored response, encoded for another node.
    fn encode_response(&self, bytes: &mut Vec<u8>) -> Result<(), Error>;

    /// Stores the response that another coordinator has sent.
    fn take_response(&mut self, response: Bytes) -> Result<(), Error>;

    /// Answers the client with the stored response or with an error. Only the first call has an effect.
    fn answer(&mut self, result: Result<(), Error>, peering: &Peering, memory: &ClientMemory);
}

/// A request of one service.
pub(crate) struct Typed<S: Service, C = Channel<<S as Service>::Response>> {
    service: &'static S,
    key: Bytes,
    request: S::Request,
    output: Output<S::Response>,
    /// Taken with the answer. A step of a forwarded transaction or job has none.
    client: Option<Client<C>>,
    found: Option<Box<Found>>,
    queried: Option<Box<Queried>>,
    is_too_short: bool,
    /// Present for a single request of a client of this node.
    _waiting: Option<Waiting>,
}

impl<S: Service, C> Typed<S, C> {
    #[inline(always)]
    pub(crate) fn new(
        service: &'static S,
        key: Bytes,
        request: S::Request,
        client: Option<Client<C>>,
        waiting: Option<Waiting>,
    ) -> Self {
        Self {
            service,
            key,
            request,
            output: Output::new(Counting::BeyondSmall),
            client,
            found: None,
            queried: None,
            is_too_short: false,
            _waiting: waiting,
        }
    }

    /// Shows the service what the search or the query has found. In a transaction, they run here on all cells of the key.
    fn show_found(&mut self, cells: &mut Cells<'_>) {
        cells.follow(self.service);
        let footprint = self.service.footprint(&self.request);
        let query = self.service.query(&self.request);
        if let Footprint::First(search) = &footprint {
            let until = self.found.as_ref().and_then(|found| found.until.as_ref());
            self.is_too_short = !cells.select(search, until);
        }
        if let Some(queried) = &self.queried {
            cells.show(Queried::clone(queried));
        } else if let Some(query) = &query {
            cells.answer(query);
        }
        cells.declare(footprint, query);
    }
}

/// The bytes that `encode` appends to an empty buffer.
pub(crate) fn encoded(encode: impl FnOnce(&mut Vec<u8>) -> Result<(), Error>) -> Result<Bytes, Error> {
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    encode(&mut bytes).map(|()| bytes.into())
}

/// An error about the response to a request that was run.
pub(crate) fn after_run(error: Error, is_read: bool) -> Error {
    if is_read || error.kind == ErrorKind::OutcomeUnknown {
        return error;
    }
    Error::new(ErrorKind::OutcomeUnknown, format!("the request was run, but {}", error.message))
}

/// The error for a response that the memory of clients has refused.
#[cold]
pub(crate) fn no_room_for_answer(refusal: Error, is_read: bool) -> Error {
    if is_read { refusal } else { Error::new(ErrorKind::OutcomeUnknown, NO_ROOM_FOR_ANSWER) }
}

/// Holds memory for the copy of a cell. A small one needs none.
#[inline]
pub(crate) fn hold(bytes: usize, memory: &ClientMemory) -> Result<Option<Held>, Error> {
    match counted(bytes) {
        0 => Ok(None),
        bytes => memory.hold(bytes).map(Some),
    }
}

/// The records that a request uses besides the header of its key.
fn scope_of(
    header: &Bytes,
    footprint: Footprint,
    found: Option<&Found>,
    query: Option<Query>,
    queried: Option<&Queried>,
) -> Scope {
    let mut scope = Scope::default();
    let cell = |subkey: &Bytes| Bytes::from(of_cell(header, subkey));
    // The order of a key lacks the changes of a running transaction, so nobody has looked up the cells of one of its steps.
    let needs_order = query.is_some() || matches!(footprint, Footprint::First(_));
    if matches!(footprint, Footprint::All) || needs_order && found.is_none() && queried.is_none() {
        scope.whole.push(header.clone());
    }
    match footprint {
        Footprint::Header | Footprint::All => {}
        Footprint::Subkeys(subkeys) => scope.names.extend(subkeys.iter().map(cell)),
        Footprint::First(_) => scope.names.extend(found.iter().flat_map(|found| &found.subkeys).map(cell)),
        Footprint::Keys(keys) => scope.names.extend(keys.iter().map(|key| of_key(key).into_owned().into())),
    }
    if let Some(query) = query {
        scope
            .names
            .extend(queried.iter().flat_map(|queried| &queried.subkeys).chain(&query.ranked).map(cell));
    }
    scope
}

impl<S: Service, C: Recipient<S::Response>> Operation for Typed<S, C> {
    fn service(&self) -> &'static str {
        S::NAME
    }

    fn lease_ms(&self) -> Option<u64> {
        hint(|| self.service.lease_ms(&self.request))
    }

    fn shift_deadline(&mut self, by_ms: i64) {
        self.service.shift_deadline(&mut self.request, by_ms);
    }

    fn search(&self) -> Option<(Search, &'static dyn Rules)> {
        let Footprint::First(search) = self.service.footprint(&self.request) else { return None };
        Some((search, self.service))
    }

    fn query(&self) -> Option<(Query, &'static dyn Rules)> {
        Some((self.service.query(&self.request)?, self.service))
    }

    fn count_in_load(&mut self, waiting: Waiting) {
        self._waiting = Some(waiting);
    }

    fn set_queried(&mut self, queried: Queried) {
        self.queried = Some(Box::new(queried));
    }

    fn set_found(&mut self, found: Found) {
        self.found = Some(Box::new(found));
    }

    fn key(&self) -> &Bytes {
        &self.key
    }

    fn scope(&self) -> Scope {
        let footprint = self.service.footprint(&self.request);
        let query = self.service.query(&self.request);
        scope_of(&self.key, footprint, self.found.as_deref(), query, self.queried.as_deref())
    }

    fn found(&self) -> Option<&Found> {
        self.found.as_deref()
    }

    fn is_too_short(&self) -> bool {
        self.is_too_short
    }

    fn access(&self) -> Access {
        self.service.access(&self.request)
    }

    fn run(
        &mut self,
        runner: &CellRunner<'_>,
        context: &Context,
        cells: &mut Cells<'_>,
    ) -> Result<(), Error> {
        if cells.has_subcells() {
            contain(S::NAME, || self.show_found(cells))?;
            if self.is_too_short {
                return Ok(());
            }
        }
        runner.run(self.service, &self.key, &self.request, context, cells, &mut self.output)
    }

    fn is_on_demand(&self) -> bool {
        S::BUILT_IN.on_demand.is_some()
    }

    fn run_on_demand(&mut self, keys: &Keyspace<'_>) -> Result<usize, Error> {
        let Some(execute) = S::BUILT_IN.on_demand else {
            return Err(Error::new(
                ErrorKind::Internal,
                "the service has no requests that find their own keys",
            ));
        };
        let response = execute(&self.request, keys)?;
        Ok(self.service.response_bytes(self.output.response.insert(response)))
    }

    fn count_small_response(&mut self) {
        self.output.counting = Counting::All;
    }

    #[inline]
    fn hold_response(&mut self, memory: &ClientMemory) -> Result<(), Error> {
        self.output.hold(self.service, memory)
    }

    fn drop_response(&mut self) {
        self.output.response = None;
        self.output.held = None;
    }

    fn reach(&self) -> Reach {
        if self.is_on_demand() { Reach::OwnShard } else { Reach::AnyShard }
    }

    fn knows_kinds(&self) -> bool {
        S::BUILT_IN.knows_kinds
    }

    fn is_deletion(&self) -> bool {
        (S::BUILT_IN.is_deletion)(&self.request)
    }

    fn ignores_value(&self) -> bool {
        (S::BUILT_IN.ignores_value)(&self.request)
    }

    fn consumes(&self) -> bool {
        hint(|| self.service.consumes(&self.request))
    }

    fn take_events(&mut self) -> Option<Events> {
        self.output.events.take()
    }

    fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        transcode(S::NAME, || self.service.encode_request(&self.request, bytes))
    }

    fn encode_response(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let response = self.output.response.as_ref().expect("a request that succeeds has a response");
        transcode(S::NAME, || self.service.encode_response(response, bytes))
            .map_err(|error| after_run(error, self.is_read()))
    }

    fn take_response(&mut self, response: Bytes) -> Result<(), Error> {
        let response = transcode(S::NAME, || self.service.decode_response(response))
            .map_err(|error| after_run(error, self.is_read()))?;
        self.output.response = Some(response);
        self.output.held = None;
        // The other coordinator has published its events.
        self.output.events = None;
        Ok(())
    }

    fn answer(&mut self, result: Result<(), Error>, peering: &Peering, memory: &ClientMemory) {
        match self.client.take() {
            Some(Client::Peer(forwarder)) => {
                forwarder.answer(
                    &mut |bytes| result.clone().and_then(|()| self.encode_response(bytes)),
                    self.is_read(),
                    peering,
                );
            }
            Some(Client::Here(client)) => {
                if let Err(error) = result {
                    self.drop_response();
                    return client.receive((Err(error), None));
                }
                if self.output.held.is_none()
                    && let Err(refusal) = self.hold_response(memory)
                {
                    return client.receive((Err(no_room_for_answer(refusal, self.is_read())), None));
                }
                let response = self.output.response.take().expect("a request that succeeds has a response");
                client.receive((Ok(response), self.output.held.take()));
            }
            None => {}
        }
    }
}
