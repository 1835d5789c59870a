//! The manifest: the file that makes a backup. It names all files that a restore needs, also those of earlier backups.
//!
//! It has three lines: the summary as JSON, the content as JSON or encrypted in base64, and the SHA-256 of both.

mod saved_policy;

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Deserializer, Serialize};
use slipring_blobs::steps::SERVICE as BLOBS;
use slipring_model::{BucketId, BucketName, BucketPolicy, KeyEvents};
use slipring_node::backup::{Catalogue, LogMark};
use slipring_ring::{BackupSchedule, BucketEntry, BucketHistory, Databases};

use crate::error::{Error, time};
use crate::files::FileName;
use crate::key::{Key, random, sha256};
use crate::layers::Layer;

/// The version of the format. Every later release reads all earlier ones.
pub(crate) const FORMAT: u32 = 3;
/// The protocol version from which a cluster stores packed collections and strings in objects, which are all that format 3 adds.
const FORMAT_PROTOCOL: u8 = 15;
/// Ends the id of a backup that lacks buckets or blobs. Earlier releases ignore such a name, and would overlook the gaps.
pub(crate) const PARTIAL: &str = "-partial";
/// The clocks of two backups differ by fewer milliseconds, unless one is wrong.
pub(crate) const CLOCK_SKEW_MS: u64 = 60_000;

/// One backup.
#[derive(Clone, Debug)]
pub struct Manifest {
    /// The part that needs no key.
    pub summary: Summary,
    pub(crate) content: Content,
}

/// The facts about a backup that are never encrypted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The version of its format.
    pub format: u32,
    /// Its id. Later backups have higher ones.
    pub id: String,
    /// The folder of its files, which it shares with its full backup and the other increments of that.
    pub chain: String,
    /// The number of finished backups before it in the chain. 0 for a full backup.
    pub increment: u32,
    /// The id of its cluster.
    pub cluster: String,
    /// It has every write that was acknowledged before this Unix millisecond.
    pub started_ms: u64,
    /// The bytes of the files that this backup has added.
    pub written_bytes: u64,
    /// The bytes of all its files.
    pub total_bytes: u64,
    /// The same for the full backup of the chain.
    pub full_bytes: u64,
    /// The id of its key, if it is encrypted.
    pub key: Option<String>,
    /// The epoch of the layout at its start. 0 if an earlier release has taken it.
    #[serde(default)]
    pub(crate) epoch: u64,
    /// Whether its release saves a bucket that is converted during the backup. Earlier ones took that for a deletion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) follows_conversions: bool,
    /// For a partial backup: the numbers of the buckets that it has in full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<Vec<u32>>,
    /// For an encrypted backup: plain files that name all its files, so that pruning can verify it without the key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) inventory: Vec<FileName>,
    /// In a segment: the last Unix millisecond at which its writer saw the cluster with the same buckets, names and numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seen_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Content {
    pub(crate) users: BTreeMap<String, String>,
    pub(crate) buckets: Vec<SavedBucket>,
    /// `None` if an earlier release has taken the backup.
    pub(crate) key_events: Option<KeyEvents>,
    pub(crate) schedule: Option<BackupSchedule>,
    #[serde(default, skip_serializing_if = "slipring_ring::ScheduleOptions::is_default")]
    pub(crate) schedule_options: slipring_ring::ScheduleOptions,
    #[serde(default, skip_serializing_if = "Databases::is_empty")]
    pub(crate) databases: Databases,
    #[serde(default, skip_serializing_if = "BucketHistory::is_empty")]
    pub(crate) history: BucketHistory,
    /// In a segment: a log has begun anew, and needs a backup that starts at this Unix millisecond or later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backup_due_ms: Option<u64>,
    /// In a segment: all buckets of the cluster by number, also those without a log.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) existing: BTreeMap<u32, BucketName>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
