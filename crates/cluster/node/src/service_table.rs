//! The services of a node for gateways, which know a service only by its name.
//!
//! JSON requests and Redis commands become typed requests here.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use serde::de::DeserializeOwned;
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind, Position};
use slipring_requests::{
    Address, Arrival, CallOptions, Commands, Delivery, Requests, Services, Transaction, Turn,
};
use slipring_ring::{ServiceList, ServiceVersions};
use slipring_service::{
    Consistency, Footprint, Lookup, RedisCall, RedisCommand, RedisReply, RedisRequest, Service, redis_flags,
};
use slipring_tasks::{LARGE_BYTES, run_for};

type Answer<R> = BoxFuture<'static, Result<R, Error>>;
/// Runs a JSON request on a key of a bucket.
type JsonCall =
    dyn Fn(&Arc<Requests>, (BucketId, Bytes), (&[u8], CallOptions)) -> Answer<Bytes> + Send + Sync;

/// All services of a node.
#[derive(Clone, Default)]
pub(crate) struct ServiceTable {
    of_peers: Services,
    json: BTreeMap<&'static str, Arc<JsonCall>>,
    commands: Vec<ServiceCommand>,
    /// The names of the services' own buckets, by service.
    own_buckets: BTreeMap<&'static str, &'static str>,
    /// The consistency that each service needs.
    needs: BTreeMap<&'static str, Consistency>,
    pub(crate) versions: ServiceList,
    /// A name that two services share.
    duplicate: Option<&'static str>,
}

/// A Redis command of a service, without the types of the service.
#[derive(Clone)]
pub struct ServiceCommand {
    /// The name in lower case.
    pub name: &'static str,
    /// The arguments in the notation of the Redis manual.
    pub arguments: &'static str,
    /// One sentence for `COMMAND DOCS`.
    pub summary: &'static str,
    /// The first version with this command.
    pub since: &'static str,
    /// The properties of the command.
    pub flags: redis_flags::Flags,
    /// The name of the service.
    pub service: &'static str,
    /// The bucket of the service for clients that name none.
    pub own_bucket: Option<&'static str>,
    /// The service with which it shares strong buckets.
    pub(crate) shares: Option<&'static str>,
    /// The places of the command and its service in memory, which tell it from all others of the process.
    pub id: (usize, usize),
    runner: Arc<dyn Runner>,
}

/// The reply of a service to a Redis command on one key.
pub struct RedisOutcome {
    /// The reply.
    pub reply: RedisReply,
    /// Whether the key has a value, if the request has looked at it.
    pub lookup: Option<Lookup>,
}

/// The reply to a Redis command on one key, now or later.
pub type RedisAnswer = Delivery<RedisOutcome>;

/// The target of a Redis command of a service.
pub struct RedisTarget<'t> {
    /// The bucket.
    pub bucket: BucketId,
    /// The options of a request without a transaction.
    pub options: &'t CallOptions,
    /// The transaction that gets the request.
    pub transaction: Option<&'t mut Transaction>,
    /// The turn that gets a request without a transaction.
    pub turn: Option<RedisTurn<'t>>,
}

/// The place of a Redis command in a turn.
pub struct RedisTurn<'t> {
    /// The turn.
    pub turn: &'t mut Turn<RedisOutcome>,
    /// The layout and the time for the command.
    pub arrival: &'t Arrival,
    /// As in [`Address`].
    pub position: Option<Position>,
}

/// Runs one Redis command.
trait Runner: Send + Sync {
    fn run(&self, requests: &Arc<Requests>, target: RedisTarget<'_>, call: &RedisCall<'_>) -> RedisAnswer;

    fn is_search(&self, call: &RedisCall<'_>) -> bool;
}

/// A command with its service.
struct Bound<S: Service> {
    service: &'static S,
    command: &'static RedisCommand<S>,
}

impl ServiceTable {
    pub(crate) fn add<S: Service>(&mut self, service: &'static S) {
        self.of_peers.add(service);
        let json: Arc<JsonCall> =
            Arc::new(move |requests: &Arc<Requests>, at, request: (&[u8], CallOptions)| {
                call_json(requests, service, at, request)
            });
        if self.json.insert(S::NAME, json).is_some() {
            self.duplicate = Some(S::NAME);
        }
        self.note_versions::<S>();
        self.own_buckets.extend(S::BUCKET.map(|bucket| (S::NAME, bucket)));
        self.needs.insert(S::NAME, S::NEEDS);
        self.commands.extend(ServiceCommand::all_of(service));
    }

    /// Adds a service that only gateways call.
    pub(crate) fn add_internal<S: Service>(&mut self, service: &'static S) {
        self.of_peers.add(service);
        self.note_versions::<S>();
    }

