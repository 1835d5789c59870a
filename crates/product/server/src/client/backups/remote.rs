//! The steps of a backup or a restore over HTTP. If a node fails, another member takes them.

use std::time::Duration;

use bytes::Bytes;
use slipring_backup::Cluster;
use slipring_model::{Error, ErrorKind};

use crate::client::members::Members;
use crate::client::{Answer, Client};

/// A step is repeated for this many request timeouts.
const PATIENCE_LIMITS: u32 = 2;

pub(super) struct Remote<'c> {
    members: Members<'c>,
    /// Whether the node that has the turn is known to belong to the cluster.
    is_checked: bool,
    limit: Duration,
}

impl<'c> Remote<'c> {
    /// Fails at once if the named node does not answer.
    pub(super) fn new(client: &'c Client, limit: Duration) -> anyhow::Result<Self> {
        let mut members = Members::new(client);
        members.connect()?;
        Ok(Self { members, is_checked: true, limit })
    }

    fn ask(&mut self, question: &[u8]) -> anyhow::Result<Answer> {
        let port = if self.is_checked { self.members.port() } else { self.members.connect()? };
        let response = port.with_timeout(|_| self.limit).ask_as(
            "application/octet-stream",
            ("POST", "/v1/backups/steps"),
            question,
        )?;
        self.is_checked = true;
        Ok(Answer { status: response.status().as_u16(), body: response.into_body() })
    }
}

impl Cluster for Remote<'_> {
    fn step(&mut self, question: &[u8]) -> Result<Bytes, Error> {
        let error = match self.ask(question) {
            Ok(answer) => match answer.status {
                200 => return Ok(answer.body.into()),
                404 => {
                    let message = "the node has no backups; build its program with the feature `backups`";
                    return Err(Error::new(ErrorKind::Invalid, message));
                }
                409 => return Err(Error::new(ErrorKind::Conflict, answer.error())),
                // The owner of a node needs no login there, but the other members ask for one.
                401 | 403 if !self.members.is_at_named() => Error::unavailable(answer.error()),
                408 | 429 | 500.. => Error::unavailable(answer.error()),
                _ => return Err(Error::new(ErrorKind::Invalid, answer.error())),
            },
            Err(error) => Error::unavailable(format!("{error:#}")),
        };
        self.members.advance();
        self.is_checked = false;
        Err(error)
    }

    fn patience(&self) -> Duration {
        self.limit * PATIENCE_LIMITS
    }
}