// The flattened policy hides unknown fields from `understood`.
#[serde(deny_unknown_fields)]
pub(crate) struct SavedBucket {
    /// Its id. [`Content::database_of`] gives the number for Redis clients.
    pub(crate) number: u32,
    pub(crate) name: BucketName,
    #[serde(flatten, with = "saved_policy")]
    pub(crate) policy: BucketPolicy,
    /// One for a quorum bucket, one for each shard of a strong bucket, and none for a cache.
    pub(crate) parts: Vec<Part>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gap: Option<Gap>,
    /// The start of the first backup in the chain that has the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_saved_ms: Option<u64>,
    /// It has no write from after this Unix millisecond. `None` before release 0.1.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) read_ms: Option<u64>,
    /// Present if it has `shards=auto`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shard_bytes: Option<u64>,
    /// Whether its owner has fixed its shards, and its pipelines keep their order across them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_ordered: bool,
    /// In the restore of a moment: its name in the backup.
    #[serde(skip)]
    pub(crate) saved_name: Option<BucketName>,
    /// In the restore of a moment: what has become of it by then.
    #[serde(skip)]
    pub(crate) fate: Fate,
    /// In the restore of a moment: the earlier backup from which it has its parts.
    #[serde(skip)]
    pub(crate) origin: Option<Summary>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fate {
    #[default]
    Present,
    /// Its data lives on under another id.
    Converted,
    /// A rewind has put a bucket with other data in its place.
    Rewound,
    /// It was deleted, or did not exist yet.
    Absent,
}

/// The reason why a backup does not have all of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Gap {
    /// The user has chosen other buckets.
    Skipped,
    /// It could not be read, for this cause.
    Failed(String),
    /// `count` blobs could not be read. `names` has the first ones.
    LostBlobs { names: Vec<String>, count: usize },
    /// In the restore of a moment: every backup has read it afterwards.
    #[serde(skip)]
    ReadLater,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) layers: Vec<Layer>,
    /// Present for a shard that was read to its end.
    pub(crate) log: Option<Log>,
    /// Only a bucket of blobs has this, and nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) blobs: Option<BlobList>,
}

/// The files with the list of a bucket's blobs. Its items name the files with their bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BlobList {
    pub(crate) files: Vec<FileName>,
    /// The stored bytes of those other files.
    pub(crate) data_bytes: u64,
    /// The file with the settings of the bucket, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) settings: Option<FileName>,
}

/// The entries of a shard since before its last layer was read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Log {
    pub(crate) files: Vec<FileName>,
    /// From this entry on, layers and entries together are one state of the shard.
    pub(crate) whole: LogMark,
    pub(crate) last: LogMark,
    /// No write that was acknowledged before this Unix millisecond is missing.
    pub(crate) until_ms: u64,
}

/// The moments to which a strong bucket can be restored, in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Cover {
    /// The name of the bucket.
    pub bucket: String,
    /// The first moment.
    pub from_ms: u64,
    /// The last one.
    pub until_ms: u64,
}

impl Manifest {
    pub(crate) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.content.buckets.iter().flat_map(|bucket| &bucket.parts)
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &FileName> {
        self.parts().flat_map(Part::files)
    }

    pub(crate) fn encode(&self, key: Option<&Key>) -> Vec<u8> {
        let summary = serde_json::to_string(&self.summary).expect("plain data");
        let content = serde_json::to_string(&self.content).expect("plain data");
        let content = match key {
            Some(key) => BASE64_STANDARD.encode(key.seal(content.into(), summary.as_bytes())),
            None => content,
        };
        let text = format!("{summary}\n{content}\n");
        format!("{text}{}\n", sha256(text.as_bytes())).into()
    }

    /// `place` is that of the file.
    pub(crate) fn decode(bytes: &[u8], place: &str, key: Option<&Key>) -> Result<Self, Error> {
        let (summary, lines) = Summary::decode(bytes, place)?;
        let (id, refused) = (&summary.id, |message| Err(Error::Refused(message)));
        let content = match (&summary.key, key) {
            (None, None) => Some(lines[1].into()),
            (Some(wanted), Some(key)) if *wanted == key.id() => BASE64_STANDARD
                .decode(lines[1])
                .ok()
                .and_then(|sealed| key.open(&sealed, lines[0].as_bytes())),
            (Some(_), Some(_)) => {
                return refused(format!("{place} is encrypted with another key; name that with --key-file"));
            }
            (Some(_), None) => return refused(format!("{place} is encrypted; name its key with --key-file")),
            // A key also proves the writer, so a plain backup must not pass in place of an encrypted one.
            (None, Some(_)) => {
                return refused(format!(
                    "the backup {id} is not encrypted; if you trust it, leave out --key-file"
                ));
            }
        };
        let content = content.ok_or_else(|| damaged(place, "was changed after its encryption"))?;
        let content = understood(&mut serde_json::Deserializer::from_slice(&content), place)?;
        let manifest = Self { summary, content };
        let is_valid = manifest.files().all(|file| is_id(&file.hash));
        is_valid.then_some(manifest).ok_or_else(|| damaged(place, "names an invalid file"))
    }
}

