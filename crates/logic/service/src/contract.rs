//! The contract between an application and the platform.
//!
//! Invariant: `execute` is deterministic: time and randomness come from the context alone.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use slipring_model::limits::SUBKEY_BYTES_MAX;
use slipring_model::{BucketPolicy, Error};

use crate::order::{Rules, Search};
use crate::{BuiltIn, Cells, Envelope, KeyEvent, Lookup, Query, RedisCommand, codec};

/// How a request uses the cell of its key; it decides which messages the request costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Changes nothing, and fails if it tries to. Sees every write that was acknowledged before it.
    Read,
    /// Changes the cell without a look at its value, so no read from other replicas precedes it. Fails if it reads the value.
    BlindWrite,
    /// Reads before it writes. The first healthy replica of the key reads a quorum first.
    ReadModifyWrite,
}

/// The cells that a request reads, besides the header of its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Footprint {
    /// None.
    #[default]
    Header,
    /// Those with these subkeys. Each has at most 4096 bytes.
    Subkeys(Vec<Bytes>),
    /// All. The request fails if they have more than 80 MiB together.
    All,
    /// The first ones in the order of [`Service::sort_key`]. The request finds them with [`Cells::found`], and may also change
    /// them. The replicas may need some more cells, and all of them together have at most 80 MiB.
    First(Search),
    /// The values of these keys, which need the hash tag of the request's key unless the bucket is strong. The request uses them with [`Cells::other`]. If
    /// the request's own key is among them, it is there to be read.
    Keys(Vec<Bytes>),
}

/// How much a read knows of the writes before it. Buckets have it, and services need it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Consistency {
    /// A read may miss acknowledged writes for a short time, as in a cache.
    #[default]
    Eventual,
    /// A read sees every write that was acknowledged before it.
    Quorum,
    /// Requests on a key run one after the other, as if there was one copy. Strong buckets have this.
    Linearizable,
}

impl Consistency {
    /// That of the buckets with this policy.
    #[must_use]
    pub fn of(policy: &BucketPolicy) -> Self {
        let quorum = policy.quorum(policy.replicas);
        if policy.is_strong() {
            Self::Linearizable
        } else if u16::from(quorum.r) + u16::from(quorum.w) > quorum.n.into() && !policy.is_sloppy() {
            Self::Quorum
        } else {
            Self::Eventual
        }
    }
}

/// The only source of time and randomness for a service.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// The Unix time in milliseconds when the request was coordinated.
    pub now_ms: u64,
    /// A number drawn for this request.
    pub random: u64,
    /// Milliseconds until a value expires if its request sets no expiry; the bucket's policy.
    pub default_ttl_ms: Option<u64>,
    /// Whether the client gets all concurrent values and not only the latest.
    pub keeps_siblings: bool,
}

