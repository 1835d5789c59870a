//! A key as clients see it.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use bigdecimal::BigDecimal;

/// The model writes a HyperLogLog as this prefix and its elements, which are single letters in alphabetical order.
pub const SKETCH: &str = "HYLL:";

/// The existing keys of one replica.
pub type Keys = BTreeMap<String, Entry>;

/// The type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A string, a counter or a HyperLogLog.
    String,
    /// A hash.
    Hash,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
    /// A key of a custom service, which can have both a value and members.
    Cells,
}

/// The end of a TTL. Longer TTLs compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Deadline {
    /// A Unix time in milliseconds.
    At(u64),
    /// No TTL.
    Never,
}

/// The value of a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Value {
    /// The text or the score. It is empty in a set.
    pub text: String,
    /// The member's own TTL.
    pub deadline: Deadline,
}

/// An existing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its type.
    pub kind: Kind,
    /// Its value, unless it is a collection.
    pub text: Option<String>,
    /// Its members, by name.
    pub members: BTreeMap<String, Value>,
    /// Its TTL.
    pub deadline: Deadline,
}

/// Identifies a member within its key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// The type of its collection.
    pub kind: Kind,
    /// Its name.
    pub name: String,
}

/// The unit that travels between replicas: the header of a key, or one member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The key.
    pub key: String,
    /// `None` for the header.
    pub member: Option<Member>,
}

impl Deadline {
    pub(crate) fn has_passed(self, now_ms: u64) -> bool {
        self <= Self::At(now_ms)
    }
}

impl Entry {
    /// A key without a value and without members.
    #[must_use]
    pub fn empty(kind: Kind, deadline: Deadline) -> Self {
        Self { kind, text: None, members: BTreeMap::new(), deadline }
    }
}

impl Record {
    /// The header of a key.
    #[must_use]
    pub fn header(key: &str) -> Self {
        Self { key: key.to_owned(), member: None }
    }

    /// A member of a key.
    #[must_use]
    pub fn member(key: &str, kind: Kind, name: &str) -> Self {
        Self { key: key.to_owned(), member: Some(Member { kind, name: name.to_owned() }) }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.member.as_ref().map_or(Kind::String, |member| member.kind)
    }
}

/// The model's text for a score.
#[must_use]
pub fn score(number: f64) -> String {
    format!("{number:?}").trim_end_matches(".0").to_owned()
}

/// Compares the texts of two scores as numbers.
pub(crate) fn compare_scores(one: &str, other: &str) -> Ordering {
    let number = |text: &str| text.parse::<f64>().expect("a score is a number");
    number(one).total_cmp(&number(other))
}

/// Adds exactly, and rounds a score once at the end. Returns `None` if the base is no finite number.
pub(crate) fn sum(kind: Kind, base: &str, amounts: &[&str]) -> Option<String> {
    let mut total: BigDecimal = base.parse().ok()?;
    for amount in amounts {
        total += amount.parse::<BigDecimal>().ok()?;
    }
    let text = total.normalized().to_plain_string();
    if kind == Kind::SortedSet { text.parse().ok().map(score) } else { Some(text) }
}

/// The HyperLogLog with the elements of all these texts.
pub(crate) fn union<'t>(sketches: impl IntoIterator<Item = &'t str>) -> String {
    let mut elements: Vec<char> =
        sketches.into_iter().flat_map(|sketch| sketch.trim_start_matches(SKETCH).chars()).collect();
    elements.sort_unstable();
    elements.dedup();
    SKETCH.chars().chain(elements).collect()
}

impl fmt::Display for Deadline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(at_ms) => write!(f, " until {at_ms}"),
            Self::Never => Ok(()),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}{}", self.text, self.deadline)
    }
}

/// Shortens long names and large collections.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.kind)?;
        if let Some(text) = &self.text {
            write!(f, " {text:?}")?;
        }
        for (name, value) in self.members.iter().rev().take(6) {
            write!(f, " ({name:.8}: {value})")?;
        }
        write!(f, "{}", self.deadline)
    }
}
