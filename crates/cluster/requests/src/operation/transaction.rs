//! A transaction on its way: the requests that run together, as one operation.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, limits};
use slipring_peering::Peering;
use slipring_service::{Access, Found, Scope};

use crate::operation::events::Events;
use crate::operation::forwarder::Forwarder;
use crate::operation::needs::OnDemand;
use crate::operation::{Operation, Steps, after_run, encoded};
use slipring_clients::ClientMemory;
use slipring_clients::Waiting;
use tokio::sync::oneshot;

/// The most requests of a transaction in a batch.
const BATCHED_STEPS_MAX: usize = 32;

const LARGE_RESPONSE: &str = "the transaction was run, but its responses do not fit into one message between nodes: \
                              read less in one transaction";

/// The requests of a transaction that runs.
pub(crate) struct QuorumTransaction {
    pub(crate) steps: Steps,
    /// Present if they run on a keyspace.
    pub(crate) on_demand: Option<OnDemand>,
    /// The events of such a run.
    pub(crate) events: Events,
    pub(crate) is_all_or_none: bool,
    /// Without one, each request answers its own client.
    owner: Option<Owner>,
    /// Present for a client of this node.
    pub(crate) _waiting: Option<Waiting>,
}

/// Receives the outcome of a whole transaction.
pub(crate) enum Owner {
    /// The peer that has forwarded it.
    Peer(Forwarder),
    /// A search, which gets the requests back because it may run them again.
    Search(oneshot::Sender<(Steps, Result<(), Error>)>),
}

/// All requests with their keys, for the coordinator. The name of their service follows, if it is not that of the bucket.
#[derive(Serialize, Deserialize)]
pub(crate) struct Encoded {
    /// The key, the request, and the cells that its search has found.
    pub(crate) requests: Vec<(Bytes, Bytes, Option<Found>)>,
    pub(crate) is_all_or_none: bool,
}

impl QuorumTransaction {
    pub(crate) fn new(steps: Steps, is_all_or_none: bool, owner: Option<Owner>) -> Self {
        let on_demand = OnDemand::of(&steps);
        Self { steps, on_demand, events: Events::new(), is_all_or_none, owner, _waiting: None }
    }

    /// Whether it can join a batch. A query needs the order of its key first, and many steps would delay the other requests.
    pub(crate) fn fits_batch(&self) -> bool {
        self.steps.len() <= BATCHED_STEPS_MAX && self.steps.iter().all(|step| step.found().is_none())
    }
}

impl Operation for QuorumTransaction {
    fn key(&self) -> &Bytes {
        self.steps.first().expect("a transaction has a request").key()
    }

    fn scope(&self) -> Scope {
        let mut all = Scope::default();
        for step in &self.steps {
            let scope = step.scope();
            all.names.push(step.key().clone());
            all.names.extend(scope.names);
            all.whole.extend(scope.whole);
        }
        if let Some(on_demand) = &self.on_demand {
            all.names.extend(on_demand.uses.names());
        }
        all.names.retain(|name| name != self.key());
        for names in [&mut all.names, &mut all.whole] {
            names.sort_unstable();
            names.dedup();
        }
        all
    }

    fn access(&self) -> Access {
        Access::ReadModifyWrite
    }

    fn is_read(&self) -> bool {
        self.steps.iter().all(|step| step.is_read())
    }

    fn is_script(&self) -> bool {
        self.steps.iter().any(|step| step.is_script())
    }

    fn take_events(&mut self) -> Option<Events> {
        for events in self.steps.iter_mut().filter_map(|step| step.take_events()) {
            self.events.extend(events);
        }
        (!self.events.is_empty()).then(|| std::mem::take(&mut self.events))
    }

    fn as_transaction(&mut self) -> Option<&mut Self> {
        Some(self)
    }

    fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let mut requests = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            requests.push((step.key().clone(), encoded(|bytes| step.encode(bytes))?, step.found().cloned()));
        }
        postcard::to_extend(&Encoded { requests, is_all_or_none: self.is_all_or_none }, &mut *bytes)
            .expect("requests are bytes");
        if let Some(first) = self.steps.first().filter(|_| self.on_demand.is_some()) {
            bytes.extend_from_slice(first.service().as_bytes());
        }
        Ok(())
    }

    fn encode_response(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let responses = self.steps.iter().map(|step| encoded(|bytes| step.encode_response(bytes)));
        let responses: Vec<Bytes> =
            responses.collect::<Result<_, _>>().map_err(|error| after_run(error, self.is_read()))?;
        let start = bytes.len();
        postcard::to_extend(&responses, &mut *bytes).expect("responses are bytes");
        match bytes.len() - start {
            ..=limits::TRANSACTION_BYTES_MAX => Ok(()),
            _ => Err(Error::new(ErrorKind::OutcomeUnknown, LARGE_RESPONSE)),
        }
    }

    fn take_response(&mut self, response: Bytes) -> Result<(), Error> {
        let responses: Vec<Bytes> = postcard::from_bytes(&response).unwrap_or_default();
        if responses.len() != self.steps.len() {
            let message = "a peer ran the transaction, but sent an invalid response";
            return Err(Error::new(ErrorKind::OutcomeUnknown, message));
        }
        // The other coordinator has published its events.
        self.events.clear();
        let is_read = self.is_read();
        let mut steps = self.steps.iter_mut().zip(responses);
        let taken = steps.try_for_each(|(step, response)| step.take_response(response));
        taken.map_err(|error| after_run(error, is_read))
    }

    fn answer(&mut self, result: Result<(), Error>, peering: &Peering, memory: &ClientMemory) {
        match self.owner.take() {
            // A search that is gone needs no answer.
            Some(Owner::Search(search)) => drop(search.send((std::mem::take(&mut self.steps), result))),
            Some(Owner::Peer(forwarder)) => {
                forwarder.answer(
                    &mut |bytes| result.clone().and_then(|()| self.encode_response(bytes)),
                    self.is_read(),
                    peering,
                );
            }
            None => self.steps.drain(..).for_each(|mut step| step.answer(result.clone(), peering, memory)),
        }
    }
}
