//! The XML of lifecycle rules.
//!
//! Invariant: no part of a filter is ignored, because the rule would then delete more than its author meant.
//! Source: Amazon S3 API Reference, `PutBucketLifecycleConfiguration`.

use std::collections::BTreeSet;

use slipring_blobs::{DAY_MS, Expiry, Lifecycle, LifecycleRule};

use crate::error::{Code, Error, Result};
use crate::tags::{self, OBJECT_TAGS_MAX};
use crate::text::from_iso_time;
use crate::xml::{Element, malformed};

const RULES_MAX: usize = 1_000;
const ID_CHARS_MAX: usize = 255;
const ABORT: &str = "AbortIncompleteMultipartUpload";
/// The last action finds nothing to do, as in any bucket without versions.
const ACTIONS: [&str; 3] = ["Expiration", ABORT, "NoncurrentVersionExpiration"];
const PREDICATES: [&str; 4] = ["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"];

/// Checks all rules, and returns the enabled ones.
pub(crate) fn read(document: &[u8]) -> Result<Lifecycle> {
    let root = Element::read(document, "LifecycleConfiguration")?;
    root.allow_only(&["Rule"])?;
    if !(1..=RULES_MAX).contains(&root.children.len()) {
        return Err(malformed(&format!("it must have 1 to {RULES_MAX} rules")));
    }
    let mut ids = BTreeSet::new();
    let mut enabled = Vec::new();
    for element in &root.children {
        let rule = read_rule(element)?;
        if rule.id.chars().count() > ID_CHARS_MAX || !rule.id.is_empty() && !ids.insert(rule.id.clone()) {
            let message =
                format!("the ID of a rule must be unique, and have at most {ID_CHARS_MAX} characters");
            return Err(Code::InvalidArgument.because(message));
        }
        match element.value("Status")?.map(str::trim) {
            Some("Enabled") => enabled.push(rule),
            Some("Disabled") => {}
            _ => return Err(malformed("the Status of a rule must be Enabled or Disabled")),
        }
    }
    Ok(Lifecycle(enabled))
}

fn read_rule(element: &Element) -> Result<LifecycleRule> {
    if element.children.iter().any(|child| child.name.ends_with("Transition")) {
        return Err(Error::lacking("a Transition between storage classes"));
    }
    element.allow_only(&[&["ID", "Status", "Filter", "Prefix"][..], &ACTIONS].concat())?;
    if ACTIONS.iter().all(|action| element.field(action).is_none()) {
        return Err(Code::InvalidRequest.because(format!("each rule needs Expiration or {ABORT}")));
    }
    let mut rule = match (element.single("Filter")?, element.value("Prefix")?) {
        (Some(filter), None) => read_filter(filter)?,
        (None, Some(prefix)) => LifecycleRule { prefix: prefix.to_owned(), ..LifecycleRule::default() },
        // A misspelled filter was rejected above, so this rule is meant for all objects.
        (None, None) => LifecycleRule::default(),
        (Some(_), Some(_)) => {
            return Err(malformed("a rule can have either a Filter or a Prefix, but not both"));
        }
    };
    rule.id = element.value("ID")?.unwrap_or_default().to_owned();
    if let Some(expiration) = element.single("Expiration")? {
        rule.expiry = read_expiry(expiration)?;
    }
    if let Some(abort) = element.single(ABORT)? {
        abort.allow_only(&["DaysAfterInitiation"])?;
        if !rule.tags.is_empty() || rule.above_bytes.is_some() || rule.below_bytes.is_some() {
            return Err(
                Code::InvalidRequest.because(format!("a rule with {ABORT} can filter only by a prefix"))
            );
        }
        rule.upload_days = Some(days(abort, "DaysAfterInitiation")?);
    }
    Ok(rule)
}

fn read_filter(filter: &Element) -> Result<LifecycleRule> {
    filter.allow_only(&[&PREDICATES[..], &["And"]].concat())?;
    if filter.children.len() > 1 {
        return Err(malformed("a Filter has one element; combine several in And"));
    }
    let predicates = filter.single("And")?.unwrap_or(filter);
    predicates.allow_only(&PREDICATES)?;
    let rule = LifecycleRule {
        prefix: predicates.value("Prefix")?.unwrap_or_default().to_owned(),
        tags: tags::in_element(predicates, OBJECT_TAGS_MAX)?,
        above_bytes: predicates.number("ObjectSizeGreaterThan")?,
        below_bytes: predicates.number("ObjectSizeLessThan")?,
        ..LifecycleRule::default()
    };
    if rule.above_bytes.zip(rule.below_bytes).is_some_and(|(above, below)| above >= below) {
        return Err(
            Code::InvalidArgument.because("ObjectSizeGreaterThan must be less than ObjectSizeLessThan")
        );
    }
    Ok(rule)
}

/// `None` if the rule concerns only delete markers, which do not exist here.
fn read_expiry(expiration: &Element) -> Result<Option<Expiry>> {
    expiration.allow_only(&["Days", "Date", "ExpiredObjectDeleteMarker"])?;
    match (expiration.value("Days")?, expiration.value("Date")?) {
        (Some(_), None) => Ok(Some(Expiry::AfterDays(days(expiration, "Days")?))),
        (None, Some(date)) => {
            let at_ms = from_iso_time(date).map(|at_s| at_s * 1_000).filter(|at_ms| at_ms % DAY_MS == 0);
            let wrong = || {
                Code::InvalidArgument.because("Date must be a midnight in UTC, such as 2030-01-01T00:00:00Z")
            };
            Ok(Some(Expiry::AtMs(at_ms.ok_or_else(wrong)?)))
        }
        (None, None) if !expiration.children.is_empty() => Ok(None),
        _ => Err(malformed("Expiration needs either Days or a Date")),
    }
}

fn days(action: &Element, name: &str) -> Result<u32> {
    let days = action.number(name)?.filter(|days| *days > 0);
    days.ok_or_else(|| Code::InvalidArgument.because(format!("{name} must be at least 1")))
}
