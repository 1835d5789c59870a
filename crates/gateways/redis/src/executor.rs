//! The executor: the service that runs commands for collections, and scripts: on the leader of a shard, or on a key's coordinator.
//!
//! It gets a batch of requests, and answers the first ones. A request is a whole command, and its response is the encoded reply. The client's node has checked the command and its named keys.
//! A request says the permissions of its client for all other keys, so no other gateway may reach this service.

mod codec;
pub(crate) mod effects;
mod host;
pub(crate) mod keyless;
pub(crate) mod local;
pub(crate) mod message;
mod redelivery;
mod table;
pub(crate) mod transfer;
pub(crate) mod words;

use std::sync::OnceLock;
use std::time::Duration;

use bytes::{Buf, Bytes};
use slipring_model::{Error, ErrorKind};
use slipring_node::{Builder, Internals, ServiceCommand};
use slipring_service::keyspace::{Indexer, KeyUse, Keyspace, Members};
use slipring_service::{Access, Cells, Consistency, Context, Service};
use slipring_types::{Client, Effects};
use smallvec::SmallVec;

use crate::spec::catalogue::Catalogue;
use crate::spec::{self, Spec};
use effects::Before;
use message::{Request, Response, ScriptNode, Task};
use table::Table;

/// The interval of the attempts of a blocked command without a wake-up, which an election or a lost message may have swallowed.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A batch ends after the command with which it has made so many steps, or has so many bytes of replies. So it delays other clients
/// little, and a receipt has room for its replies.
const BATCH_STEPS_MAX: u64 = 2048;
const BATCH_BYTES_MAX: usize = 64 * 1024;
/// In a strong bucket, the rest of a batch costs another commit.
const SHARD_BATCH_STEPS_MAX: u64 = 8192;

/// The room that a reply begins with. Most need no more.
const REPLY_BYTES: usize = 32;

/// The service for the requests of a node's own clients.
pub(crate) static EXECUTOR: Executor = Executor { node: OnceLock::new() };
/// The built-in commands. Set before a node has the service.
static TABLE: OnceLock<Table> = OnceLock::new();

pub(crate) struct Executor {
    /// For the scripts that peers send.
    node: OnceLock<ScriptNode>,
}

/// Lets a node run the requests that its peers send.
pub(crate) fn install(
    builder: Builder,
    catalogue_of: fn(&[ServiceCommand]) -> Option<&'static Catalogue>,
    keyless_of: fn(&Spec) -> Option<keyless::Keyless>,
) -> Builder {
    TABLE.get_or_init(|| {
        let strings: Vec<ServiceCommand> = ServiceCommand::all_of(&slipring_kv::KV).collect();
        Table::new(catalogue_of(&strings).expect("the built-in commands are valid"), keyless_of)
    });
    // A service must be static, and a process may have several nodes. Only weak references outlive a node here.
    let executor: &Executor = Box::leak(Box::new(Executor { node: OnceLock::new() }));
    builder.internal(executor).on_start(move |node| {
        executor
            .node
            .get_or_init(|| ScriptNode::of(node, catalogue_of(Internals::of(node).redis_commands())));
    })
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
        let mut responses = Vec::with_capacity(requests.len());
        // All replies of a batch share one buffer.
        let mut replies = Vec::with_capacity(REPLY_BYTES * (requests.len() + 1));
        let mut reply_lengths = SmallVec::<[usize; 16]>::new();
        let mut other_bytes = 0;
        for request in requests {
            let mut response = Response::default();
            let start = replies.len();
            run(request, requests.len(), keys, &mut response, &mut replies)?;
            reply_lengths.push(replies.len() - start);
            other_bytes += response.bytes();
            responses.push(response);
            if responses.len() == requests.len()
                || keys.steps() >= if keys.merges { BATCH_STEPS_MAX } else { SHARD_BATCH_STEPS_MAX }
                || replies.len() + other_bytes >= BATCH_BYTES_MAX
            {
                break;
            }
            keys.end_command();
        }
        let mut replies = Bytes::from(replies);
        for (response, length) in responses.iter_mut().zip(&reply_lengths) {
            response.reply = replies.split_to(*length);
        }
        Ok(responses)
    }

    fn is_script(&self, requests: &Vec<Request>) -> bool {
        requests.iter().any(|request| matches!(request.task, Task::Script(_)))
    }

    fn key_uses(&self, requests: &Vec<Request>) -> Vec<KeyUse> {
        let mut uses = Vec::with_capacity(requests.len());
        for Request { task, words, .. } in requests {
            match task {
                Task::Command { .. } => {
                    if let Some(command) = table().on_keys(words) {
                        command.handler.add_key_uses(words, &mut uses);
                    }
                }
                Task::Script(script) => {
                    for key in words.iter().take(script.keys) {
                        uses.push(KeyUse { key: key.clone(), members: Members::All });
                    }
                }
                Task::Transfer(_) => {
                    uses.extend(words.first().map(|key| KeyUse { key: key.clone(), members: Members::All }));
                }
                Task::ReadFunctions { .. } | Task::WriteFunctions { .. } => {}
            }
        }
        uses
    }

    fn merge(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
        slipring_kv::KV.merge(one, other)
    }

    fn response_bytes(&self, responses: &Vec<Response>) -> usize {
        responses.iter().map(Response::bytes).sum()
    }

    fn encode_request(&self, requests: &Vec<Request>, bytes: &mut Vec<u8>) -> Result<(), Error> {
        codec::encode_requests(requests, bytes);
        Ok(())
    }

    fn decode_request(&self, bytes: Bytes) -> Result<Vec<Request>, Error> {
        codec::decode_requests(&bytes, self.node.get())
    }

    fn encode_response(&self, responses: &Vec<Response>, bytes: &mut Vec<u8>) -> Result<(), Error> {
        codec::encode_responses(responses, bytes);
        Ok(())
    }

    fn decode_response(&self, bytes: Bytes) -> Result<Vec<Response>, Error> {
        codec::decode_responses(&bytes)
    }
}

