//! A request with a body of any size in either direction. Its time limit is on silence, and not on the whole.

use std::io::{self, Read};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http::HeaderValue;
use http::response::Parts;
use parking_lot::Mutex;
use slipring_http_client::{Connection, NoResponse, RequestBody, ResponseBody};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::{Asking, CONNECT_TIME, HttpPort, Opened};

const PART_BYTES: u64 = 512 * 1024;
/// A node that fails at one shard waits for it, and then rebuilds it, without a byte in between.
const PATIENCE_LIMITS: u32 = 4;

/// The body of a response, while it arrives.
pub(crate) struct Download {
    body: ResponseBody,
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
        if let Some(regions) = &self.regions {
            return self.settle(regions)?.transfer((method, path), headers, source);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let asking = Asking { method, path, kind: "application/octet-stream", body: &[] };
        let Opened { stream, host, mut request } = self.open(&runtime, &asking, CONNECT_TIME)?;
        for (name, value) in headers {
            request.headers_mut().insert(
                *name,
                HeaderValue::from_str(value).with_context(|| format!("the {name} is invalid"))?,
            );
        }
        let (progress, failure) = (Arc::new(Mutex::new(Instant::now())), Arc::new(Mutex::new(None)));
        let (sent, parts) = mpsc::channel(2);
        match source {
            Some(source) => {
                let (progress, failure) = (Arc::clone(&progress), Arc::clone(&failure));
                std::thread::spawn(move || feed(source, &sent, &progress, &failure));
            }
            None => drop(sent),
        }
        let body = RequestBody::streaming(parts);
        let silence_max = self.timeout * PATIENCE_LIMITS;
        let response = runtime.block_on(async {
            let mut connection = Connection::open(stream, &host).await?;
            let mut response = std::pin::pin!(connection.send(request.map(|_| body)));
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
    sent: &mpsc::Sender<io::Result<Bytes>>,
    progress: &Mutex<Instant>,
    failure: &Mutex<Option<io::Error>>,
) {
    loop {
        let mut part = Vec::with_capacity(PART_BYTES as usize);
        let chunk = match source.by_ref().take(PART_BYTES).read_to_end(&mut part) {
            Ok(0) => return,
            Ok(_) => Ok(part.into()),
            Err(error) => Err(failure.lock().insert(error).kind().into()),
        };
        let has_failed = chunk.is_err();
        if sent.blocking_send(chunk).is_err() || has_failed {
            return;
        }
        *progress.lock() = Instant::now();
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.runtime.block_on(async { timeout(self.silence_max, self.body.chunk()).await }) {
                Ok(Ok(Some(chunk))) => self.rest = chunk,
                Ok(Ok(None)) => return Ok(0),
                Ok(Err(_)) => {
                    return Err(io::Error::other(
                        "the node has cut the download, and its log has the reason",
                    ));
                }
                Err(_) => return Err(io::Error::other("the node has fallen silent")),
            }
        }
        self.rest.split_to(self.rest.len().min(buffer.len())).as_ref().read(buffer)
    }
}
