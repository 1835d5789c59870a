//! A request with a body of any size in either direction. Its time limit is on silence, and not on the whole.

use std::io::{self, Read};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http::response::Parts;
use http::{HeaderValue, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use slipring_discovery::http::NoResponse;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::{Asking, CONNECT_TIME, HttpPort, Opened};

const PART_BYTES: u64 = 512 * 1024;
/// A node that fails at one shard waits for it, and then rebuilds it, without a byte in between.
const PATIENCE_LIMITS: u32 = 4;

/// The body of a response, while it arrives.
pub(crate) struct Download {
    body: Incoming,
    rest: Bytes,
    silence_max: std::time::Duration,
    runtime: Runtime,
}

impl HttpPort {
    /// Sends all of `source`, if there is one, and returns the beginning of the response.
    pub(crate) fn transfer(
        &self,
        (method, path): (&str, &str),
        headers: &[(&'static str, String)],
        source: Option<Box<dyn Read + Send>>,
    ) -> anyhow::Result<(Parts, Download)> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let asking = Asking { method, path, kind: "application/octet-stream", body: &[] };
        let Opened { stream, host, mut request } = self.open(&runtime, &asking, CONNECT_TIME)?;
        request.headers_mut().insert(header::HOST, HeaderValue::from_str(&host)?);
        for (name, value) in headers {
            request.headers_mut().insert(
                *name,
                HeaderValue::from_str(value).with_context(|| format!("the {name} is invalid"))?,
            );
        }
        let (progress, failure) = (Arc::new(Mutex::new(Instant::now())), Arc::new(Mutex::new(None)));
        let (sent, mut parts) = mpsc::channel(2);
        match source {
            Some(source) => {
                let (progress, failure) = (Arc::clone(&progress), Arc::clone(&failure));
                std::thread::spawn(move || feed(source, &sent, &progress, &failure));
            }
            None => drop(sent),
        }
        let body = StreamBody::new(futures::stream::poll_fn(move |context| parts.poll_recv(context)));
        let silence_max = self.timeout * PATIENCE_LIMITS;
        let response = runtime.block_on(async {
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(ResponseFirst(stream))).await?;
            // The task runs only while this thread waits, and ends with the runtime.
            tokio::spawn(connection);
            let mut response = std::pin::pin!(sender.send_request(request.map(|_| body)));
            loop {
                match timeout(self.timeout, &mut response).await {
                    Ok(response) => return anyhow::Ok(response?),
                    Err(_) if progress.lock().elapsed() >= silence_max => {
                        return Err(self.failed(method, NoResponse::Late(silence_max)));
                    }
                    Err(_) => {}
                }
            }
        });
        if let Some(error) = failure.lock().take() {
            return Err(anyhow!(error).context("cannot read the file; nothing was changed"));
        }
        let (head, body) = response
            .with_context(|| format!("the transfer with the node at {} has failed", self.url))?
            .into_parts();
        Ok((head, Download { body, rest: Bytes::new(), silence_max, runtime }))
    }
}

/// After a failure, the body ends with an error, so the node never takes a part for the whole.
fn feed(
    mut source: Box<dyn Read + Send>,
    sent: &mpsc::Sender<io::Result<Frame<Bytes>>>,
    progress: &Mutex<Instant>,
    failure: &Mutex<Option<io::Error>>,
) {
    loop {
        let mut part = Vec::with_capacity(PART_BYTES as usize);
        let frame = match source.by_ref().take(PART_BYTES).read_to_end(&mut part) {
            Ok(0) => return,
            Ok(_) => Ok(Frame::data(part.into())),
            Err(error) => Err(failure.lock().insert(error).kind().into()),
        };
        let has_failed = frame.is_err();
        if sent.blocking_send(frame).is_err() || has_failed {
            return;
        }
        *progress.lock() = Instant::now();
    }
}

/// A node that refuses an upload answers and closes the connection, while the rest is still being sent. A failed write
/// would hide that answer. So such a write never ends, and the read brings either the answer or the failure.
struct ResponseFirst<S>(S);

fn unless_closed<T>(written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset};
    match written {
        Poll::Ready(Err(error)) if matches!(error.kind(), BrokenPipe | ConnectionReset) => Poll::Pending,
        other => other,
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ResponseFirst<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        unless_closed(Pin::new(&mut self.0).poll_write(context, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        unless_closed(Pin::new(&mut self.0).poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ResponseFirst<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let frame = self.runtime.block_on(async { timeout(self.silence_max, self.body.frame()).await });
            let Some(frame) = frame.map_err(|_| io::Error::other("the node has fallen silent"))? else {
                return Ok(0);
            };
            let cut = |_| io::Error::other("the node has cut the download, and its log has the reason");
            self.rest = frame.map_err(cut)?.into_data().unwrap_or_default();
        }
        self.rest.split_to(self.rest.len().min(buffer.len())).as_ref().read(buffer)
    }
}