    pub(crate) fn add_commands<C: Commands>(
        &mut self,
        decode: impl Fn(&Bytes) -> Result<C, Error> + Send + Sync + 'static,
    ) {
        self.of_peers.add_commands(decode);
        self.versions.insert(C::NAME.to_owned(), ServiceVersions { version: 0, min_version: 0 });
    }

    fn note_versions<S: Service>(&mut self) {
        self.versions
            .insert(S::NAME.to_owned(), ServiceVersions { version: S::VERSION, min_version: S::MIN_VERSION });
    }

    pub(crate) fn add_unless_named<S: Service>(&mut self, service: &'static S) {
        if !self.json.contains_key(S::NAME) {
            self.add(service);
        }
    }

    /// Fails if two services have the same name, or if one would refuse its own version.
    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some((name, _)) = self.versions.iter().find(|(_, stated)| stated.min_version > stated.version)
        {
            return Err(format!("the service \"{name}\" has a MIN_VERSION above its VERSION; lower it"));
        }
        self.duplicate.map_or(Ok(()), |name| Err(format!("two services are called \"{name}\"; rename one")))
    }

    /// The services for requests that peers forward.
    pub(crate) fn of_peers(&self) -> Services {
        self.of_peers.clone()
    }

    pub(crate) fn own_bucket(&self, service: &str) -> Option<&'static str> {
        self.own_buckets.get(service).copied()
    }

    /// Whether some service finds its own bucket by this name.
    pub(crate) fn is_own_bucket(&self, name: &str) -> bool {
        self.own_buckets.values().any(|own| *own == name)
    }

    /// The policy of a new bucket of a service, if nobody chooses one.
    ///
    /// Only a service that asks for quorums gets them. Any other may lose one of two concurrent writes there.
    pub(crate) fn default_policy(&self, service: &str) -> BucketPolicy {
        let wants_quorums = self.needs.get(service) == Some(&Consistency::Quorum);
        let preset = if wants_quorums { BucketPolicy::durable() } else { BucketPolicy::strong() };
        BucketPolicy { service: service.to_owned(), ..preset }
    }

    pub(crate) fn commands(&self) -> &[ServiceCommand] {
        &self.commands
    }

    pub(crate) fn call_json(
        &self,
        requests: &Arc<Requests>,
        service: &str,
        at: (BucketId, Bytes),
        request: (&[u8], CallOptions),
    ) -> Answer<Bytes> {
        if let Some(call) = self.json.get(service) {
            return call(requests, at, request);
        }
        let names: Vec<_> = self.json.keys().copied().collect();
        fail(
            ErrorKind::Invalid,
            format!("this node runs no service of that name; it runs {}", names.join(", ")),
        )
    }
}

impl ServiceCommand {
    /// All Redis commands of a service.
    pub fn all_of<S: Service>(service: &'static S) -> impl Iterator<Item = Self> {
        service.redis_commands().iter().map(|command| Self::of(service, command))
    }

    fn of<S: Service>(service: &'static S, command: &'static RedisCommand<S>) -> Self {
        let RedisCommand { name, arguments, summary, since, flags, .. } = *command;
        let id = (std::ptr::from_ref(command).addr(), std::ptr::from_ref(service).addr());
        let runner = Arc::new(Bound { service, command });
        let own_bucket = S::BUCKET;
        Self {
            name,
            arguments,
            summary,
            since,
            flags,
            service: S::NAME,
            own_bucket,
            shares: S::BUILT_IN.shares,
            id,
            runner,
        }
    }

    /// Whether a call of the command searches for the first cells of its key. No transaction can contain one.
    #[must_use]
    pub fn is_search(&self, arguments: &[Bytes]) -> bool {
        arguments.split_first().is_some_and(|(key, rest)| {
            // The time has no influence on the cells that a request uses.
            self.runner.is_search(&RedisCall::new(key, rest, &|| 0))
        })
    }

    #[inline(always)]
    pub(crate) fn call(
        &self,
        requests: &Arc<Requests>,
        target: RedisTarget<'_>,
        arguments: &[Bytes],
    ) -> RedisAnswer {
        let Some((key, rest)) = arguments.split_first() else {
            return RedisAnswer::Ready(Err(Error::new(ErrorKind::Invalid, "the key is missing")));
        };
        // A time to live counts from the same time at which the request runs.
        let arrival = target.turn.as_ref().map(|turn| turn.arrival);
        let now_ms = || arrival.map_or_else(|| requests.local.peering.time.agreed_ms(), Arrival::agreed_ms);
        let is_strong = match arrival {
            Some(arrival) => arrival.is_strong(target.bucket),
            None => requests.local.routing.load().is_strong(target.bucket),
        };
        self.runner.run(requests, target, &RedisCall::new(key, rest, &now_ms).with_strong(is_strong))
    }
}

