//! The executor: the service that runs commands for collections, and scripts: on the leader of a shard, or on a key's coordinator.
//!
//! It gets a batch of requests, and answers the first ones. A request is a whole command, and its response is the encoded reply. The client's node has checked the command and its named keys.
//! A request says the permissions of its client for all other keys, so no other gateway may reach this service.

mod host;
pub(crate) mod local;
pub(crate) mod message;

use std::sync::OnceLock;
use std::time::Duration;

use bytes::{Buf, Bytes};
use slipring_model::{Error, ErrorKind};
use slipring_service::keyspace::{Indexer, KeyUse, Keyspace, Members};
use slipring_service::{Access, Cells, Consistency, Context, Service};
use slipring_types::{Client, Effects};

use crate::spec::catalogue::Catalogue;
use crate::spec::keys;
use message::{Request, Response, Task};

/// The interval of the attempts of a blocked command without a wake-up, which an election or a lost message may have swallowed.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A batch ends after the command with which it has made so many steps, or has so many bytes of replies. So it delays other clients
/// little, and a receipt has room for its replies.
const BATCH_STEPS_MAX: u64 = 2048;
const BATCH_BYTES_MAX: usize = 64 * 1024;

pub(crate) static EXECUTOR: Executor = Executor { catalogue: OnceLock::new() };

pub(crate) struct Executor {
    /// The built-in commands. Set before a node has the service.
    pub(crate) catalogue: OnceLock<&'static Catalogue>,
}

impl Service for Executor {
    type Request = Vec<Request>;
    type Response = Vec<Response>;

    const NAME: &'static str = "redis commands";
    const NEEDS: Consistency = Consistency::Linearizable;
    const SHARES: Option<&'static str> = Some("kv");
    const IS_ON_DEMAND: bool = true;
    const INDEXER: Option<Indexer> = Some(slipring_types::index);

    fn access(&self, requests: &Vec<Request>) -> Access {
        if requests.iter().all(|request| request.is_read) { Access::Read } else { Access::ReadModifyWrite }
    }

    fn execute(&self, _: &Context, _: Vec<Request>, _: &mut Cells<'_>) -> Vec<Response> {
        unreachable!("a service that finds its own keys gets no cells")
    }

    fn execute_on_demand(
        &self,
        requests: &Vec<Request>,
        keys: &Keyspace<'_>,
    ) -> Result<Vec<Response>, Error> {
        let (mut responses, mut bytes) = (Vec::with_capacity(requests.len()), 0);
        for request in requests {
            let response = self.run(request, keys)?;
            bytes += response.bytes();
            responses.push(response);
            if responses.len() == requests.len()
                || keys.steps() >= BATCH_STEPS_MAX
                || bytes >= BATCH_BYTES_MAX
            {
                break;
            }
            keys.end_command();
        }
        Ok(responses)
    }

    fn key_uses(&self, requests: &Vec<Request>) -> Vec<KeyUse> {
        requests.iter().flat_map(|request| self.uses_of(request)).collect()
    }

    fn merge(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
        slipring_kv::KV.merge(one, other)
    }

    fn response_bytes(&self, responses: &Vec<Response>) -> usize {
        responses.iter().map(Response::bytes).sum()
    }
}

impl Executor {
    fn run(&self, request: &Request, keys: &Keyspace<'_>) -> Result<Response, Error> {
        let catalogue = self.catalogue.get().expect("a node has the service only after that");
        let (mut response, mut effects, mut reply) =
            (Response::default(), Effects::default(), Vec::with_capacity(32));
        match &request.task {
            Task::Command { waiter, is_retry, is_limited } => {
                let client = Client {
                    is_resp3: request.is_resp3,
                    waiter: *waiter,
                    is_retry: *is_retry,
                    is_limited: *is_limited,
                };
                let words = request.words.iter().cloned().collect();
                if !host::run_on_keys(
                    catalogue.find(&words),
                    keys,
                    (&words, client),
                    &mut effects,
                    &mut reply,
                )? {
                    return Err(Error::new(
                        ErrorKind::Invalid,
                        "the leader of the shard does not know the command; upgrade it",
                    ));
                }
            }
            Task::Script(script) => host::run_script(
                catalogue,
                keys,
                (request, script),
                (&mut response, &mut effects),
                &mut reply,
            )?,
            Task::ReadFunctions { unless } => {
                let record = keys.own_record()?;
                response.version = record.clone().try_get_u64().unwrap_or(0);
                reply.extend(
                    record
                        .get(size_of::<u64>()..)
                        .filter(|_| response.version != *unless)
                        .unwrap_or_default(),
                );
            }
            Task::WriteFunctions { instead_of, payload } => {
                response.version = keys.own_record()?.try_get_u64().unwrap_or(0);
                if response.version == *instead_of {
                    keys.put_own_record([&(instead_of + 1).to_be_bytes()[..], payload].concat().into());
                }
            }
        }
        let Effects { hits, misses, expires_at, blocked } = effects;
        let blocked = blocked.map(|blocked| (blocked.timeout_ms, blocked.again));
        Ok(Response { reply: Bytes::from(reply), hits, misses, expires_at, blocked, ..response })
    }

    fn uses_of(&self, request: &Request) -> Vec<KeyUse> {
        let catalogue = self.catalogue.get().expect("a node has the service only after that");
        let using =
            |members: Members| move |key: &Bytes| KeyUse { key: key.clone(), members: members.clone() };
        match &request.task {
            Task::Command { .. } => {
                let words = request.words.iter().cloned().collect();
                let spec = catalogue.find(&words);
                match spec.typed {
                    Some(typed) => slipring_types::key_uses(typed, &words),
                    None if matches!(spec.name.as_str(), "del" | "unlink") => {
                        keys(spec, &words).map(using(Members::Replaced)).collect()
                    }
                    None => keys(spec, &words).map(using(Members::Named(Vec::new()))).collect(),
                }
            }
            Task::Script(script) => request.words.iter().take(script.keys).map(using(Members::All)).collect(),
            Task::ReadFunctions { .. } | Task::WriteFunctions { .. } => Vec::new(),
        }
    }
}
