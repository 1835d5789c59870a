//! Single servers with TLS and a limited user, and Slipring with encrypted data on disk.

use std::path::Path;

use anyhow::{Context, Result};

use super::{Peer, Redis, Slipring, free_ports, wait_until};
use crate::load::Endpoint;
use crate::processes::Processes;
use crate::protocol::Protocol;
use xtask::shell::output;

/// The user has a pattern for keys, so the server checks each command. redis-benchmark also reads the settings.
const USER: &str = "ACL SETUSER bench on >only-for-benchmarks ~key:* +@read +@write +config|get";
/// Both servers use the same cipher, because the client offers only one.
const LOGIN: &[&str] = &[
    "--tls",
    "--insecure",
    "--tls-ciphersuites",
    "TLS_AES_256_GCM_SHA384",
    "--user",
    "bench",
    "-a",
    "only-for-benchmarks",
];

pub(crate) struct RedisWithTls(pub(crate) Redis);
pub(crate) struct SlipringWithTls(pub(crate) Slipring);
pub(crate) struct SealedSlipring(pub(crate) Slipring);

impl Peer for RedisWithTls {
    fn name(&self) -> &'static str {
        "Redis (TLS, user)"
    }

    fn install(&mut self) -> Result<String> {
        self.0.install()
    }

    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        let ([certificate, key], [port]) = (certify(folder)?, free_ports()?);
        let files = ["--tls-cert-file", &certificate, "--tls-key-file", &key].map(str::to_owned);
        let options = ["--tls-port", &port.to_string(), "--tls-auth-clients", "no"].map(str::to_owned);
        // With port 0, Redis has no port without TLS.
        processes.add(self.0.spawn(folder, 0, &[files, options].concat())?);
        add_user(Endpoint {
            hosts: Vec::new(),
            protocol: Protocol::Redis { database: 0, replicas: 0 },
            ports: vec![port],
            slots: None,
        })
    }

    fn login(&self) -> &'static [&'static str] {
        LOGIN
    }
}

impl Peer for SlipringWithTls {
    fn name(&self) -> &'static str {
        "Slipring (TLS, user)"
    }

    fn install(&mut self) -> Result<String> {
        self.0.install()
    }

    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        let [certificate, key] = certify(folder)?;
        let variables = [format!("SLIPRING_TLS_CERT={certificate}"), format!("SLIPRING_TLS_KEY={key}")];
        add_user(with_variables(&self.0, &variables).start(folder, processes)?)
    }

    fn login(&self) -> &'static [&'static str] {
        LOGIN
    }
}

impl Peer for SealedSlipring {
    fn name(&self) -> &'static str {
        "Slipring (disk key)"
    }

    fn install(&mut self) -> Result<String> {
        self.0.install()
    }

    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        let key = folder.join("disk.key").display().to_string();
        output("openssl", &["rand", "-base64", "-out", &key, "32"])?;
        with_variables(&self.0, &[format!("SLIPRING_DISK_KEY_FILE={key}")]).start(folder, processes)
    }
}

fn with_variables(plain: &Slipring, variables: &[String]) -> Slipring {
    Slipring { program: [&["env".to_owned()], variables, &plain.program].concat(), ..*plain }
}

/// Creates a certificate and its key. Returns their paths.
fn certify(folder: &Path) -> Result<[String; 2]> {
    let [certificate, key] = ["server.pem", "server.key"].map(|name| folder.join(name).display().to_string());
    output("openssl", &["genpkey", "-algorithm", "ed25519", "-out", &key])?;
    output("openssl", &["req", "-x509", "-subj", "/CN=localhost", "-key", &key, "-out", &certificate])?;
    Ok([certificate, key])
}

/// Creates the user as soon as the server answers.
fn add_user(endpoint: Endpoint) -> Result<Endpoint> {
    let port = *endpoint.ports.first().context("a system has a port")?;
    wait_until(|| Ok(std::net::TcpStream::connect(("127.0.0.1", port)).map(|_| true)?))?;
    let line = format!("-e --tls --insecure -p {port} {USER}");
    output("redis-cli", &line.split(' ').collect::<Vec<_>>())?;
    Ok(endpoint)
}
