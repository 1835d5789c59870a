//! A response without an end: the data of the server-sent events that a node sends.

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use slipring_http_client::{Connection, RequestBody, ResponseBody};
use slipring_model::limits::VALUE_BYTES_MAX;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::{Asking, CONNECT_TIME, HttpPort, Opened};

/// The longest line of an event. In JSON, a byte of a value takes up to six bytes.
const LINE_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX;
const REFUSAL_BYTES_MAX: usize = 64 * 1024;

/// The response to a request for events.
pub(crate) enum Subscribed {
    Events(Box<Events>),
    Refused { status: u16, body: Vec<u8> },
}

/// The events of one response.
pub(crate) struct Events {
    body: ResponseBody,
    lines: Lines,
    /// The time without a byte after which the node counts as failed.
    silence_max: Duration,
    runtime: Runtime,
}

/// Bytes that are divided into lines.
#[derive(Default)]
struct Lines {
    buffer: BytesMut,
    /// The bytes at the begin of the buffer that are known to have no line break.
    searched: usize,
}

impl HttpPort {
    /// Asks for a stream of events. The node must send something in each `silence_max`.
    pub(crate) fn subscribe(&self, path: &str, silence_max: Duration) -> anyhow::Result<Subscribed> {
        if let Some(regions) = &self.regions {
            return self.settle(regions)?.subscribe(path, silence_max);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let asking = Asking { method: "GET", path, kind: "application/json", body: &[] };
        let Opened { stream, host, request } = self.open(&runtime, &asking, CONNECT_TIME)?;
        let responding = async {
            let mut connection = Connection::open(stream, &host).await?;
            let (head, body) = connection.send(request.map(RequestBody::whole)).await?.into_parts();
            if head.status == 200 {
                return anyhow::Ok(Ok(body));
            }
            let body = body.collect(REFUSAL_BYTES_MAX).await?;
            Ok(Err((head.status.as_u16(), body.to_vec())))
        };
        let late = || format!("the node at {} did not respond within {} s", self.url, silence_max.as_secs());
        match runtime.block_on(async { timeout(silence_max, responding).await }).ok().with_context(late)?? {
            Ok(body) => Ok(Subscribed::Events(Box::new(Events {
                body,
                lines: Lines::default(),
                silence_max,
                runtime,
            }))),
            Err((status, body)) => {
                self.check_tls(status, &body).map(|()| Subscribed::Refused { status, body })
            }
        }
    }
}

impl Events {
    /// Waits for the data of the next event. A node sends it in one line.
    pub(crate) fn next(&mut self) -> anyhow::Result<Bytes> {
        loop {
            while let Some(line) = self.lines.next() {
                if let Some(data) = line.strip_prefix(b"data: ") {
                    return Ok(line.slice_ref(data));
                }
            }
            if self.lines.buffer.len() > LINE_BYTES_MAX {
                bail!("an event is too long; check that --node is the HTTP address of a node");
            }
            let chunk = self.runtime.block_on(async { timeout(self.silence_max, self.body.chunk()).await });
            let chunk = chunk
                .ok()
                .with_context(|| format!("the node was silent for {} s", self.silence_max.as_secs()))?;
            let chunk = chunk.ok().flatten().context("the connection has ended")?;
            self.lines.buffer.extend_from_slice(&chunk);
        }
    }
}

impl Lines {
    /// Takes the next whole line, with its line break.
    fn next(&mut self) -> Option<Bytes> {
        let unsearched = self.buffer.get(self.searched..).unwrap_or_default();
        let Some(at) = unsearched.iter().position(|byte| *byte == b'\n') else {
            self.searched = self.buffer.len();
            return None;
        };
        Some(self.buffer.split_to(std::mem::take(&mut self.searched) + at + 1).freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_do_not_depend_on_the_chunks() {
        let text = b"id: 1\ndata: {}\n\ndata: cut";
        for length in 1..=text.len() {
            let (mut lines, mut found) = (Lines::default(), Vec::new());
            for chunk in text.chunks(length) {
                lines.buffer.extend_from_slice(chunk);
                found.extend(std::iter::from_fn(|| lines.next()));
            }
            assert_eq!(found, ["id: 1\n", "data: {}\n", "\n"], "{length}");
        }
    }
}
