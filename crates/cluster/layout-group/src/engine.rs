//! Raft groups: members that agree on the order of commands.
//!
//! The only module that names the Raft library. A [`Group`] is generic over its [`Machine`], which applies the commands.
//! It needs a [`Store`], which is its part of a database, and a [`Courier`], which carries its messages to other nodes.
//! A node may be a member of many groups: each has a name, which its tables and its messages carry.

mod courier;
mod doubt;
mod encoding;
mod error;
mod group;
mod lineage;
mod machine;
mod members;
mod messages;
mod peers;
mod propose;
mod quiet;
mod recover;
#[cfg(test)]
mod sample;
mod state;
mod status;
mod store;
mod types;

pub use courier::{Courier, CourierError};
pub use error::Error;
pub use group::{AnswerError, Group, Settings};
pub use machine::Machine;
pub use members::Members;
pub use messages::{LAYOUT_GROUP, group_of};
pub use propose::ProposeError;
pub use recover::Stopped;
pub use status::{Ballot, EntryId, GroupStatus};
pub use store::Store;
