//! Distance on one machine: a proxy before a node's port for peers, which delays the bytes to and from other hosts, and a
//! disk whose syncs cross a network. The proxy also counts all bytes.

use std::io::{Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use xtask::shell::output;

const PIECE_BYTES: usize = 64 * 1024;

/// A proxy. It listens until the process ends.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    target: Arc<Mutex<Option<SocketAddr>>>,
    carried: Arc<AtomicU64>,
}

/// The reading side of a connection, which counts its bytes.
struct Counted {
    stream: TcpStream,
    carried: Arc<AtomicU64>,
}

impl Proxy {
    /// Listens on a free port of `host`. Connections from any other host get this round trip.
    pub(crate) fn start(host: IpAddr, round_trip: Duration) -> Result<Self> {
        let listener = TcpListener::bind((host, 0))?;
        let (address, target) = (listener.local_addr()?, Arc::new(Mutex::new(None)));
        let carried = Arc::<AtomicU64>::default();
        // Gossip ends here, and must not reach another program. Nodes then probe each other over their connections.
        let (datagrams, known, counter) =
            (UdpSocket::bind(address)?, Arc::clone(&target), Arc::clone(&carried));
        spawn(move || {
            while let Ok((caller, from)) = listener.accept() {
                let delay = if from.ip() == host { Duration::ZERO } else { round_trip / 2 };
                let target = *known.lock();
                // A caller that finds no node tries again.
                let _ = target.map(|target| join(caller, target, delay, &counter));
            }
            drop(datagrams);
        });
        Ok(Self { address, target, carried })
    }

    /// Names the address at which the node listens. Until then, the proxy closes each connection.
    pub(crate) fn pass_to(&self, target: SocketAddr) {
        *self.target.lock() = Some(target);
    }

    /// Closes each new connection, until the node has an address again.
    pub(crate) fn refuse(&self) {
        *self.target.lock() = None;
    }

    /// The bytes of all connections so far, in both directions, without the headers of TCP and IP.
    pub(crate) fn carried_bytes(&self) -> u64 {
        self.carried.load(Ordering::Relaxed)
    }
}

/// Returns the environment variables that add `delay` to each sync of a node. They name files that this creates in `folder`.
pub(crate) fn slow_syncs(folder: &Path, delay: Duration) -> Result<Vec<String>> {
    let library = format!("{}/slow_disk.so", folder.display());
    // Running nodes have mapped the library, so it must not be written again.
    if !Path::new(&library).exists() {
        output("cc", &["-shared", "-fPIC", "-O2", "-o", &library, "tests/e2e/slow_disk.c", "-ldl"])?;
        std::fs::write(folder.join("slow_disk"), format!("{} syncs", delay.as_millis()))?;
    }
    Ok(vec![format!("LD_PRELOAD={library}"), format!("SLOW_DISK={}/slow_disk", folder.display())])
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.stream.read(buffer)?;
        self.carried.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

fn join(
    caller: TcpStream,
    target: SocketAddr,
    delay: Duration,
    carried: &Arc<AtomicU64>,
) -> std::io::Result<()> {
    let node = TcpStream::connect(target)?;
    for (source, sink) in [(caller.try_clone()?, node.try_clone()?), (node, caller)] {
        sink.set_nodelay(true)?;
        let source = Counted { stream: source, carried: Arc::clone(carried) };
        spawn(move || carry(source, sink, delay));
    }
    Ok(())
}

/// Carries one direction of a connection to its end. A delay does not limit the rate.
fn carry(mut source: Counted, mut sink: TcpStream, delay: Duration) -> std::io::Result<()> {
    if delay.is_zero() {
        let copied = std::io::copy(&mut source, &mut sink);
        return sink.shutdown(Shutdown::Write).and(copied.map(drop));
    }
    let (pieces, waiting) = mpsc::channel();
    spawn(move || {
        let mut buffer = vec![0; PIECE_BYTES];
        while let Ok(read @ 1..) = source.read(&mut buffer)
            && pieces.send((Instant::now() + delay, buffer.get(..read).unwrap_or_default().to_vec())).is_ok()
        {
        }
    });
    let sent = waiting.into_iter().try_for_each(|(due, piece)| {
        sleep(due.saturating_duration_since(Instant::now()));
        sink.write_all(&piece)
    });
    sink.shutdown(Shutdown::Write).and(sent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_another_host_take_the_round_trip() {
        let (echo, round_trip) = (TcpListener::bind("127.0.0.1:0").unwrap(), Duration::from_millis(50));
        let proxy = Proxy::start([127, 0, 0, 2].into(), round_trip).unwrap();
        proxy.pass_to(echo.local_addr().unwrap());
        spawn(move || echo.accept().and_then(|(stream, _)| std::io::copy(&mut &stream, &mut &stream)));
        let (mut caller, began, mut answer) =
            (TcpStream::connect(proxy.address).unwrap(), Instant::now(), [0; 4]);
        caller.write_all(b"ping").and_then(|()| caller.read_exact(&mut answer)).unwrap();
        assert_eq!(&answer, b"ping");
        assert!(began.elapsed() >= round_trip);
        assert_eq!(proxy.carried_bytes(), 8);
    }
}
