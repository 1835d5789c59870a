//! The nouns of Slipring: ids, positions, time, dots, policies, limits.
//!
//! Pure: no sockets, files, threads, clocks or randomness. Every other crate uses these types.

mod backoff;
pub mod bucket;
mod bug;
mod causality;
pub mod copies;
mod cursor;
mod floor;
mod identity;
mod key_events;
pub mod limits;
mod outcome;
mod parts;
mod pattern;
mod position;
mod quorum;
pub mod record_name;
mod room;
pub mod saved_queue;
mod size_limits;
mod state_kind;
mod time;
mod together;
mod trace;
mod versions;

pub use backoff::Backoff;
pub use bucket::{BucketId, BucketName, BucketPolicy, BucketSpec};
#[cfg(feature = "mutants")]
pub use bug::{Bug, PlantedBug};
pub use bug::{CAN_PLANT_BUGS, planted};
pub use causality::{Actor, Dot, VersionVector};
pub use cursor::Cursor;
pub use floor::{Floor, Floors};
pub use identity::{AuthorityId, ClusterId, InvalidId, NodeId, Signature, StorageId, TokenId};
pub use key_events::{EventClass, KeyEvents, UnknownClass};
pub use outcome::{Error, ErrorKind};
pub use parts::Parts;
pub use pattern::{Pattern, TooLong};
pub use position::{PartitionId, Position, SLOT_COUNT, Slot};
pub use quorum::{InvalidQuorum, Quorum};
pub use room::{Room, Space};
pub use size_limits::check_message_size;
pub use state_kind::StateKind;
pub use time::{Moment, Timestamp};
pub use together::Together;
pub use trace::TraceContext;
pub use versions::Versions;
