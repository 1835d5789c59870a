//! The bytes of a request as they arrive, with a time limit. Only the time in which the port waits for them counts.

use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use bytes::Bytes;
use futures::StreamExt;
use http::HeaderMap;
use http::header::EXPECT;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::error::{Code, Result};

/// The longest wait for the next bytes. Each wait uses up this time, and each `BYTES_PER_SECOND` return a second of it.
const PATIENCE: Duration = Duration::from_secs(20);
const BYTES_PER_SECOND: u32 = 1_024;
/// The limits for reading the rest of a refused body.
const REFUSED_BYTES_MAX: usize = 64 * 1024 * 1024;
const REFUSED_TIME: Duration = Duration::from_secs(2);

pub(crate) struct RequestBody {
    /// The lock is never taken. It lets an operation wait while it holds a reference to its request.
    stream: Mutex<BodyDataStream>,
    state: State,
    patience: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The client sends nothing before the first read.
    Unasked,
    /// The body is empty, and the client gets no answer to its `Expect`.
    Skipped,
    Arriving,
    Whole,
    Broken,
}

impl RequestBody {
    pub(crate) fn new(body: Body, headers: &HeaderMap) -> Self {
        let state = match body.is_end_stream() {
            // hyper sends no `100 Continue` for an empty body. botocore then takes the final status for that of its next
            // request on the connection, and hangs. So the connection must end.
            true if headers.contains_key(EXPECT) => State::Skipped,
            true => State::Whole,
            false if headers.contains_key(EXPECT) => State::Unasked,
            false => State::Arriving,
        };
        Self { stream: Mutex::new(body.into_data_stream()), state, patience: PATIENCE }
    }

    /// The next bytes. `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        if matches!(self.state, State::Skipped | State::Whole) {
            return Ok(None);
        }
        let began = Instant::now();
        self.state = State::Broken;
        let late = |_| {
            Code::RequestTimeout.because("the body arrived too slowly; nothing was changed, send it again")
        };
        let cut = |_| Code::IncompleteBody.because("the body ended before its length; nothing was changed");
        let bytes = timeout(self.patience, self.stream.get_mut().next())
            .await
            .map_err(late)?
            .transpose()
            .map_err(cut)?;
        let count = bytes.as_ref().map_or(0, |bytes| u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        let earned = Duration::from_secs(1) * count / BYTES_PER_SECOND;
        self.patience = (self.patience.saturating_sub(began.elapsed()) + earned).min(PATIENCE);
        self.state = if bytes.is_some() { State::Arriving } else { State::Whole };
        Ok(bytes)
    }

    /// Reads the rest, because many clients read a response only after they have sent everything. Returns whether the
    /// connection can carry another request.
    pub(crate) async fn discard(mut self) -> bool {
        let reading = async {
            let mut count = 0;
            while self.state == State::Arriving && count <= REFUSED_BYTES_MAX {
                count += self.next().await.ok().flatten().map_or(0, |bytes| bytes.len());
            }
        };
        timeout(REFUSED_TIME, reading).await.is_ok() && self.state == State::Whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a body arrives. Each of its `parts` is a delay in seconds and a length in bytes.
    async fn arrives(parts: Vec<(u64, usize)>) -> bool {
        let parts = futures::stream::iter(parts).then(|(seconds, bytes)| async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            Ok::<_, std::io::Error>(Bytes::from(vec![0; bytes]))
        });
        let mut body = RequestBody::new(Body::from_stream(parts.boxed()), &HeaderMap::new());
        loop {
            match body.next().await {
                Ok(Some(_)) => {}
                ended => return ended.is_ok(),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn body_may_be_slow_but_must_not_stall_or_drip() {
        assert!(arrives(vec![(19, 20 * 1_024); 50]).await);
        assert!(!arrives(vec![(0, 10_000_000), (21, 1)]).await, "a fast begin earns no long pause");
        assert!(!arrives(vec![(1, 1); 25]).await);
    }
}
