//! The errors of a start, in the words of a program: they name methods where the server names flags.

use std::io;
use std::net::SocketAddr;

use slipring_discovery::InvalidAddress;
use slipring_security::InvalidToken;
use thiserror::Error;

/// The reason why a node did not start. Nothing of it is left running.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The folder cannot be used.
    #[error("{0}")]
    Folder(String),
    /// A port cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Port {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        error: io::Error,
    },
    /// An address of a node is invalid.
    #[error("{0}")]
    Join(String),
    /// The token is invalid, or the token for nodes on loopback cannot be used.
    #[error("{0}")]
    Token(String),
    /// A setting or a service is invalid, or the node could not found or join a cluster.
    #[error("{0}")]
    Node(String),
}

impl StartError {
    /// Classifies the error of any step.
    pub(crate) fn of(error: anyhow::Error) -> Self {
        let error = match error.downcast::<Self>() {
            Ok(error) => return error,
            Err(error) => error,
        };
        let text = format!("{error:#}");
        if let Some(error) = error.downcast_ref() {
            Self::Node(in_methods(error))
        } else if error.is::<slipring_storage::Error>() {
            Self::Folder(text)
        } else if error.is::<InvalidAddress>() {
            Self::Join(text)
        } else if error.is::<InvalidToken>() {
            Self::Token(text)
        } else {
            Self::Node(text)
        }
    }
}

fn in_methods(error: &slipring_node::StartError) -> String {
    use slipring_node::StartError::{AddressTaken, ClusterThere, Mismatch, NoToken, NoUsers, TokenOfCluster};

    match error {
        NoToken => "a node needs a token to join: pass the text of `slipring token create` on a member to `Builder::token`. Nodes \
                    that found a cluster together need `Builder::expect`, and a common token from `slipring token create --founding`"
            .to_owned(),
        NoUsers => "clients of other machines would need no password: call `Builder::password`, or create users before you open \
                    the port, or call `Builder::insecure` if you trust the whole network"
            .to_owned(),
        TokenOfCluster(cluster) => format!(
            "the token belongs to cluster {cluster}: name a member of it with `Builder::join`, or start this node without the \
             token to found another cluster"
        ),
        ClusterThere { .. } => format!("{error} (in a program: the setting `found`)"),
        Mismatch { .. } => format!("{error} (`Builder::expect`)"),
        AddressTaken(_) => format!("{error} (in a program: `Builder::listen`, `Builder::advertise`, `Builder::token`)"),
        _ => error.to_string(),
    }
}