impl<S: Service> Bound<S> {
    /// Runs a function of the service's author. If it panics, only its command fails.
    #[inline(always)]
    fn contain<R>(&self, run: impl FnOnce() -> R) -> Result<R, Error> {
        catch_unwind(AssertUnwindSafe(run)).map_err(|_| panicked(self.command.name, S::NAME))
    }

    #[inline(always)]
    fn outcome(
        &self,
        response: S::Response,
        reply: impl FnOnce(S::Response) -> RedisReply,
    ) -> Result<RedisOutcome, Error> {
        let bytes = self.service.response_bytes(&response);
        let convert = |response: S::Response| {
            self.contain(|| RedisOutcome { lookup: self.service.lookup(&response), reply: reply(response) })
        };
        if bytes < LARGE_BYTES { convert(response) } else { run_for(bytes, || convert(response)) }
    }
}

impl<S: Service> Runner for Bound<S> {
    fn run(&self, requests: &Arc<Requests>, target: RedisTarget<'_>, call: &RedisCall<'_>) -> RedisAnswer {
        let RedisTarget { bucket, options, transaction, turn } = target;
        let (request, reply) = match self.contain(|| (self.command.run)(call)) {
            Ok(Ok(RedisRequest { request, reply })) => (request, reply),
            Ok(Err(reply)) => return RedisAnswer::Ready(Ok(RedisOutcome { reply, lookup: None })),
            Err(error) => return RedisAnswer::Ready(Err(error)),
        };
        let (service, key, command) = (self.service, call.key, self.command);
        let finish = move |response| Self { service, command }.outcome(response, reply);
        match (transaction, turn) {
            (Some(transaction), _) => {
                let answer = transaction.add(service, key.clone(), request);
                if let Some(start_ms) = call.ttl_start_ms() {
                    transaction.last_counts_from(start_ms);
                }
                Delivery::of(answer, finish)
            }
            (None, Some(RedisTurn { turn, arrival, position })) => {
                let address = Address { arrival, bucket, key, position, options };
                let request = Cow::Owned(request);
                slipring_requests::call_in_batch(turn, service, address, request, call.ttl_start_ms(), finish)
            }
            (None, None) => Delivery::of(
                slipring_requests::call(
                    requests,
                    service,
                    bucket,
                    key,
                    request,
                    options,
                    call.ttl_start_ms(),
                ),
                finish,
            ),
        }
    }

    fn is_search(&self, call: &RedisCall<'_>) -> bool {
        let request = self.contain(|| (self.command.run)(call));
        let Ok(Ok(RedisRequest { request, .. })) = request else { return false };
        matches!(self.service.footprint(&request), Footprint::First(_))
            || self.service.query(&request).is_some()
    }
}

#[cold]
fn panicked(command: &str, service: &str) -> Error {
    let message = format!(
        "the Redis command \"{command}\" of the service \"{service}\" panicked; the log of the node has the panic's message"
    );
    Error::new(ErrorKind::Internal, message)
}

fn fail<R: Send + 'static>(kind: ErrorKind, message: String) -> Answer<R> {
    Box::pin(ready(Err(Error::new(kind, message))))
}

/// Reads JSON that has no field which its type would drop. The client may know a later version of the service.
fn read_whole<T: DeserializeOwned>(json: &[u8]) -> Result<T, serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let mut unread = None;
    let mut note = |path: serde_ignored::Path<'_>| _ = unread.get_or_insert_with(|| path.to_string());
    let request =
        serde_ignored::deserialize(&mut reader, &mut note as &mut dyn FnMut(serde_ignored::Path<'_>))?;
    reader.end()?;
    match unread {
        None => Ok(request),
        Some(path) => {
            Err(serde::de::Error::custom(format_args!("its version on this node has no field `{path:.100}`")))
        }
    }
}

fn call_json<S: Service>(
    requests: &Arc<Requests>,
    service: &'static S,
    (bucket, key): (BucketId, Bytes),
    (request, options): (&[u8], CallOptions),
) -> Answer<Bytes> {
    let request = match read_whole(request) {
        Ok(request) => request,
        Err(error) => {
            let message =
                format!("this is no request of the service \"{}\": {error}; nothing was done", S::NAME);
            return fail(ErrorKind::Invalid, message);
        }
    };
    let call = slipring_requests::call(requests, service, bucket, &key, request, &options, None);
    Box::pin(async move {
        let response = call.await?;
        let json = serde_json::to_vec(&response).map_err(|error| {
            let message = format!(
                "the service \"{}\" ran the request, but its response has no JSON form: {error}",
                S::NAME
            );
            Error::new(ErrorKind::Internal, message)
        })?;
        Ok(json.into())
    })
}
