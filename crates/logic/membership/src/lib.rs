//! Membership: SWIM with local health, sealed datagrams and rejoining, as a pure machine.
//!
//! [`Membership`] takes one [`Input`] at a time and appends [`Effect`]s to a buffer that its caller owns. It
//! has no socket, clock or entropy source of its own. Its result is a **view for routing**: which nodes to
//! ask first, and which ones to avoid for now. Liveness never changes placement, quorums or ownership; the
//! layout sets those.
//!
//! [`founding`] is a second machine, for nodes that belong to no cluster yet. It elects the node that founds
//! one.
//!
//! Source: Das, Gupta, Motivala, "SWIM" (DSN 2002); Dadgar, Phillips, Currey, "Lifeguard" (DSN-W 2018).

mod member;
mod settings;

pub mod founding;

mod awareness;
mod broadcasts;
mod known;
mod message;
mod replay;
mod seal;
mod suspicion;
mod table;

mod machine;

pub use known::KnownPeer;
pub use machine::{Counters, Effect, Input, Membership, Start, Timer};
pub use member::{Incarnation, InvalidZone, Liveness, Member, Metadata, Zone};
pub use message::DATAGRAM_BYTES_MAX;
pub use seal::{ClusterKey, Keyring, SealError};
pub use settings::{InvalidSettings, Settings};
