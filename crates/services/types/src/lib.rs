//! The collections of Redis and their commands: hashes, lists, sets, sorted sets and streams.
//!
//! A command is a function of a [`Keyspace`](slipring_service::keyspace::Keyspace) that writes a reply. Every collection is made of
//! counted B-trees (`tree`). Their roots are in the header of the key, so a small collection is one record. A quorum
//! bucket stores a cell for each member, and builds these trees in memory (`members`).
//!
//! Pure: no sockets, files, threads, clocks or randomness.

mod call;
mod command;
mod commands;
mod conversion;
mod encoding;
mod fault;
mod hash;
mod indexing;
mod list;
mod members;
mod node;
mod ordered_map;
mod pages;
mod recount;
mod reply;
mod rewrites;
mod saved;
mod set;
mod sorted_set;
mod stream;
mod table;
#[cfg(test)]
mod tests;
mod tree;
mod walk;

pub use call::{Blocked, Client, Effects};
pub use command::{Command, Find, Group, KeySpec};
pub use commands::{COMMANDS, Handler, needs_keyspace};
pub use conversion::{without_pages, write_members};
pub use hash::{expire_fields, first_field_expiry, may_have_expiring_fields};
pub use indexing::index;
pub use members::{is_long_member, needs_order, shown_member};
pub use ordered_map::OrderedMap;
pub use recount::{Recount, recount};
pub use rewrites::{is_unmodified, may_be_unmodified};
pub use saved::{PIECE_ELEMENTS, SavedKey, SavedPages, value_of_members};
pub use walk::{child_pages, has_all_pages};

/// The protocol version from which a cluster may store [packed collections](slipring_service::keyspace::Source::packs_collections).
pub const PACKING_LEVEL: u8 = 15;
