//! The settings of a bucket, such as its CORS rules. They are opaque values by name, so a backup copies them without knowing them.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::request::Answer;
use crate::tables::{Done, SETTINGS, Tables, unreadable};

/// Settings of a bucket by their names.
pub type BucketSettings = BTreeMap<String, Bytes>;

pub(crate) fn get(tables: &Tables<'_>, prefix: &str) -> Done<Answer> {
    let mut settings = BucketSettings::new();
    let mut from = Vec::new();
    while let Some((name, value)) = tables.page(SETTINGS, (prefix.as_bytes(), &from), 1)?.pop() {
        from = [name.as_slice(), &[0]].concat();
        settings.insert(String::from_utf8(name).map_err(|_| unreadable())?, value);
    }
    Ok(Answer::Settings(settings))
}

pub(crate) fn configure(tables: &mut Tables<'_>, changes: &BucketSettings) -> Done<Answer> {
    for (name, value) in changes {
        if value.is_empty() {
            tables.remove(SETTINGS, name.as_bytes())?;
        } else {
            tables.put(SETTINGS, name.as_bytes(), value)?;
        }
    }
    Ok(Answer::Done)
}
