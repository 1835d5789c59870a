//! The errors of a start, in the words of a program: they name methods where the server names flags.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use slipring_discovery::InvalidAddress;
use slipring_security::InvalidToken;
use thiserror::Error;

/// The reason why a node did not start. Nothing of it is left running.
#[derive(Debug, Error)]
#[cfg_attr(not(feature = "redis"), non_exhaustive)]
pub enum StartError {
    /// The folder cannot be used.
    #[error(transparent)]
    Folder(#[from] slipring_storage::Error),
    /// A port cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Port {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        error: io::Error,
    },
    /// An address of a node is invalid.
    #[error(transparent)]
    Join(#[from] InvalidAddress),
    /// The token is invalid.
    #[error(transparent)]
    Token(#[from] InvalidToken),
    /// The token for nodes on loopback cannot be used.
    #[error("the token in {} cannot be used: {error}", folder.display())]
    LocalToken {
        /// The folder of the token.
        folder: PathBuf,
        /// The reason.
        error: io::Error,
    },
    /// A Redis command of a service cannot be offered.
    #[cfg(feature = "redis")]
    #[error(transparent)]
    Command(#[from] slipring_redis::InvalidCommand),
    /// A setting is invalid, or the node could not found or join a cluster.
    #[error("{}", in_methods(.0))]
    Node(slipring_node::StartError),
}

impl From<slipring_node::StartError> for StartError {
    fn from(error: slipring_node::StartError) -> Self {
        Self::Node(error)
    }
}

impl StartError {
    /// The variant for an error of any step. All that has none is caused by a setting, or by a file that a setting names.
    pub(crate) fn of(error: anyhow::Error) -> Self {
        let known = error
            .downcast::<Self>()
            .or_else(|error| error.downcast().map(Self::Node))
            .or_else(|error| error.downcast().map(Self::Folder))
            .or_else(|error| error.downcast().map(Self::Join))
            .or_else(|error| error.downcast().map(Self::Token));
        #[cfg(feature = "redis")]
        let known = known.or_else(|error| error.downcast().map(Self::Command));
        known.unwrap_or_else(|error| Self::Node(slipring_node::StartError::Settings(format!("{error:#}"))))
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
        ClusterThere { .. } => format!("{error} (`Builder::found`)"),
        Mismatch { .. } => format!("{error} (`Builder::expect`)"),
        AddressTaken(_) => format!("{error} (in a program: `Builder::listen`, `Builder::advertise`, `Builder::token`)"),
        _ => error.to_string(),
    }
}
