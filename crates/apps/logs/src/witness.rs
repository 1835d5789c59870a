//! This cluster as a witness: it signs a checkpoint of another cluster only if that extends the last one that it has signed.
//!
//! A restore gives a log a new origin, and may lose entries. The witness signs that origin too, but raises an alert if its first
//! checkpoint does not extend the last one of the previous origin.
//!
//! Invariant: the checkpoint is committed to the note of its origin before the signature leaves.
//! Source: c2sp.org/tlog-witness. The federation proves the sender, so the first key for an origin is trusted.

use serde::{Deserialize, Serialize};
use slipring_logstore::tlog::{ConsistencyProof, Hash, VerifierKey, empty_root, tree};
use slipring_model::{ClusterId, Error, ErrorKind};

use crate::metrics::Incident;
use crate::name::invalid;
use crate::note::Note;
use crate::store::{Store, origin_prefix, wrong_answer};

/// The longest origin of another cluster, in bytes.
const ORIGIN_BYTES_MAX: usize = 256;

/// The question of a log to a witness.
#[derive(Serialize, Deserialize)]
pub(crate) struct Submission {
    pub(crate) key: String,
    /// A proof of consistency, with its checkpoint.
    pub(crate) proof: String,
}

/// The answer of a witness.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    Signed {
        key: String,
        line: String,
    },
    /// The proof must begin at this size.
    Knows(u64),
    /// The checkpoint contradicts the last one.
    Fork,
    Failed(Error),
}

/// The last checkpoint that this cluster has signed for an origin.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Seen {
    key: String,
    size: u64,
    root: Hash,
}

/// The last two origins of a log.
#[derive(Default, Serialize, Deserialize)]
struct Origins {
    latest: Option<String>,
    /// The predecessor until a checkpoint of `latest` is stored.
    previous: Option<String>,
}

pub(crate) async fn answer(store: &Store, cluster: ClusterId, question: &str) -> Result<Verdict, Error> {
    let (key, proof) =
        authenticate(cluster, question).inspect_err(|error| Incident::Invalid.note(&error.message))?;
    let mut note = read_seen(store, key.name()).await?;
    let judged = match predecessor(store, key.name(), note.value.is_none()).await? {
        Some(predecessor) => judge_renewal(&predecessor, &key, &proof),
        None => judge(note.value.as_ref(), &key, &proof),
    };
    match judged {
        Ok(seen) if note.value.as_ref() == Some(&seen) => {}
        Ok(seen) => note.write(store, Some(seen)).await?,
        Err(Verdict::Fork) => {
            Incident::Fork.note(proof.checkpoint.to_string().escape_debug());
            return Ok(Verdict::Fork);
        }
        Err(verdict) => return Ok(verdict),
    }
    let witness = store.witness(note.era.ok_or_else(wrong_answer)?)?;
    store.metrics.cosigned.inc();
    Ok(Verdict::Signed {
        key: witness.key().to_string(),
        line: witness.cosign(&proof.checkpoint, store.node.wall_ms() / 1_000),
    })
}

async fn read_seen(store: &Store, origin: &str) -> Result<Note<Option<Seen>>, Error> {
    Note::read(store, format!("witnessed/{origin}")).await
}

/// Notes the origin of a log. For a new origin, returns the last checkpoint that this cluster has signed for the log.
async fn predecessor(store: &Store, origin: &str, is_new: bool) -> Result<Option<Seen>, Error> {
    let log = origin.rsplit_once('/').map_or(origin, |(log, _era)| log);
    let mut origins = Note::<Origins>::read(store, format!("origins/{log}")).await?;
    if !is_new && origins.value.latest.is_some() {
        return Ok(None);
    }
    let mut previous = None;
    let mut seen = None;
    for candidate in [&origins.value.latest, &origins.value.previous] {
        if let Some(earlier) = candidate
            && seen.is_none()
        {
            seen = read_seen(store, earlier).await?.value;
            previous = Some(earlier.clone());
        }
    }
    if origins.value.latest.as_deref() != Some(origin) {
        origins.write(store, Origins { latest: Some(origin.to_owned()), previous }).await?;
    }
    Ok(seen)
}