impl Summary {
    /// The summary at the start of a chain.
    pub(crate) fn new(id: String, catalogue: &Catalogue, key: Option<&Key>) -> Self {
        Self {
            format: format_at(catalogue.level),
            chain: id.clone(),
            id,
            cluster: catalogue.cluster.clone(),
            started_ms: catalogue.now_ms,
            key: key.map(Key::id),
            epoch: catalogue.epoch,
            follows_conversions: true,
            ..Self::default()
        }
    }

    /// Notes the protocol version of the cluster. Call it after reading records, because an upgrade may have finished meanwhile.
    pub(crate) fn note_protocol(&mut self, level: u8) {
        self.format = self.format.max(format_at(level));
    }

    /// Also returns the first two lines.
    pub(crate) fn decode<'b>(bytes: &'b [u8], place: &str) -> Result<(Self, [&'b str; 2]), Error> {
        let lines =
            std::str::from_utf8(bytes).map(|text| text.split_terminator('\n').take(4).collect::<Vec<_>>());
        let Ok(&[summary, content, sum]) = lines.as_deref() else {
            return Err(damaged(place, "is cut short, or is no manifest"));
        };
        if sha256(bytes.split_at(summary.len() + content.len() + 2).0) != sum {
            return Err(damaged(place, "has a wrong checksum"));
        }
        let invalid = |error| damaged(place, format!("is invalid: {error}"));
        let fields: serde_json::Value = serde_json::from_str(summary).map_err(invalid)?;
        if let Some(format) =
            fields.get("format").and_then(serde_json::Value::as_u64).filter(|it| *it > FORMAT.into())
        {
            return Err(Error::Refused(format!(
                "{place} has format {format}, and this release reads {FORMAT}; use a newer one"
            )));
        }
        let read: Self = understood(fields, place)?;
        // These become paths.
        match is_backup_id(&read.id)
            && is_id(&read.chain)
            && read.inventory.iter().all(|file| is_id(&file.hash))
        {
            true => Ok((read, [summary, content])),
            false => Err(damaged(place, "has an invalid id")),
        }
    }
}

impl Content {
    /// The number by which Redis clients have selected a bucket.
    pub(crate) fn database_of(&self, saved: &SavedBucket) -> u32 {
        self.databases.number_of(BucketId(saved.number))
    }
}

impl Part {
    pub(crate) fn files(&self) -> impl Iterator<Item = &FileName> {
        let log = self.log.iter().flat_map(|log| &log.files);
        self.layers
            .iter()
            .flat_map(Layer::files)
            .chain(log)
            .chain(self.blobs.iter().flat_map(|list| list.files.iter().chain(&list.settings)))
    }
}

impl SavedBucket {
    pub(crate) fn new(bucket: BucketId, entry: &BucketEntry, parts: Vec<Part>) -> Self {
        Self {
            number: bucket.0,
            name: entry.name.clone(),
            policy: entry.policy.clone(),
            parts,
            gap: None,
            first_saved_ms: None,
            read_ms: None,
            shard_bytes: None,
            is_ordered: false,
            saved_name: None,
            fate: Fate::Present,
            origin: None,
        }
    }

    /// Whether a log can lead it to a moment.
    pub(crate) fn has_log(&self) -> bool {
        self.policy.is_strong() && self.policy.service != BLOBS
    }

    /// Whether its backup has all of it, and no write from after a moment. Earlier releases noted only the start of a backup.
    pub(crate) fn is_saved_before(&self, backup: &Summary, at_ms: u64) -> bool {
        self.saved_parts().len() == self.parts.len() && self.read_ms.unwrap_or(backup.started_ms) <= at_ms
    }

    /// The parts that a restore may use. Those of a bucket that was not read are only the base of the next increment.
    pub(crate) fn saved_parts(&self) -> &[Part] {
        match self.gap {
            Some(Gap::Skipped | Gap::Failed(_) | Gap::ReadLater) => &[],
            Some(Gap::LostBlobs { .. }) | None => &self.parts,
        }
    }
}

impl Log {
    /// A log without entries, which begins after this one.
    pub(crate) fn after(last: LogMark) -> Self {
        Self { files: Vec::new(), whole: last, last, until_ms: 0 }
    }
}

/// An id such as `20261229-021500123-9f3a`: the day and the time in UTC, and random digits.
///
/// It is above all `known` ones whatever the clock says, as in a Lamport clock. So the names alone put each backup after its
/// predecessor, also if a manifest is damaged.
pub(crate) fn next_id(unix_ms: u64, known: &[String]) -> String {
    let number = |text: &str| {
        text.chars().filter(char::is_ascii_digit).take(17).collect::<String>().parse::<u64>().unwrap_or(0)
    };
    let above = known.iter().map(|id| number(id) + 1).max().unwrap_or(0);
    let digits = format!("{:017}", number(&time(unix_ms)).max(above));
    let (day, clock) = digits.split_at(8);
    format!("{day}-{clock}-{}", hex::encode(random::<2>()))
}