fn table() -> &'static Table {
    TABLE.get().expect("a node has the service only after `install`")
}

fn run(
    request: &Request,
    batch_length: usize,
    keys: &Keyspace<'_>,
    response: &mut Response,
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    let mut effects = Effects::default();
    let before = match &request.task {
        Task::Command { reports_effects: true, .. } => {
            Some(Before::read(keys, spec::keys(table().catalogue.find(&request.words), &request.words)))
        }
        Task::Script(script) if script.reports_effects => {
            Some(Before::read(keys, request.words.iter().take(script.keys)))
        }
        _ => None,
    };
    match &request.task {
        &Task::Command {
            waiter, is_retry, is_limited, is_reported, redelivers, ref exempt_lists, ..
        } => {
            let command = table().on_keys(&request.words).ok_or_else(|| {
                Error::new(
                    ErrorKind::Invalid,
                    "the leader of the shard does not know the command; upgrade it",
                )
            })?;
            let client =
                Client { is_resp3: request.is_resp3, waiter, is_retry, is_limited, is_visible: None };
            let words = &request.words;
            if let Some(waiter) = waiter.filter(|_| redelivers) {
                let pop = redelivery::Pop { table: table(), keys, words, waiter, exempt_lists };
                pop.requeue_overdue()?;
                let start = reply.len();
                command.run(keys, words, &client, &mut effects, reply)?;
                response.unsent = pop.keep(reply.split_at(start).1)?.map(Box::new);
            } else {
                command.run(keys, words, &client, &mut effects, reply)?;
            }
            if is_reported {
                keys.separate_strings();
            }
        }
        Task::Script(script) => {
            effects = host::run_script(table(), keys, request, script, batch_length, response, reply)?
        }
        Task::Transfer(step) => effects.expires_at = step.run(table(), keys, &request.words, reply)?,
        Task::ReadFunctions { unless } => {
            let mut record = keys.own_record()?;
            response.version = record.try_get_u64().unwrap_or(0);
            if response.version != *unless {
                reply.extend_from_slice(&record);
            }
        }
        Task::WriteFunctions { instead_of, payload } => {
            response.version = keys.own_record()?.try_get_u64().unwrap_or(0);
            if response.version == *instead_of {
                keys.put_own_record([&(instead_of + 1).to_be_bytes()[..], payload].concat().into());
            }
        }
    }
    response.effects = before.map(|before| before.effects(keys)).unwrap_or_default();
    response.hits = effects.hits;
    response.misses = effects.misses;
    response.expires_at = effects.expires_at;
    response.blocked = effects.blocked.map(|blocked| (blocked.timeout_ms, blocked.again));
    Ok(())
}