/// As [`judge`], for the first checkpoint of a log under a new origin.
fn judge_renewal(old: &Seen, key: &VerifierKey, proof: &ConsistencyProof) -> Result<Seen, Verdict> {
    let new = proof.checkpoint.claimed();
    if new.size >= old.size && proof.old_size != old.size {
        return Err(Verdict::Knows(old.size));
    }
    if !tree::is_consistent((old.size, old.root), (new.size, new.root), &proof.hashes) {
        Incident::Rewritten.note(format_args!(
            "{} does not begin with the {} entries of {}; ask its operators whether they have restored or deleted it",
            new.origin.escape_debug(),
            old.size,
            old.key.escape_debug()
        ));
    }
    Ok(Seen { key: key.to_string(), size: new.size, root: new.root })
}

fn authenticate(cluster: ClusterId, question: &str) -> Result<(VerifierKey, ConsistencyProof), Error> {
    let Submission { key, proof } =
        serde_json::from_str(question).map_err(|_| invalid("the question to a witness is malformed"))?;
    let (key, proof): (VerifierKey, ConsistencyProof) =
        (key.parse().map_err(invalid)?, proof.parse().map_err(invalid)?);
    let origin = &proof.checkpoint.verify(&key).map_err(invalid)?.origin;
    // Otherwise one member could take the origin of another.
    if origin != key.name() || origin.len() > ORIGIN_BYTES_MAX || !origin.starts_with(&origin_prefix(cluster))
    {
        return Err(Error::new(ErrorKind::Forbidden, "the checkpoint belongs to no log of its sender"));
    }
    Ok((key, proof))
}

/// Returns the state after a checkpoint with a valid signature, or the reason to refuse it.
fn judge(seen: Option<&Seen>, key: &VerifierKey, proof: &ConsistencyProof) -> Result<Seen, Verdict> {
    let (new, key) = (proof.checkpoint.claimed(), key.to_string());
    let old = seen.map_or((0, empty_root()), |seen| (seen.size, seen.root));
    if proof.old_size != old.0 {
        return Err(Verdict::Knows(old.0));
    }
    match seen.is_none_or(|seen| seen.key == key)
        && tree::is_consistent(old, (new.size, new.root), &proof.hashes)
    {
        true => Ok(Seen { key, size: new.size, root: new.root }),
        false => Err(Verdict::Fork),
    }
}

#[cfg(test)]
mod tests {
    use slipring_logstore::tlog::{Signer, leaf_hash, node_hash};

    use super::*;

    #[test]
    fn witness_signs_only_a_tree_that_has_grown() {
        let [log, other] = [1, 2].map(|seed| Signer::of_log("log", &[seed; 32]).unwrap());
        let [first, second, forged] = [b"1", b"2", b"x"].map(|entry| leaf_hash(entry));
        let seen = judge(None, log.key(), &ConsistencyProof::new(0, Vec::new(), log.sign(1, first))).ok();
        let refusal = |by: &Signer, old, hashes: &[Hash], size, root| {
            judge(seen.as_ref(), by.key(), &ConsistencyProof::new(old, hashes.to_vec(), by.sign(size, root)))
                .err()
        };
        assert_eq!(refusal(&log, 1, &[second], 2, node_hash(&first, &second)), None);
        assert_eq!(refusal(&log, 0, &[], 2, node_hash(&forged, &second)), Some(Verdict::Knows(1)));
        assert_eq!(refusal(&log, 1, &[second], 2, node_hash(&forged, &second)), Some(Verdict::Fork));
        assert_eq!(refusal(&log, 1, &[], 1, forged), Some(Verdict::Fork));
        assert_eq!(refusal(&log, 1, &[], 0, empty_root()), Some(Verdict::Fork));
        assert_eq!(refusal(&other, 1, &[], 1, first), Some(Verdict::Fork));
    }

    #[test]
    fn cluster_submits_only_its_own_origins() {
        let [own, other] = [1, 2].map(|byte| ClusterId([byte; 16]));
        let log = Signer::of_log(&format!("{}log/1", origin_prefix(own)), &[1; 32]).unwrap();
        let proof = ConsistencyProof::new(0, Vec::new(), log.sign(0, empty_root())).to_string();
        let question = serde_json::to_string(&Submission { key: log.key().to_string(), proof }).unwrap();
        assert!(authenticate(own, &question).is_ok());
        assert!(
            authenticate(other, &question).is_err()
                && authenticate(own, &question.replace("\\n0\\n", "\\n1\\n")).is_err()
        );
    }
}
