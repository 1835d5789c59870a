//! Updates a large key by writing only the members that have changed.
//!
//! Invariant: a member gets the state that it has in the source now, so a patch may be repeated. If the member changes during the
//! patch, the feed names it again.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use slipring_formats::rdb::{Piece, Record, Value};
use slipring_interchange::{Bucket, Command, Extent, Step, Steps, command, id_text};

use crate::transfer::fetch::{self, Fetched, Fetcher, Measured, Member, on};
use crate::transfer::pipeline::Pipeline;

/// The most members of one command, and the bytes of values at which it takes no more.
const BATCH_MEMBERS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;
/// The most memory of a search for changed members, and the cost of a member besides its name.
const SEARCH_BYTES_MAX: usize = 128 << 20;
const MEMBER_BYTES: usize = 96;

/// One key on both sides.
pub(crate) struct Patch<'p> {
    pub(crate) source: &'p mut Fetcher,
    pub(crate) target: &'p mut Fetcher,
    pub(crate) pipeline: &'p mut Pipeline,
    pub(crate) database: u32,
    pub(crate) bucket: &'p Bucket,
    /// The key in the source.
    pub(crate) wanted: &'p Measured<'p>,
}

impl Patch<'_> {
    /// After an error, the key may be in any state, and the caller must copy it whole.
    pub(crate) fn apply(&mut self, extent: Extent) -> anyhow::Result<()> {
        let Measured { key, kind, .. } = self.wanted;
        let expires_at = self.copy_expiry()?;
        let stored_kind = self.target.server.ask(self.bucket.number, on("TYPE", key))?.text();
        ensure!(stored_kind == *kind, "the key has another type");
        let names = match extent {
            Extent::Members(names) => Vec::from_iter(names),
            Extent::Whole if kind == "list" || kind == "stream" => bail!("the elements have no names"),
            Extent::Whole => self.differing_members()?,
        };
        if kind == "stream" {
            self.follow_stream()?;
        }
        for batch in names.chunks(BATCH_MEMBERS) {
            self.copy_members(batch)?;
        }
        // If the copy has expired meanwhile, the patch has created a new key without the other members, and without an expiry.
        ensure!(self.target.expiry(self.bucket.number, key)? == Some(expires_at), "the key has expired");
        Ok(())
    }

    /// Returns the expiry that the copy has now. As in a whole copy, a key without one gets the TTL of its bucket.
    fn copy_expiry(&mut self) -> anyhow::Result<Option<u64>> {
        let key = self.wanted.key;
        let expires_at = self.source.expiry(self.database, key)?.context("the source has lost the key")?;
        match (expires_at, self.bucket.ttl_ms) {
            (Some(ms), _) => self.run(command([&"PEXPIREAT", key, &ms.to_string()]))?,
            (None, None) => self.run(on("PERSIST", key))?,
            (None, Some(ttl_ms)) => {
                self.run(command([&"PEXPIRE", key, &ttl_ms.to_string()]))?;
                return self.target.expiry(self.bucket.number, key)?.context("the key has expired");
            }
        }
        Ok(expires_at)
    }

    fn copy_members(&mut self, names: &[Bytes]) -> anyhow::Result<()> {
        let Measured { key, kind, .. } = self.wanted;
        let mut write = |value: Option<Value>| {
            let Some(value) = value else { return Ok(()) };
            let piece =
                Piece { is_first: false, ..Piece::whole(self.database, Bytes::clone(key), value, None) };
            add(self.pipeline, self.bucket, &piece)
        };
        let mut present = None;
        let mut present_bytes = 0;
        let mut absent = Vec::new();
        fetch::read_members(&mut self.source.server, self.database, self.wanted, names, &mut |member| {
            match (member, &mut present) {
                (Member::Absent(name), _) => absent.push(name),
                (Member::Present(Value::Set(new)), Some(Value::Set(all))) => all.extend(new),
                (Member::Present(Value::SortedSet(new)), Some(Value::SortedSet(all))) => all.extend(new),
                (Member::Present(Value::Hash(new)), Some(Value::Hash(all))) => {
                    present_bytes += new.iter().map(|field| field.value.len()).sum::<usize>();
                    all.extend(new);
                }
                (Member::Present(first), _) => present = Some(first),
            }
            if present_bytes > BATCH_BYTES {
                present_bytes = 0;
                write(present.take())?;
            }
            Ok(())
        })?;
        write(present)?;
        let removal = match kind.as_str() {
            _ if absent.is_empty() => return Ok(()),
            "hash" => "HDEL",
            "set" => "SREM",
            "zset" => "ZREM",
            _ => "XDEL",
        };
        self.run([on(removal, key), absent].concat())
    }

    /// Appends the new entries, replaces the groups, and trims the old entries.
    fn follow_stream(&mut self) -> anyhow::Result<()> {
        let key = self.wanted.key;
        let copied = fetch::last_id(&mut self.target.server, self.bucket.number, key)?;
        fetch::read_stream_after(&mut self.source.server, self.database, key, copied, &mut |fetched| {
            add(self.pipeline, self.bucket, &piece_of(fetched)?)
        })?;
        let first = fetch::first_id(&mut self.source.server, self.database, key)?;
        self.run(command([&"XTRIM", key, &"MINID", &id_text(first)]))
    }

    /// Reads both copies, which is much faster than writing one.
    fn differing_members(&mut self) -> anyhow::Result<Vec<Bytes>> {
        let key = std::slice::from_ref(self.wanted.key);
        let hasher = RandomState::new();
        let mut bytes = 0;
        let mut charge = |name: &Bytes| {
            bytes += MEMBER_BYTES + name.len();
            ensure!(bytes <= SEARCH_BYTES_MAX, "the key has too many members");
            Ok(())
        };
        let mut stored = HashMap::new();
        self.target.fetch(self.bucket.number, key, &mut |fetched| {
            for (name, hash) in hashed_members(piece_of(fetched)?.value, &hasher)? {
                charge(&name)?;
                stored.insert(name, hash);
            }
            Ok(())
        })?;
        let mut differing = Vec::new();
        self.source.fetch(self.database, key, &mut |fetched| {
            for (name, hash) in hashed_members(piece_of(fetched)?.value, &hasher)? {
                if stored.remove(&name) != Some(hash) {
                    charge(&name)?;
                    differing.push(name);
                }
            }
            Ok(())
        })?;
        differing.extend(stored.into_keys());
        Ok(differing)
    }

    fn run(&mut self, command: Command) -> anyhow::Result<()> {
        self.pipeline.push(self.bucket.number, Step::replacing(self.wanted.key.clone(), command))?;
        self.pipeline.flush()
    }
}

/// Writes a piece that continues its key.
fn add(pipeline: &mut Pipeline, bucket: &Bucket, piece: &Piece) -> anyhow::Result<()> {
    bucket.check_piece(piece)?;
    Steps::default().of(piece).into_iter().try_for_each(|step| pipeline.push(bucket.number, step))
}

fn piece_of(fetched: Fetched) -> anyhow::Result<Piece> {
    match fetched {
        Fetched::Record(Record::Piece(piece)) => Ok(piece),
        _ => bail!("the key is gone"),
    }
}

/// The name of each member, and a hash of its content.
fn hashed_members(value: Value, hasher: &RandomState) -> anyhow::Result<Vec<(Bytes, u64)>> {
    Ok(match value {
        Value::Set(members) => members.into_iter().map(|name| (name, 0)).collect(),
        Value::SortedSet(members) => {
            members.into_iter().map(|(name, score)| (name, score.to_bits())).collect()
        }
        Value::Hash(fields) => fields
            .into_iter()
            .map(|field| (field.name, hasher.hash_one((field.value, field.expires_at))))
            .collect(),
        _ => bail!("the key has another type"),
    })
}