pub(crate) fn is_backup_id(text: &str) -> bool {
    is_id(text.strip_suffix(PARTIAL).unwrap_or(text))
}

pub(crate) fn is_id(text: &str) -> bool {
    (16..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}

/// The newest format whose records a cluster with this protocol version may store.
pub(crate) fn format_at(level: u8) -> u32 {
    if level >= FORMAT_PROTOCOL { FORMAT } else { FORMAT - 1 }
}

/// Reads a line of a manifest whose checksum is right. An unknown field may be data or a setting that a restore would lose.
fn understood<'d, T: Deserialize<'d>>(line: impl Deserializer<'d>, place: &str) -> Result<T, Error> {
    let mut unknown = None;
    let read = serde_ignored::deserialize(line, |field| unknown = Some(format!("the field {field}")));
    let content = match (read, unknown) {
        (Ok(read), None) => return Ok(read),
        (_, Some(field)) => field,
        (Err(error), None) => error.to_string(),
    };
    Err(Error::Refused(format!(
        "{place} has content that this release does not know ({content:.200}); use a newer one"
    )))
}

fn damaged(place: &str, problem: impl Into<String>) -> Error {
    Error::Damaged { place: place.to_owned(), problem: problem.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(key: Option<&Key>) -> Manifest {
        let id = next_id(0, &[]);
        let summary =
            Summary { format: FORMAT, chain: id.clone(), id, key: key.map(Key::id), ..Summary::default() };
        let users = [("ada".to_owned(), "on".to_owned())].into();
        Manifest { summary, content: Content { users, ..Content::default() } }
    }

    proptest::proptest! {
        #[test]
        fn ids_rise_under_any_clock(times in proptest::collection::vec(0..1_u64 << 49, 1..9)) {
            let mut ids = Vec::new();
            for unix_ms in times {
                let id = next_id(unix_ms, &ids);
                assert!(is_id(&id) && ids.iter().all(|earlier| *earlier < id), "{id} after {ids:?}");
                ids.push(id + PARTIAL);
            }
        }
    }

    fn problem(bytes: &[u8], key: Option<&Key>) -> String {
        Manifest::decode(bytes, "FILE", key).expect_err("refused").to_string()
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_damage() {
        let bytes = manifest(None).encode(None);
        assert!(Manifest::decode(&bytes, "FILE", None).is_ok());
        for bit in 0..(bytes.len() - 1) * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for bad in [&flipped[..], &bytes[..bit / 8]] {
                assert!(matches!(Manifest::decode(bad, "FILE", None), Err(Error::Damaged { .. })), "{bit}");
            }
        }
    }

    #[test]
    fn wrong_key_is_no_damage() {
        let (key, other) = (Key::new(&[1; 32]), Key::new(&[2; 32]));
        let bytes = manifest(Some(&key)).encode(Some(&key));
        assert!(
            Manifest::decode(&bytes, "FILE", Some(&key)).is_ok()
                && !String::from_utf8_lossy(&bytes).contains("\"ada\"")
        );
        assert!(
            problem(&bytes, Some(&other)).contains("another key")
                && problem(&bytes, None).contains("--key-file")
        );
        assert!(problem(&manifest(None).encode(None), Some(&key)).contains("not encrypted"));
    }

    #[test]
    fn unknown_field_is_refused() {
        let text = String::from_utf8(manifest(None).encode(None)).expect("JSON");
        let (lines, _) = text.trim_end().rsplit_once('\n').expect("a checksum");
        for known in ["\"chain\":", "\"buckets\":"] {
            let later = lines.replace(known, &format!("\"novelty\":1,{known}")) + "\n";
            let problem = problem(format!("{later}{}\n", sha256(later.as_bytes())).as_bytes(), None);
            assert!(problem.contains("novelty") && problem.contains("use a newer one"), "{problem}");
        }
    }

    #[test]
    fn newer_format_and_foreign_path_are_refused() {
        let (mut newer, mut foreign) = (manifest(None), manifest(None));
        (newer.summary.format, foreign.summary.chain) = (FORMAT + 1, "../../../../../../etc".to_owned());
        assert!(problem(&newer.encode(None), None).contains("use a newer one"));
        assert!(problem(&foreign.encode(None), None).contains("invalid id"));
    }
}
