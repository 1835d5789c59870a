//! The handle for one log.

use std::sync::Arc;

use bytes::Bytes;
use slipring_logstore::tlog::{
    ConsistencyProof, InclusionProof, SignedCheckpoint, VerifierKey, bundle, leaf_hash,
};
use slipring_logstore::{Answer, Query, Request};
use slipring_model::{Error, ErrorKind};
use slipring_node::accounts::{Right, check};

use crate::appender::{Appender, Entries};
use crate::limits::{BATCH_BYTES_MAX, BATCH_ENTRIES_MAX};
use crate::metrics::note_refusal;
use crate::name::{
    BUCKET_LOG_PREFIX, CLUSTER_LOG, check_append, check_name, check_read, check_values, invalid,
    source_of_rules,
};
use crate::store::{Signed, Store, wrong_answer};
use crate::{bucket_log, cluster_log, cosigning};

/// An audit log: a list of entries that only grows. The first append creates it.
///
/// Each method fails with `Invalid` for a wrong name, and with `Unavailable` while the logs have no majority. A read sees every append
/// that was answered before it. It returns `None` if the log does not exist, or is too short.
#[derive(Clone)]
pub struct Log {
    pub(crate) store: Arc<Store>,
    pub(crate) appender: Arc<Appender>,
    pub(crate) name: String,
    /// Whether the cluster itself uses the handle, so that no permission is needed.
    pub(crate) is_own: bool,
}

/// The present state of a log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogStatus {
    /// The present tree. It has the signatures of witnesses, if they have seen exactly this tree.
    pub checkpoint: SignedCheckpoint,
    /// The key of the log. Keep it, and verify later checkpoints with the kept key.
    pub key: VerifierKey,
    /// The number of restores and forced recoveries. Each has changed the origin and the key.
    pub renewals: u32,
    /// The latest tree that other clusters of the federation have signed.
    pub witnessed: Option<SignedCheckpoint>,
    /// The keys of those clusters, as they have reported them.
    pub witness_keys: Vec<VerifierKey>,
}

impl Log {
    /// Appends an entry of at most 65,535 bytes. Returns its index and its proof, once a majority has it on disk.
    ///
    /// # Errors
    /// After `OutcomeUnknown`, the log may have the entry. After any other error, it does not.
    pub async fn append(&self, entry: impl AsRef<[u8]>) -> Result<InclusionProof, Error> {
        self.append_all(&[entry.as_ref()]).await?.pop().ok_or_else(wrong_answer)
    }

    /// Appends up to 1,024 entries with at most 1 MiB in a row, all or none.
    ///
    /// # Errors
    /// Those of [`Log::append`].
    pub async fn append_all(&self, entries: &[impl AsRef<[u8]>]) -> Result<Vec<InclusionProof>, Error> {
        let appended = async {
            self.check(check_append)?;
            self.appender.append(&self.name, pack(entries)?).await
        };
        appended.await.inspect_err(note_refusal)
    }

    /// The entry at an index. The first has index 0.
    ///
    /// # Errors
    /// See [`Log`].
    pub async fn get(&self, index: u64) -> Result<Option<Bytes>, Error> {
        Ok(self.entries(index, 1).await?.pop())
    }

    /// Up to `count` entries from an index on. Large entries come in shorter lists, so only an empty list means the end.
    ///
    /// # Errors
    /// See [`Log`].
    pub async fn entries(&self, from: u64, count: usize) -> Result<Vec<Bytes>, Error> {
        let query = Query::Entries { from, count: count.min(BATCH_ENTRIES_MAX) as u64 };
        let packed = self.bytes(query).await?.unwrap_or_default();
        // After the read, because the log may get its first values at any time.
        if let Some(source) = self.name.strip_prefix(BUCKET_LOG_PREFIX).filter(|_| !self.is_own)
            && let Err(forbidden) = check_values(source_of_rules(&self.store, source), None)
            && bucket_log::has_values(&self.store, source).await?
        {
            note_refusal(&forbidden);
            return Err(forbidden);
        }
        bundle::entries(&packed)
            .map(|entry| entry.map(|entry| packed.slice_ref(entry)).map_err(|_| wrong_answer()))
            .collect()
    }

    /// The number of entries. 0 if the log does not exist.
    ///
    /// # Errors
    /// See [`Log`].
    pub async fn size(&self) -> Result<u64, Error> {
        match self.read(Query::Head).await? {
            Answer::Tree { size, .. } => Ok(size),
            _ => Ok(0),
        }
    }

    /// The present checkpoint, the key and the witnesses.
    ///
    /// # Errors
    /// See [`Log`].
    pub async fn status(&self) -> Result<Option<LogStatus>, Error> {
        self.check(check_read).inspect_err(note_refusal)?;
        // In this order, the witnessed tree is never the larger one.
        let cosigned = cosigning::latest(&self.store, &self.name).await?;
        let Some(Signed { checkpoint, signer, era, .. }) = self.tree(Query::Head).await? else {
            return Ok(None);
        };
        let (witnessed, keys) =
            cosigned.filter(|(cosigned, _)| cosigned.claimed().origin == checkpoint.claimed().origin).unzip();
        let checkpoint = witnessed
            .clone()
            .filter(|cosigned| cosigned.claimed() == checkpoint.claimed())
            .unwrap_or(checkpoint);
        let (key, witness_keys) = (signer.key().clone(), keys.unwrap_or_default());
        Ok(Some(LogStatus { checkpoint, key, renewals: era.number, witnessed, witness_keys }))
    }

    /// The proof that the present tree has the entry at an index.
    ///
    /// # Errors
    /// See [`Log`].
    pub async fn prove(&self, index: u64) -> Result<Option<InclusionProof>, Error> {
        let signed = self.tree(Query::Inclusion { index, size: None }).await?;
        Ok(signed.map(|signed| InclusionProof::new(index, signed.proof, signed.checkpoint)))
    }

