//! The requests of an export or an import over HTTP. If a node fails, another member takes them.

use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use slipring_client::transfer::{Conflict, Forbidden};

use crate::client::members::Members;
use crate::client::{Answer, Client};

const BACKOFF: Duration = Duration::from_millis(200);

pub(crate) struct AnyMember<'c> {
    members: Members<'c>,
    /// Whether the node that has the turn is known to belong to the cluster.
    is_checked: bool,
    limit: Duration,
}

impl<'c> AnyMember<'c> {
    /// `limit` is the timeout of a request, and of its retries.
    pub(crate) fn new(client: &'c Client, limit: Duration) -> Self {
        let mut members = Members::new(client);
        // The named node may be gone by the first request, so it names the other members now.
        let is_checked = members.connect().is_ok();
        Self { members, is_checked, limit }
    }

    /// The body of the answer to a method and a path.
    pub(crate) fn ask(&mut self, route: (&str, &str), request: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut first_failure = None;
        loop {
            let error = match self.attempt(route, request) {
                Ok(answer) => match answer.status {
                    200 => return Ok(answer.body),
                    403 if self.members.is_at_named() => return Err(Forbidden(answer.error()).into()),
                    // Another member may not know a new bucket or user yet, or ask the owner of the named node for a login.
                    401 | 403 | 404 if !self.members.is_at_named() => anyhow!(answer.error()),
                    409 => return Err(Conflict(answer.error()).into()),
                    408 | 429 | 500.. => anyhow!(answer.error()),
                    _ => bail!(answer.error()),
                },
                Err(error) => error,
            };
            let (since, cause) = first_failure.get_or_insert((Instant::now(), error));
            if since.elapsed() > self.limit {
                bail!("the cluster has failed for {} s: {cause:#}", self.limit.as_secs());
            }
            self.members.advance();
            self.is_checked = false;
            std::thread::sleep(BACKOFF);
        }
    }

    fn attempt(&mut self, route: (&str, &str), request: &[u8]) -> anyhow::Result<Answer> {
        let port = if self.is_checked { self.members.port() } else { self.members.connect()? };
        let response =
            port.with_timeout(|_| self.limit).ask_as("application/octet-stream", route, request)?;
        self.is_checked = true;
        Ok(Answer { status: response.status().as_u16(), body: response.into_body() })
    }
}
