//! `slipring log verify`: checks a proof offline, or computes the whole tree of a log again.
//!
//! It trusts only the keys and the files that it gets. Without a key, it takes that of the node, and says so.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use indicatif::ProgressBar;
use serde_json::{Map, Value, json};
use slipring_apps::logs::tlog::{
    Checkpoint, ConsistencyProof, Frontier, InclusionProof, SignedCheckpoint, TEXT_BYTES_MAX, TILE_WIDTH,
    Tile, VerifierKey, bundle, leaf_hash,
};
use slipring_client::grammar::FILE;
use slipring_client::output::{note, visible};
use slipring_http::bytes_field;
use slipring_security::{read_small_input, read_small_text};

use super::super::{Client, at, plain};
use super::{bytes, entry_of, path, print, text};

#[derive(Args)]
pub(crate) struct Verifying {
    /// The log. Without --proof, the command reads all its entries, and compares their tree with the signed checkpoint.
    #[arg(required_unless_present_all = ["proof", "log_key"])]
    log: Option<String>,
    /// A file from `slipring log prove`, or - for the input.
    #[arg(long, value_name = "FILE", value_parser = FILE)]
    proof: Option<PathBuf>,
    /// The key of the log, from `slipring log key`. Default: the key that the node reports now.
    #[arg(long, value_name = "KEY")]
    log_key: Option<VerifierKey>,
    /// The entry that the proof must prove, or - to read it from the input. Default: the entry in the proof.
    #[arg(long, value_name = "TEXT", requires = "proof")]
    entry: Option<String>,
    /// A file with an earlier checkpoint or proof. The log must still begin with its entries.
    #[arg(long, value_name = "FILE", value_parser = FILE)]
    since: Option<PathBuf>,
    /// The key that has signed the file of --since, if a restore or a recovery has changed the key of the log.
    #[arg(long, value_name = "KEY", requires = "since")]
    since_key: Option<VerifierKey>,
    /// The key of a witness that must have signed the checkpoint. May be repeated.
    #[arg(long, value_name = "KEY")]
    witness: Vec<VerifierKey>,
}

type Visit<'v> = dyn FnMut(&[u8]) -> anyhow::Result<()> + 'v;

/// The result of a check.
struct Verified {
    checkpoint: SignedCheckpoint,
    /// The statement about it, for people and for programs.
    sentence: String,
    fields: Map<String, Value>,
}

impl Verifying {
    pub(super) fn run(&self, client: &Client) -> anyhow::Result<()> {
        let log = self.log.as_deref().unwrap_or_default();
        let key = self.log_key.clone().map_or_else(|| key_of_node(client, log), Ok)?;
        let since =
            self.since.as_deref().map(|file| self.earlier(file, &key).context("--since")).transpose()?;
        let Verified { checkpoint, mut sentence, mut fields } = match &self.proof {
            Some(file) => self.check_proof(&read(file).context("--proof")?, &key, since.as_ref())?,
            None => {
                check_log((client, log), (&key, !self.witness.is_empty()), since.as_ref(), &mut |_| Ok(()))?
            }
        };
        for witness in &self.witness {
            checkpoint
                .verify_witness(witness)
                .with_context(|| format!("the witness {} is missing", witness.name()))?;
        }
        let Checkpoint { origin, size, .. } = checkpoint.claimed();
        if let Some(old) = since.filter(|old| old.origin != *origin) {
            sentence += &format!(" since {}, which had another key", visible(&old.origin));
            if self.since_key.is_none() {
                sentence += " (to check the earlier signature too, give --since-key)";
            }
            fields.insert("old_origin".to_owned(), json!(old.origin));
        }
        fields.extend(
            [("ok", json!(true)), ("origin", json!(origin)), ("size", json!(size))]
                .map(|(name, value)| (name.to_owned(), value)),
        );
        print(client, &fields.into(), &format!("ok: {origin} has {size} entries, and {sentence}"))
    }

    /// The checkpoint in a file, which may also be a proof.
    fn earlier(&self, file: &Path, key: &VerifierKey) -> anyhow::Result<Checkpoint> {
        let text = read(file)?;
        let of_proof = text.parse().map(|proof: InclusionProof| proof.checkpoint);
        let of_proof = of_proof.or_else(|_| text.parse().map(|proof: ConsistencyProof| proof.checkpoint));
        let signed: SignedCheckpoint = of_proof.or_else(|_| text.parse())?;
        let origin = signed.claimed().origin.as_str();
        let is_renewed =
            origin != key.name() && log_name(origin).is_some_and(|log| Some(log) == log_name(key.name()));
        let old = match &self.since_key {
            Some(old_key) => signed.verify(old_key)?,
            // The hashes alone prove that the log begins with the tree in this file, whoever has signed it.
            None if is_renewed => signed.claimed(),
            None => signed.verify(key)?,
        };
        ensure!(is_renewed || origin == key.name(), "the checkpoint belongs to another log");
        Ok(old.clone())
    }

