//! Certificates of nodes, tokens to join a cluster, and TLS of the client ports.
//!
//! Reading order:
//! - `secret`: 32 secret bytes, and the keys that are derived from them.
//! - `authority` signs the certificates of one cluster.
//! - `certificate` checks the certificate of another node.
//! - `token`: the text with which a node joins.
//! - `local`: the token of nodes on loopback.
//! - `credentials`: the certificate of this node, and the nodes that it trusts.
//! - `tls`: the settings of connections between nodes.
//! - `small_file`, `pem_files`, `validity`: the files of operators, and the certificates in them.
//! - `connecting`: the settings of TLS clients, with the feature `client`.
//! - `client_tls`: TLS of the client ports. `issued` is a certificate for them from the authority of the cluster.

mod authority;
mod certificate;
mod client_authority;
mod client_tls;
#[cfg(feature = "client")]
mod connecting;
mod credentials;
mod issued;
mod local;
mod pem_files;
mod secret;
mod small_file;
mod tls;
mod token;
mod validity;

pub use authority::{Authority, CERTIFICATE_LIFE, NODE_NAME};
pub use certificate::{Distrust, check, node_of};
pub use client_tls::{ClientListener, ClientStream, ClientTls, TlsContent, TlsFiles, TlsRefusal};
#[cfg(feature = "client")]
pub use connecting::{authorities, connecting, trusting};
pub use credentials::{Credentials, Examined, Rules};
pub use issued::IssuedCertificate;
pub use local::{local_folder, local_token};
pub use pem_files::TlsError;
pub use secret::{Secret, hash as sha256};
pub use small_file::{read_small, read_small_input, read_small_text};
pub use tls::PeerTls;
pub use token::{InvalidToken, Token};
pub use validity::Validity;
