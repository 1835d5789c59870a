//! Connections to etcd with TLS.
//!
//! Each connection reads the files again, so a renewed certificate needs no restart.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use http::Uri;
use hyper_util::rt::TokioIo;
use slipring_security::{TlsError, authorities, connecting};
use slipring_tasks::block_in_place;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::transport::{Channel, Endpoint};

use crate::location::{InvalidLocation, Location};
use crate::source::Failure;

/// The value of `ca` for the authorities that the system trusts.
const SYSTEM: &str = "system";

/// The files of a client.
pub(super) struct Tls {
    /// `None` for the CA store of the system.
    authorities: Option<PathBuf>,
    /// The client's certificate and its key.
    own: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Reads the options `ca`, `cert` and `key`, and checks their files. Without any of them, there is no TLS.
    pub(super) fn of(location: &Location) -> Result<Option<Self>, InvalidLocation> {
        let own = match (location.option("cert"), location.option("key")) {
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            (None, None) => None,
            _ => return Err(location.invalid("cert= and key= need each other")),
        };
        let authorities = match location.option("ca") {
            None if own.is_none() => return Ok(None),
            None | Some(SYSTEM) => None,
            Some(path) => Some(path.into()),
        };
        let tls = Self { authorities, own };
        tls.connector().map_err(|error| location.invalid(error.to_string()))?;
        Ok(Some(tls))
    }

    /// Connects to a server. Its certificate must have the host of `endpoint`.
    pub(super) async fn connect(&self, endpoint: &Endpoint, server: &str) -> Result<Channel, Failure> {
        let connector = block_in_place(|| self.connector()).map_err(Failure::say)?;
        let open = tower::service_fn(move |uri| handshake(connector.clone(), uri));
        endpoint.connect_with_connector(open).await.map_err(|error| Failure::new(server, &error))
    }

    fn connector(&self) -> Result<TlsConnector, TlsError> {
        let own = self.own.as_ref().map(|(certificate, key)| (certificate.as_path(), key.as_path()));
        let mut config = connecting(authorities(self.authorities.as_deref())?, own)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config).into())
    }
}

async fn handshake(connector: TlsConnector, uri: Uri) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
    let server = uri.authority().ok_or_else(|| io::Error::other("the address has no host"))?;
    let name = ServerName::try_from(server.host().trim_matches(['[', ']']).to_owned());
    let stream = TcpStream::connect(server.as_str()).await?;
    stream.set_nodelay(true)?;
    connector.connect(name.map_err(io::Error::other)?, stream).await.map(TokioIo::new)
}
