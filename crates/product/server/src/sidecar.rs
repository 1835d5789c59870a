//! `slipring sidecar`: local ports that pass each connection to a ready node.
//!
//! `probes` finds the members and checks their health, `seeds` tells whether they may belong to several clusters, `pool` selects a node,
//! and `relay` copies the bytes.
//!
//! Invariant: a client connection reaches at most one node, and ends with it. So the sidecar never repeats a command.

mod pool;
mod probes;
mod relay;
mod seeds;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use slipring_client::grammar::{FILE, HOST, PORT};
use slipring_client::output::say;
use slipring_input::address::{self, HTTP_PORT, REDIS_PORT};
use slipring_local::socket_file::{MODE, Mode, SocketFile};
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{SignalKind, signal};

use crate::http::is_secure;
use probes::Probes;
use relay::{Listener, Protocol};

#[derive(clap::Args)]
#[group(id = "sidecar")]
pub(crate) struct Options {
    /// The address to listen on. Any address but loopback needs --insecure.
    #[arg(long, value_name = "HOST", value_parser = HOST, default_value_t = Ipv4Addr::LOCALHOST.into())]
    bind: IpAddr,
    /// The local port for Redis clients. 0 selects a free port.
    #[arg(long, value_name = "PORT", value_parser = PORT, default_value_t = REDIS_PORT)]
    redis_port: u16,
    /// The local port for HTTP and gRPC clients. 0 selects a free port.
    #[arg(long, value_name = "PORT", value_parser = PORT, default_value_t = HTTP_PORT)]
    http_port: u16,
    /// The path of a Unix socket for Redis clients, beside their port.
    #[arg(long, value_name = "FILE", value_parser = FILE)]
    unix_socket: Option<PathBuf>,
    /// The permissions of the Unix socket, in octal. 770 admits its group.
    #[arg(long, value_name = "MODE", value_parser = MODE, default_value_t, requires = "unix_socket")]
    unix_socket_mode: Mode,
    /// The group of the Unix socket, as a name or a number. By default that of a new file in its folder.
    #[arg(long, value_name = "GROUP", requires = "unix_socket")]
    unix_socket_group: Option<String>,
    /// Accept connections from other machines, although the local ports have no TLS.
    #[arg(long)]
    insecure: bool,
}

/// Runs the sidecar until a signal stops it. `nodes` is the value of `--node`.
pub(crate) fn run(options: &Options, nodes: Option<&str>) -> anyhow::Result<()> {
    ensure!(
        options.bind.is_loopback() || options.insecure,
        "--bind {} would serve other machines without TLS; listen on loopback, or add --insecure",
        options.bind
    );
    let seeds = parse_seeds(nodes.unwrap_or_default())?;
    crate::open_files::raise()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build().map(|runtime| {
        let result = runtime.block_on(serve(options, seeds));
        // A DNS lookup that hangs must not delay the exit.
        runtime.shutdown_background();
        result
    })?
}

fn parse_seeds(nodes: &str) -> anyhow::Result<Vec<String>> {
    let seeds: Vec<&str> = nodes.split(',').map(str::trim).filter(|seed| !seed.is_empty()).collect();
    ensure!(
        !seeds.is_empty(),
        "a sidecar needs a node; give the HTTP addresses of one or more with --node A,B"
    );
    for seed in &seeds {
        let url = address::url(seed).map_err(|problem| anyhow!("--node {problem}"))?;
        ensure!(url.login.is_empty(), "--node must not contain a login; use --user and --password-file");
        ensure!(
            matches!(url.scheme.as_str(), "" | "http" | "https") && url.path.is_empty(),
            "--node {seed} is not the HTTP address of a node; write HOST:PORT or https://HOST:PORT"
        );
    }
    let secure = seeds.iter().filter(|seed| is_secure(seed)).count();
    ensure!(
        secure == 0 || secure == seeds.len(),
        "--node mixes addresses with and without TLS; begin each address with https://"
    );
    Ok(seeds.into_iter().map(str::to_owned).collect())
}

async fn serve(options: &Options, seeds: Vec<String>) -> anyhow::Result<()> {
    let redis = listen(options.bind, options.redis_port, "--redis-port").await?;
    let http = listen(options.bind, options.http_port, "--http-port").await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let group = options.unix_socket_group.as_deref().unwrap_or_default();
    let socket =
        options.unix_socket.as_ref().map(|path| SocketFile::listen(path, options.unix_socket_mode, group));
    let (file, socket) = socket.transpose()?.unzip();
    let socket = socket.map(UnixListener::from_std).transpose()?;
    let probes = Probes::start(seeds, [redis.local_addr()?, http.local_addr()?])?;
    say!("slipring {} serves as a sidecar", env!("CARGO_PKG_VERSION"));
    say!("  redis    {}", redis.local_addr()?);
    say!("  http     http://{}", http.local_addr()?);
    if let Some((file, socket)) = file.as_ref().zip(socket) {
        say!("  socket   {}", file.path().display());
        slipring_tasks::spawn(relay::serve(Listener::Unix(socket), Protocol::Redis, Arc::clone(&probes)));
    }
    tokio::select! {
        () = relay::serve(Listener::Tcp(redis), Protocol::Redis, Arc::clone(&probes)) => {}
        () = relay::serve(Listener::Tcp(http), Protocol::Http, probes) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

async fn listen(host: IpAddr, port: u16, flag: &str) -> anyhow::Result<TcpListener> {
    let address = SocketAddr::new(host, port);
    TcpListener::bind(address).await.with_context(|| {
        format!("cannot listen on {address}; if another process uses the port, set another one with {flag}")
    })
}
