//! The framework contract: services, cells and the context they run in.
//!
//! An application is a [`Service`]: one deterministic function from a request and the cell of its key to a
//! response. Its author never deals with replicas, clocks or disks; the bucket sets the promises of its
//! copies.
//!
//! Pure: no sockets, files, threads, clocks or randomness.

mod built_in;
mod bundle;
mod cell;
mod cells;
mod codec;
mod contract;
pub mod envelope;
mod into_bytes;
mod key_event;
pub mod keyspace;
pub mod ledger;
mod losers;
mod order;
mod query;
mod redis;
pub mod varint;

pub use built_in::BuiltIn;
pub use bundle::{Bundle, Scope, digest_of, merge_copies, merge_copies_above};
pub use cell::{
    Cell, Content, InvalidCell, Kind, PlainCell, Retired, Sibling, Siblings, Value, ValueKind, integer,
    with_cell,
};
pub use cell::{LOCK_MARK, UNSENT_PREFIX, is_lock};
pub use cell::{LostRenewal, QUEUE_MARK, RenewedMembers, RenewedValue, SavedRecord, SavedWrite, is_queue};
pub use cells::{Cells, Change, Subcells};
pub use codec::decode as decode_message;
pub use codec::encode as encode_message;
pub use contract::{Access, Consistency, Context, Footprint, Service};
pub use envelope::Envelope;
pub use into_bytes::IntoBytes;
pub use key_event::KeyEvent;
pub use order::{Found, Place, Rules, Search, value_of};
pub use query::{Cursor, Queried, Query};
pub use redis::{Lookup, RedisCall, RedisCommand, RedisReply, RedisRequest, flags as redis_flags};
pub use slipring_model::EventClass;