    /// As [`Log::prove`], for the latest tree that witnesses have signed.
    ///
    /// # Errors
    /// See [`Log`].
    #[doc(hidden)]
    pub async fn prove_witnessed(&self, index: u64) -> Result<Option<InclusionProof>, Error> {
        self.check(check_read).inspect_err(note_refusal)?;
        let Some((cosigned, _)) = cosigning::latest(&self.store, &self.name).await? else { return Ok(None) };
        let signed = self.tree(Query::Inclusion { index, size: Some(cosigned.claimed().size) }).await?;
        let signed = signed.filter(|signed| signed.checkpoint.claimed() == cosigned.claimed());
        Ok(signed.map(|signed| InclusionProof::new(index, signed.proof, cosigned)))
    }

    /// The proof that the present tree begins with the tree of an earlier size.
    ///
    /// # Errors
    /// See [`Log`].
    pub async fn prove_consistency(&self, old_size: u64) -> Result<Option<ConsistencyProof>, Error> {
        let signed = self.tree(Query::Consistency { old: old_size, size: None }).await?;
        Ok(signed.map(|signed| ConsistencyProof::new(old_size, signed.proof, signed.checkpoint)))
    }

    /// Creates the log without an entry. For `_cluster` and `_bucket.NAME`, the cluster then writes its changes there.
    ///
    /// # Errors
    /// `Invalid`: that bucket does not exist, or is not strong. After any error, the caller may repeat the call.
    pub async fn enable(&self) -> Result<(), Error> {
        let enabled = async {
            match self.name.strip_prefix(BUCKET_LOG_PREFIX) {
                None if self.name != CLUSTER_LOG => {
                    self.check(check_append)?;
                    self.store
                        .call(Request::Append { log: self.name.clone(), bundle: Bytes::new(), note: None })
                        .await
                        .map(drop)
                }
                None => {
                    self.check(check_manage)?;
                    match cluster_log::catch_up(&self.store).await {
                        // The leader has been faster.
                        Err(error) if error.kind == ErrorKind::Conflict && self.store.bucket().is_some() => {
                            Ok(())
                        }
                        copied => copied.map(drop),
                    }
                }
                Some(bucket) => {
                    self.check(check_manage)?;
                    bucket_log::enable(&self.store, bucket, false).await
                }
            }
        };
        enabled.await.inspect_err(note_refusal)
    }

    /// As [`Log::enable`] for `_bucket.NAME`, but the entries also contain the values. No value can ever be removed from the log.
    ///
    /// # Errors
    /// Those of [`Log::enable`]. `Conflict`: the log is enabled without values.
    pub async fn enable_with_values(&self) -> Result<(), Error> {
        let enabled = async {
            self.check(check_manage)?;
            let bucket = self
                .name
                .strip_prefix(BUCKET_LOG_PREFIX)
                .ok_or_else(|| invalid("only the log of a bucket can have values"))?;
            bucket_log::enable(&self.store, bucket, true).await
        };
        enabled.await.inspect_err(note_refusal)
    }

    /// Ends the log `_bucket.NAME`, after all changes of the bucket before this call. Its entries stay.
    ///
    /// # Errors
    /// `Invalid`: the log has another name. After any error, the caller may repeat the call.
    pub async fn disable(&self) -> Result<(), Error> {
        let disabled = async {
            self.check(check_manage)?;
            let bucket = self
                .name
                .strip_prefix(BUCKET_LOG_PREFIX)
                .ok_or_else(|| invalid("only the log of a bucket can be disabled"))?;
            bucket_log::disable(&self.store, bucket).await
        };
        disabled.await.inspect_err(note_refusal)
    }

    pub(crate) async fn bytes(&self, query: Query) -> Result<Option<Bytes>, Error> {
        match self.read(query).await? {
            Answer::Bytes(bytes) => Ok(Some(bytes)),
            _ => Ok(None),
        }
    }

    async fn read(&self, query: Query) -> Result<Answer, Error> {
        self.check(check_read).inspect_err(note_refusal)?;
        Ok(self.store.call(Request::Read(self.name.clone(), query)).await?.answer)
    }

    async fn tree(&self, query: Query) -> Result<Option<Signed>, Error> {
        self.check(check_read).inspect_err(note_refusal)?;
        self.store.tree(&self.name, query).await
    }

    fn check(&self, permission: fn(&Store, &str) -> Result<(), Error>) -> Result<(), Error> {
        check_name(&self.name)?;
        if self.is_own { Ok(()) } else { permission(&self.store, &self.name) }
    }
}

fn check_manage(_: &Store, _: &str) -> Result<(), Error> {
    check(Right::Manage, None, &[], &[])
}

fn pack(entries: &[impl AsRef<[u8]>]) -> Result<Entries, Error> {
    if !(1..=BATCH_ENTRIES_MAX).contains(&entries.len()) {
        return Err(invalid(format!("an append has 1 to {BATCH_ENTRIES_MAX} entries")));
    }
    let mut packed = Vec::new();
    for entry in entries {
        let too_large = |_| invalid("an entry has at most 65,535 bytes, so append the hash of larger data");
        bundle::push(&mut packed, entry.as_ref()).map_err(too_large)?;
        if packed.len() > BATCH_BYTES_MAX {
            return Err(invalid("the entries of an append have at most 1 MiB together"));
        }
    }
    Ok(Entries { bundle: packed, leaves: entries.iter().map(|entry| leaf_hash(entry.as_ref())).collect() })
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log").field("name", &self.name).finish_non_exhaustive()
    }
}
