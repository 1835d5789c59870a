//! The questions on a link between two clusters, and their answers. New variants must come at the end.
//!
//! The first byte of a message names its encoding. Votes and lists are in postcard. All others are in JSON, so they can get new fields.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{ClusterId, Error};
use slipring_names::acceptor::{Ask, Claim, Seat};
use slipring_names::{Member, Response};

use crate::passport::Passport;
use crate::roster::{Profile, Roster};

const JSON: u8 = 1;
const POSTCARD: u8 = 2;

/// Only `Greet`, `Show`, `Join` and `Place` are allowed before a greeting is accepted.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Sent first, and then regularly.
    Greet(Box<Greeting>),
    /// Asks for the passport, before the secret of an invitation is shown.
    Show,
    Join {
        secret: [u8; 32],
        profile: Profile,
        passport: Passport,
    },
    /// Measures the round trip.
    Ping,
    /// With the number of names in the asker's log.
    Ask {
        logged: u64,
        asks: Vec<Ask>,
    },
    /// Asks for the decided names from a page on.
    List {
        from: u64,
    },
    /// Asks for all names with a vote from a page on, once the cluster refuses votes of epochs before this one.
    Sweep {
        from: u64,
        epoch: u64,
    },
    /// A question about global buckets, opaque here.
    Global(Bytes),
    /// A checkpoint of an audit log, opaque here.
    Witness(String),
    /// Asks for the cluster of a region, with a proof of the shared secret.
    Place {
        proof: [u8; 32],
        region: String,
        /// The cluster that the asker has founded for the region, if it has.
        founded: Option<ClusterId>,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    Welcome(Box<Greeting>),
    /// The greeter was a member, and is none in this epoch.
    Removed {
        passport: Passport,
        federation: u64,
        epoch: u64,
    },
    Shown(Passport),
    Joined {
        member: Member,
        roster: Roster,
    },
    Pong,
    /// To the first questions, or to all.
    Responses {
        logged: u64,
        responses: Vec<Response<Claim>>,
    },
    Listed(Listed),
    Failed(Error),
    Global(Bytes),
    Witness(String),
    Placed {
        proof: [u8; 32],
        placement: Placement,
    },
}

/// The next step of a node that has asked for the cluster of its region.
#[derive(Serialize, Deserialize)]
pub(crate) enum Placement {
    /// The region has a cluster, with these peer addresses.
    Members(Vec<String>),
    /// The asker may found the cluster.
    Found,
    /// The invitation for the cluster that the asker has founded.
    Invited(String),
}

/// The description that each end of a link gives of its cluster.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) from: Seat,
    pub(crate) to: Member,
    pub(crate) passport: Passport,
    pub(crate) profile: Profile,
    pub(crate) epoch: u64,
    /// Present if the receiver has an earlier epoch.
    pub(crate) roster: Option<Roster>,
    /// The number of names in the sender's log.
    pub(crate) logged: u64,
    /// The most names that the receiver has ever reported in its log.
    pub(crate) seen: u64,
}

/// Some pages of a log.
#[derive(Serialize, Deserialize)]
pub(crate) struct Listed {
    /// Each name, with the fingerprint of its decision.
    pub(crate) names: Vec<(Bytes, Option<u64>)>,
    pub(crate) next: u64,
    /// The list is complete if `next` has reached this page.
    pub(crate) end: u64,
}

impl Question {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self, matches!(self, Self::Ask { .. } | Self::Global(_)))
    }
}

impl Answer {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self, matches!(self, Self::Responses { .. } | Self::Listed(_) | Self::Global(_)))
    }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let decoded = match bytes.split_first() {
        Some((&JSON, body)) => serde_json::from_slice(body).ok(),
        Some((&POSTCARD, body)) => postcard::from_bytes(body).ok(),
        _ => None,
    };
    decoded.ok_or_else(unexpected)
}

pub(crate) fn unexpected() -> Error {
    Error::unavailable("the two clusters do not understand each other: upgrade the older one")
}

fn encode(message: &impl Serialize, is_frequent: bool) -> Bytes {
    let mut bytes = vec![if is_frequent { POSTCARD } else { JSON }];
    let is_written = match is_frequent {
        true => postcard::to_extend(message, &mut bytes).is_ok(),
        false => serde_json::to_writer(&mut bytes, message).is_ok(),
    };
    assert!(is_written, "messages are plain data");
    bytes.into()
}