/// An application: one deterministic function over the cell of a key.
///
/// A request does not contain its key: the caller names the key, so every gateway can address a service in the same way.
pub trait Service: Send + Sync + 'static {
    /// A client's request.
    type Request: Serialize + DeserializeOwned + Clone + Send + Sync + 'static;
    /// The answer to it.
    type Response: Serialize + DeserializeOwned + Send + Sync + 'static;

    /// The name buckets use in their policy.
    const NAME: &'static str;

    /// Rises whenever the service learns a request. A program sends that request once `Node::service_version` says that all
    /// members have the version.
    const VERSION: u32 = 0;

    /// The oldest version that can read what this one stores. Once all members have run this version, an older one than that does
    /// not start any more.
    const MIN_VERSION: u32 = 0;

    /// The consistency that the service needs. A bucket with less is refused when it is created.
    const NEEDS: Consistency = Consistency::Eventual;

    /// The bucket for clients that name none. The first request for it, through any gateway, creates it with three
    /// copies on disk. It is strong, unless [`Self::NEEDS`] is [`Consistency::Quorum`].
    ///
    /// Redis clients use it while they have selected a bucket of another service.
    const BUCKET: Option<&'static str> = None;

    /// Whether the service combines concurrent values itself, with [`Cells::siblings`]. None of them goes to the conflict journal then.
    const READS_SIBLINGS: bool = false;

    /// Whether the value of each key is an [`Envelope`], with an alarm and an outbox beside the state.
    ///
    /// The service needs a [`BUCKET`](Self::BUCKET) and [`Consistency::Linearizable`]. Alarms and outboxes rest in any other bucket,
    /// such as a restored copy.
    const HAS_ALARMS: bool = false;

    /// Whether an [`Envelope`] stores a state of over 16 KiB in the cells of its key, so that a write logs only the parts that it changes.
    ///
    /// The service must then use no cells itself, and keep the default [`footprint`](Self::footprint).
    const HAS_STATE_IN_PIECES: bool = false;

    /// Reserved for the services of Slipring itself. Its type is not exported.
    const BUILT_IN: BuiltIn<Self::Request, Self::Response> = BuiltIn::NONE;

    /// How a request uses its cell.
    fn access(&self, request: &Self::Request) -> Access;

    /// Whether a request works off stored data, as a lease on a message does. A strong bucket accepts such a request while its
    /// disks are full, even if it adds bytes. A request that only deletes or shortens values needs no such mark.
    fn consumes(&self, request: &Self::Request) -> bool {
        let _ = request;
        false
    }

    /// The cells that a request reads. A request that reads or changes subkeys needs them here.
    ///
    /// Such a request first reads the cells from a quorum, also if its access is `BlindWrite`.
    /// The footprint depends on the request alone, so a client chooses the subkeys of new cells.
    fn footprint(&self, request: &Self::Request) -> Footprint {
        let _ = request;
        if Self::HAS_STATE_IN_PIECES { Footprint::All } else { Footprint::Header }
    }

    /// The query of a request that counts, ranks or pages through the cells of its key, besides its footprint.
    ///
    /// The answers take about the same time for any number of cells, after a node has read them once. In a transaction, the request
    /// reads all cells of its key instead, as with [`Footprint::All`].
    fn query(&self, request: &Self::Request) -> Option<Query> {
        let _ = request;
        None
    }

    /// Answers a request, changing the cell through `cells`.
    fn execute(&self, context: &Context, request: Self::Request, cells: &mut Cells<'_>) -> Self::Response;

    /// Runs when the alarm of a key is due, as a write on the leader of its shard. The alarm is already removed from `envelope`,
    /// which the node stores afterwards.
    ///
    /// It is deterministic like `execute`. It may run several times for one alarm, but only one run takes effect.
    ///
    /// # Errors
    /// After an error or a panic, the key is unchanged, and the alarm runs again after a backoff.
    fn wake(&self, context: &Context, envelope: &mut Envelope<'_>) -> Result<(), Error> {
        let _ = (context, envelope);
        Ok(())
    }

    /// Merges two values that different replicas wrote to one cell at the same time. Without this rule, the latest is the
    /// value of the cell.
    ///
    /// The result must not depend on the order of the values, or on how often one of them is merged.
    fn merge(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
        let _ = (one, other);
        None
    }

    /// The bytes by which the cells of a key are sorted. A cell without them is in no search.
    ///
    /// The value is that of [`Cells::at`]. Numbers sort correctly in big-endian form. Only the first 4096 bytes count. If the
    /// service merges values, the result needs the sort key of one of them.
    fn sort_key(&self, subkey: &[u8], value: &[u8]) -> Option<Bytes> {
        let _ = (subkey, value);
        None
    }

    /// Whether the request contains an absolute time at which something expires. If the nodes' clocks disagree, a quorum
    /// bucket refuses such requests. A time that is only stored does not count.
    fn names_time(&self, request: &Self::Request) -> bool {
        let _ = request;
        false
    }

    /// The longest lease or delay that a request stores inside its values, in milliseconds. A shard whose clock is behind
    /// makes no step forward during that time. It finds the expiry of a cell by itself.
    fn lease_ms(&self, request: &Self::Request) -> Option<u64> {
        let _ = request;
        None
    }

    /// Moves the deadline in a request by some milliseconds. The leader of a shard calls this if another node has computed
    /// the deadline from a TTL, so that the TTL counts on the shard's clock.
    fn shift_deadline(&self, request: &mut Self::Request, by_ms: i64) {
        let _ = (request, by_ms);
    }

    /// How many bytes a response holds outside of its own value, such as those of a string. They count as memory of
    /// clients while the response waits for its client.
    fn response_bytes(&self, response: &Self::Response) -> usize {
        let _ = response;
        0
    }

    /// Whether the key of a response has a value, if its request has looked at it. Redis clients get their statistics and
    /// client-side caching from it.
    fn lookup(&self, response: &Self::Response) -> Option<Lookup> {
        let _ = response;
        None
    }

    /// The events of a request that has run on `key`, for clients that watch keys. `cells` has the values before the
    /// request, and its changes. Called only while clients receive events. The platform itself reports expired keys.
    fn events(
        &self,
        key: &Bytes,
        (request, response): (&Self::Request, &Self::Response),
        cells: &mut Cells<'_>,
    ) -> Vec<KeyEvent> {
        let _ = (key, request, response, cells);
        Vec::new()
    }

    /// The Redis commands that call this service.
    fn redis_commands(&self) -> &'static [RedisCommand<Self>]
    where
        Self: Sized,
    {
        &[]
    }

    /// Encodes a request for another node, and appends it to `bytes`.
    ///
    /// # Errors
    /// `Invalid` if serde cannot write the request, or read it back.
    fn encode_request(&self, request: &Self::Request, bytes: &mut Vec<u8>) -> Result<(), Error> {
        if const { Self::BUILT_IN.has_plain_types } {
            return codec::encode_plain_request(Self::NAME, request, bytes);
        }
        codec::encode_request(Self::NAME, request, bytes)
    }

    /// Decodes a request from another node.
    ///
    /// # Errors
    /// `Invalid` if the bytes are not a request that this version reads whole. Another node may then run it.
    fn decode_request(&self, bytes: Bytes) -> Result<Self::Request, Error> {
        if const { Self::BUILT_IN.has_plain_types } {
            return codec::decode_plain_request(Self::NAME, &bytes);
        }
        codec::decode_request(Self::NAME, &bytes)
    }

    /// Encodes a response for another node, and appends it to `bytes`.
    ///
    /// # Errors
    /// `Invalid` if serde cannot write the response, or read it back.
    fn encode_response(&self, response: &Self::Response, bytes: &mut Vec<u8>) -> Result<(), Error> {
        if const { Self::BUILT_IN.has_plain_types } {
            return codec::encode(Self::NAME, response, bytes);
        }
        codec::encode_response(Self::NAME, response, bytes)
    }

    /// Decodes a response from another node.
    ///
    /// # Errors
    /// `Invalid` if the bytes are not a response that this version supports.
    fn decode_response(&self, bytes: Bytes) -> Result<Self::Response, Error> {
        if const { Self::BUILT_IN.has_plain_types } {
            return codec::decode(Self::NAME, &bytes);
        }
        codec::decode_response(Self::NAME, &bytes)
    }
}

/// A rule that panics counts as absent for that cell.
impl<S: Service> Rules for S {
    fn merged(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
        catch_unwind(AssertUnwindSafe(|| self.merge(one, other))).unwrap_or_default()
    }

    fn reads_siblings(&self) -> bool {
        S::READS_SIBLINGS
    }

    fn sort_key_of(&self, subkey: &[u8], value: &[u8]) -> Option<Bytes> {
        let mut sort_key =
            catch_unwind(AssertUnwindSafe(|| self.sort_key(subkey, value))).unwrap_or_default()?;
        sort_key.truncate(SUBKEY_BYTES_MAX);
        Some(sort_key)
    }
}
