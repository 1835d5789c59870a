//! The clients of a run on audit logs, as a guest of the cluster.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_logs::tlog::InclusionProof;
use slipring_logs::{Log, Logs};
use slipring_model::{BucketPolicy, Error, ErrorKind};
use slipring_node::Builder;

use super::rules::{Fate, Seen};
use crate::guest::{Guest, GuestClient};
use crate::violation::Violation;

const LOG: &str = "events";
/// Between two requests of one client, in milliseconds.
const REST_MS: Range<u64> = 20..300;

#[derive(Default)]
pub(super) struct Clients {
    pub(super) seen: Mutex<Seen>,
}

impl Clients {
    async fn append(&self, log: &Log, count: usize) -> Result<(), Error> {
        let entries = self.seen.lock().new_entries(count);
        let proofs = log.append_all(&entries).await;
        let mut seen = self.seen.lock();
        match &proofs {
            Ok(proofs) => {
                entries.into_iter().zip(proofs).for_each(|(entry, proof)| seen.promised(entry, proof.clone()))
            }
            Err(error) if error.kind == ErrorKind::OutcomeUnknown => {}
            Err(_) => seen.fates.extend(entries.into_iter().map(|entry| (entry, Fate::Refused))),
        }
        proofs.map(drop)
    }

    async fn read_status(&self, log: &Log) -> Result<(), Error> {
        let status = log.status().await?;
        self.seen.lock().keep_status(status);
        Ok(())
    }

    /// Asks for the proof from some checkpoint that a client has seen.
    async fn prove_growth(&self, log: &Log, choice: usize) -> Result<(), Error> {
        let Some(old) = self.seen.lock().some_checkpoint(choice) else { return Ok(()) };
        let proof = log.prove_consistency(old.size).await?;
        self.seen.lock().grown.extend(proof.map(|proof| (old, proof)));
        Ok(())
    }

    async fn prove_entry(&self, log: &Log, choice: usize) -> Result<(), Error> {
        let Some((entry, before)) = self.seen.lock().some_promise(choice) else { return Ok(()) };
        let proof = log.prove(before.index).await?;
        let is_same_log =
            |proof: &InclusionProof| proof.checkpoint.claimed().origin == before.checkpoint.claimed().origin;
        self.seen.lock().included.extend(proof.filter(is_same_log).map(|proof| (entry, proof)));
        Ok(())
    }

    async fn read_all(&self, log: &Log) -> Result<(), Error> {
        self.append(log, 1).await?;
        let status = log.status().await?.ok_or_else(|| Error::unavailable("the log is missing"))?;
        let (size, mut entries) = (status.checkpoint.claimed().size as usize, Vec::new());
        while let page @ [_, ..] = &log.entries(entries.len() as u64, size - entries.len()).await?[..] {
            entries.extend_from_slice(page);
        }
        let mut seen = self.seen.lock();
        if seen.last.as_ref().is_none_or(|(_, known)| known.len() < entries.len()) {
            seen.last = Some((status.checkpoint.claimed().clone(), entries));
        }
        seen.keep_status(Some(status));
        Ok(())
    }
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        slipring_logs::install(builder)
    }

    fn policy(&self) -> BucketPolicy {
        BucketPolicy { service: slipring_logs::SERVICE.to_owned(), ..BucketPolicy::strong() }
    }

    fn work(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(client.rng.u64(REST_MS))).await;
                let Some(logs) = Logs::of(&client.node).ok().filter(|_| client.workload.is_open()) else {
                    return;
                };
                let (log, choice) = (logs.log(LOG), client.rng.usize(..));
                let outcome = match client.rng.u8(..20) {
                    0..2 => self.read_status(&log).await,
                    2..4 => self.prove_growth(&log, choice).await,
                    4..6 => self.prove_entry(&log, choice).await,
                    6 => self.append(&log, 2 + choice % 40).await,
                    _ => self.append(&log, 1).await,
                };
                let is_broken =
                    |error: &Error| matches!(error.kind, ErrorKind::Invalid | ErrorKind::Internal);
                self.seen.lock().broken.extend(outcome.err().filter(is_broken));
            }
        })
    }

    /// The clients end with the workload.
    fn close(&self) {}

    fn finish(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let Ok(logs) = Logs::of(&client.node) else { return false };
            let read = self.read_all(&logs.log(LOG)).await;
            read.inspect_err(|error| {
                client.journal.note(format_args!("{} cannot read the log: {error}", client.name))
            })
            .is_ok()
        })
    }

    fn requests(&self) -> usize {
        self.seen.lock().fates.len()
    }

    /// The rules need the ledger of the run, so the run applies them.
    fn check(&self) -> Result<(), Violation> {
        Ok(())
    }
}
