//! Batching: requests that arrive together share their messages, their timer and their writes to the disk.
//!
//! A **turn** collects the requests of one read from a client, or of one frame of a peer (`peer`).
//! Connections that are ready at the same time share a turn (`shared`, `prefetch`). Requests of a turn with the same
//! coordinator and replicas become a **batch** (`forming`, `start`), and their answers return through a `mailbox`.
//! `replica` answers a shared batch on the other nodes.
//!
//! Invariant: batching changes no outcome. If copies differ or the layout changes, a request goes on in a batch of its own.

pub(crate) mod forming;
pub(crate) mod list;
pub(crate) mod mailbox;
pub(crate) mod peer;
mod prefetch;
pub(crate) mod read_set;
mod replica;
pub(crate) mod shared;
pub(crate) mod start;