    fn check_proof(
        &self,
        text: &str,
        key: &VerifierKey,
        since: Option<&Checkpoint>,
    ) -> anyhow::Result<Verified> {
        const WRONG: &str = "the proof is wrong";
        if text.starts_with("old ") {
            ensure!(
                self.entry.is_none(),
                "this proof is about two checkpoints, and about no entry; leave --entry out"
            );
            let proof: ConsistencyProof = text.parse().context(WRONG)?;
            let old = since.context("this proof needs the earlier checkpoint; name its file with --since")?;
            // `earlier` has accepted the origin, which a restore may have changed.
            let mut old = old.clone();
            key.name().clone_into(&mut old.origin);
            proof.verify(key, &old).context(WRONG)?;
            let fields = Map::from_iter([("old_size".to_owned(), json!(old.size))]);
            return Ok(Verified {
                checkpoint: proof.checkpoint,
                sentence: format!("its first {} are unchanged", old.size),
                fields,
            });
        }
        let proof: InclusionProof = text.parse().context(WRONG)?;
        ensure!(
            since.is_none(),
            "this proof is about one entry; for --since, use a proof from `slipring log prove --from`"
        );
        let entry = self.entry.as_deref().map(entry_of).transpose()?.or_else(|| proof.extra.clone());
        let entry = entry.context("the proof does not contain its entry; give it with --entry")?;
        proof.verify(key, &entry).context(WRONG)?;
        let sentence = format!("entry {} is: {}", proof.index, visible(&String::from_utf8_lossy(&entry)));
        let fields = Map::from_iter([("index".to_owned(), json!(proof.index)), bytes_field("entry", &entry)]);
        Ok(Verified { checkpoint: proof.checkpoint, sentence, fields })
    }
}

/// Passes each entry of a log to `each`, and then checks all of them against the signed checkpoint.
pub(in crate::client) fn read_verified(
    client: &Client,
    log: &str,
    each: &mut Visit<'_>,
) -> anyhow::Result<()> {
    let key = plain(at(&client.ask_json("GET", &path(log, ""), None)?, "/key")).parse()?;
    check_log((client, log), (&key, false), None, each).map(drop)
}

fn check_log(
    (client, log): (&Client, &str),
    (key, is_witnessed): (&VerifierKey, bool),
    since: Option<&Checkpoint>,
    each: &mut Visit<'_>,
) -> anyhow::Result<Verified> {
    let note = text(client, log, &format!("/checkpoint?witnessed={is_witnessed}"))?;
    let checkpoint: SignedCheckpoint = note.parse().context("the checkpoint is malformed")?;
    let head = checkpoint
        .verify(key)
        .context("the log fails the check, or has a new key since a restore or a recovery (`slipring log key` shows it)")?;
    let (mut tree, bar) = (Frontier::default(), ProgressBar::new(head.size));
    let is_old = |tree: &Frontier| since.is_none_or(|old| old.size == tree.size() && old.root == tree.root());
    let mut has_old = is_old(&tree);
    while tree.size() < head.size {
        let width = TILE_WIDTH.min(head.size - tree.size());
        let tile = Tile { level: None, index: tree.size() / TILE_WIDTH, width: width as u16 };
        let packed = bytes(client, log, &format!("/tile/{tile}"))?;
        let entries: Vec<&[u8]> =
            bundle::entries(&packed).take(TILE_WIDTH as usize + 1).collect::<Result<_, _>>()?;
        ensure!(
            entries.len() as u64 == width,
            "the log fails the check: the bundle {tile} has the wrong length"
        );
        for entry in entries {
            each(entry)?;
            tree.push(leaf_hash(entry), |_, _| ());
            has_old |= is_old(&tree);
        }
        bar.set_position(tree.size());
    }
    bar.finish_and_clear();
    ensure!(tree.root() == head.root, "the log fails the check: its entries do not lead to the signed root");
    ensure!(has_old, "the log fails the check: it does not begin with the entries of the earlier checkpoint");
    let unchanged = since.map(|old| format!("; its first {} are unchanged", old.size)).unwrap_or_default();
    let fields = Map::from_iter(since.map(|old| ("old_size".to_owned(), json!(old.size))));
    Ok(Verified { checkpoint, sentence: format!("all match its signature{unchanged}"), fields })
}

fn key_of_node(client: &Client, log: &str) -> anyhow::Result<VerifierKey> {
    let key = plain(at(&client.ask_json("GET", &path(log, ""), None)?, "/key")).parse()?;
    if !client.is_json {
        note!(
            "slipring: the key comes from the node; to trust no node, give a key that you have kept with --log-key"
        );
    }
    Ok(key)
}

/// The name in an origin of the form `slipring/CLUSTER/LOG/ERA`. A restore may change both other parts.
fn log_name(origin: &str) -> Option<&str> {
    origin.strip_prefix("slipring/")?.split('/').nth(1)
}

/// A shell may have removed the last line break, or added one.
fn read(file: &Path) -> anyhow::Result<String> {
    let text = if file == "-" {
        read_small_input(TEXT_BYTES_MAX).context("cannot read the input")?
    } else {
        read_small_text(file, TEXT_BYTES_MAX).with_context(|| format!("cannot read {}", file.display()))?
    };
    Ok(format!("{}\n", text.trim_end()))
}
