//! The rules by which blobs and unfinished uploads expire.
//!
//! Invariant: the request that deletes a blob tests it against the current rules. So a blob survives if it was replaced or tagged
//! again after a scan found it, or if the rule was removed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::Error;

use crate::record::{Id, Info, Upload};
use crate::request::{Answer, Condition, Refusal};
use crate::tables::{Done, NAMES, SETTINGS, Tables, UPLOADS, unreadable};
use crate::tags::Tags;
use crate::{names, uploads};

/// The milliseconds of a day. Everything expires at midnight UTC, as in S3.
pub const DAY_MS: u64 = 24 * 3_600_000;

/// The enabled lifecycle rules of a bucket. They are stored in postcard, so other fields need another setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifecycle(pub Vec<LifecycleRule>);

/// A rule for the blobs that pass all of its filters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleRule {
    /// The name that the client gave it.
    pub id: String,
    /// The prefix of the names.
    pub prefix: String,
    /// The tags that a blob must have.
    pub tags: Tags,
    /// A blob must be larger than this.
    pub above_bytes: Option<u64>,
    /// A blob must be smaller than this.
    pub below_bytes: Option<u64>,
    /// When a blob is deleted.
    pub expiry: Option<Expiry>,
    /// An upload in parts is aborted this many days after its beginning.
    pub upload_days: Option<u32>,
}

/// When a blob expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// This many days after its write.
    AfterDays(u32),
    /// At this Unix millisecond, whatever its age.
    AtMs(u64),
}

impl Lifecycle {
    /// The name of the bucket setting with the rules.
    pub const SETTING: &str = "expiry";

    /// The value of the setting.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        postcard::to_vec(self).expect("rules are plain data").into()
    }

    /// The rules in the setting, if the bucket has it.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn decode(value: Option<&[u8]>) -> Result<Self, Error> {
        value.map_or(Ok(Self::default()), |value| postcard::from_bytes(value).map_err(|_| unreadable()))
    }

    /// The Unix millisecond at which a blob expires, and the id of the rule. The earliest rule wins.
    #[must_use]
    pub fn expiry(&self, name: &[u8], info: &Info) -> Option<(u64, &str)> {
        let tags = info.attributes.tags();
        let matching = self.0.iter().filter(|rule| {
            name.starts_with(rule.prefix.as_bytes())
                && rule.tags.iter().all(|(key, value)| tags.get(key) == Some(value))
                && rule.above_bytes.is_none_or(|bytes| info.bytes > bytes)
                && rule.below_bytes.is_none_or(|bytes| info.bytes < bytes)
        });
        let ends = matching.filter_map(|rule| {
            let at_ms = match rule.expiry? {
                Expiry::AfterDays(days) => midnight_after(info.modified_ms, days),
                Expiry::AtMs(at_ms) => at_ms,
            };
            Some((at_ms, rule.id.as_str()))
        });
        ends.min()
    }

    /// Whether a blob has expired.
    #[must_use]
    pub fn is_blob_due(&self, name: &[u8], info: &Info, now_ms: u64) -> bool {
        self.expiry(name, info).is_some_and(|(at_ms, _)| at_ms <= now_ms)
    }

    /// Whether an upload in parts has expired.
    #[must_use]
    pub fn is_upload_due(&self, upload: &Upload, now_ms: u64) -> bool {
        let matching = self.0.iter().filter(|rule| upload.name.starts_with(rule.prefix.as_bytes()));
        matching
            .filter_map(|rule| rule.upload_days)
            .any(|days| midnight_after(upload.began_ms, days) <= now_ms)
    }
}

fn midnight_after(time_ms: u64, days: u32) -> u64 {
    (time_ms.div_ceil(DAY_MS) + u64::from(days)).saturating_mul(DAY_MS)
}

pub(crate) fn expire(tables: &mut Tables<'_>, name: &[u8], now_ms: u64) -> Done<Answer> {
    let (_, info) = tables.get(NAMES, name)?.ok_or(Refusal::NoBlob)?;
    if !current(tables)?.is_blob_due(name, &info, now_ms) {
        return Err(Refusal::Condition.into());
    }
    names::delete(tables, name, &Condition::None).map(Answer::Info)
}

pub(crate) fn expire_upload(tables: &mut Tables<'_>, id: Id, now_ms: u64) -> Done<Answer> {
    let upload = tables.get(UPLOADS, &id.0)?.ok_or(Refusal::NoUpload)?;
    if !current(tables)?.is_upload_due(&upload, now_ms) {
        return Err(Refusal::Condition.into());
    }
    uploads::end(tables, (id, &upload.name), &[]).map(|_| Answer::Done)
}

fn current(tables: &Tables<'_>) -> Done<Lifecycle> {
    Ok(Lifecycle::decode(tables.get(SETTINGS, Lifecycle::SETTING.as_bytes())?.as_deref())?)
}
