//! The tags of a blob. They are stored among its headers, so they appear, are replaced and are backed up together with the blob.

use std::collections::BTreeMap;

use crate::record::{Action, Attributes};
use crate::request::{Answer, Refusal};
use crate::tables::{Done, NAMES, Tables};
use crate::{journal, snapshots};

/// The prefix of the headers that are tags. No HTTP header has a colon in its name.
const PREFIX: &str = "tag:";

/// The values of tags by their keys.
pub type Tags = BTreeMap<String, String>;

#[doc(hidden)]
impl Attributes {
    /// The tags of the blob.
    #[must_use]
    pub fn tags(&self) -> Tags {
        let headers = self.headers.iter();
        headers
            .filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?.to_owned(), value.clone())))
            .collect()
    }

    /// The same attributes with only these tags.
    #[must_use]
    pub fn with_tags(mut self, tags: Tags) -> Self {
        self.headers.retain(|name, _| !name.starts_with(PREFIX));
        self.headers.extend(tags.into_iter().map(|(key, value)| (format!("{PREFIX}{key}"), value)));
        self
    }

    /// The size that counts against the limit of attributes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.etag.len() + self.headers.iter().map(|(name, value)| name.len() + value.len() + 2).sum::<usize>()
    }
}

pub(crate) fn replace(tables: &mut Tables<'_>, name: &[u8], tags: Tags, bytes_max: u32) -> Done<Answer> {
    let (id, mut info) = tables.get(NAMES, name)?.ok_or(Refusal::NoBlob)?;
    info.attributes = info.attributes.with_tags(tags);
    // A restore writes the blob again, and would reject larger attributes.
    if info.attributes.bytes() > bytes_max as usize {
        return Err(Refusal::TooLarge.into());
    }
    snapshots::preserve(tables, name)?;
    journal::record(tables, Action::Tag, name, &info)?;
    tables.put(NAMES, name, &(id, info)).map(|()| Answer::Done)
}
