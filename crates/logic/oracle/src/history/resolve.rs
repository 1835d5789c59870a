//! The results that a set of writes allows.
//!
//! Where the rules say that a write *may* be removed, each choice gives one result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Effect, History, Seen, Write, WriteId};
use crate::entry::{Deadline, Entry, Kind, Record, SKETCH, Value, sum, union};

/// The states that a replica may show for a key.
#[derive(Default)]
pub struct Allowed {
    may_be_missing: bool,
    /// Entries without their members.
    headers: Vec<Entry>,
    members: BTreeMap<Kind, BTreeMap<String, BTreeSet<Option<Value>>>>,
}

/// The writes of one record that no other write has replaced.
pub(super) struct Survivors<'h> {
    kind: Kind,
    writes: Vec<&'h Write>,
}

impl<'h> Survivors<'h> {
    fn overwrites(&self) -> impl Iterator<Item = (WriteId, &'h str)> {
        self.writes.iter().filter_map(|write| match &write.effect {
            Effect::Overwrite(text) => Some((write.id, text.as_str())),
            _ => None,
        })
    }

    /// The latest overwrite, unless a removal beats it.
    pub(super) fn winner(&self) -> Option<(WriteId, &'h str)> {
        let (id, text) = self.overwrites().last()?;
        let is_sketch = self.overwrites().all(|(_, text)| text.starts_with(SKETCH));
        let beats_removals = is_sketch || !matches!(self.kind, Kind::String | Kind::Cells);
        let is_later = |write: &&Write| matches!(write.effect, Effect::Remove { rank } if rank > id);
        (beats_removals || !self.writes.iter().any(is_later)).then_some((id, text))
    }

    /// The winner with all increments on top.
    pub(super) fn text(&self) -> Option<String> {
        let amount = |write: &&'h Write| match &write.effect {
            Effect::Increment { amount, .. } => Some(amount.as_str()),
            _ => None,
        };
        let amounts: Vec<&str> = self.writes.iter().filter_map(amount).collect();
        match self.winner() {
            Some((_, text)) if text.starts_with(SKETCH) => {
                Some(union(self.overwrites().map(|(_, text)| text).filter(|text| text.starts_with(SKETCH))))
            }
            winner if amounts.is_empty() => winner.map(|(_, text)| text.to_owned()),
            Some((_, text)) => sum(self.kind, text, &amounts).or_else(|| Some(text.to_owned())),
            None => sum(self.kind, "0", &amounts),
        }
    }

    /// The types of the collections that were written after the winning string, the latest first.
    fn collections(&self) -> impl Iterator<Item = Kind> {
        let string = self.winner().map(|(id, _)| id);
        self.writes.iter().rev().filter_map(move |write| match write.effect {
            Effect::Collection { kind, .. } if Some(write.id) > string => Some(kind),
            _ => None,
        })
    }

    /// The TTL, if the record shows its value or a collection of this type.
    fn deadline_as(&self, collection: Option<Kind>) -> Deadline {
        let has_value = collection.is_none_or(|kind| kind == Kind::Cells);
        let winner = self.winner().filter(|_| has_value).map(|(id, _)| id);
        let written = self.writes.iter().filter_map(|write| match write.effect {
            Effect::Ttl { deadline, overwrite } if overwrite.is_none() || overwrite == winner => {
                Some(deadline)
            }
            _ => None,
        });
        let written = written.max();
        let late = self.writes.iter().filter(|write| written.is_none_or(|end| end.has_passed(write.at_ms)));
        let remembered = late.filter_map(|write| match write.effect {
            Effect::Increment { remembered, .. } | Effect::Collection { remembered, .. } => Some(remembered),
            _ => None,
        });
        remembered.chain(written).max().unwrap_or(Deadline::Never)
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.deadline_as(self.collections().next())
    }

    pub(super) fn is_expired(&self, now_ms: u64) -> bool {
        self.deadline().has_passed(now_ms) && (self.text().is_some() || self.collections().next().is_some())
    }

    fn value(&self, now_ms: u64) -> Option<Value> {
        let value = Value { text: self.text()?, deadline: self.deadline_as(None) };
        (!value.deadline.has_passed(now_ms)).then_some(value)
    }

    /// The overwrites that lose although they have not expired.
    fn losers(&self, now_ms: u64) -> BTreeSet<&'h str> {
        let has_value = self.collections().all(|kind| kind == Kind::Cells);
        let winner = self.winner().filter(|_| has_value).map(|(_, text)| text);
        let has_passed = |write: &&Write| matches!(write.effect, Effect::Ttl { deadline, .. } if deadline.has_passed(now_ms));
        if self.writes.iter().any(has_passed) {
            return BTreeSet::new();
        }
        let is_merged =
            |text: &str| text.starts_with(SKETCH) && winner.is_some_and(|text| text.starts_with(SKETCH));
        self.overwrites()
            .map(|(_, text)| text)
            .filter(|text| Some(*text) != winner && !is_merged(text))
            .collect()
    }
}

impl History {
    /// The survivors of a record, once for each choice among its doubtful writes.
    pub(super) fn choices(&self, seen: &Seen, record: &Record) -> Vec<Survivors<'_>> {
        let held: Vec<&Write> = self.held(seen, record).collect();
        let is_in_force = |write: &Write| {
            !matches!(write.effect, Effect::Cleared) || write.header.is_some_and(|id| seen.contains(&id))
        };
        let mut choices = vec![Vec::new()];
        for write in held.iter().filter(|write| !matches!(write.effect, Effect::Nothing | Effect::Cleared)) {
            if held.iter().any(|other| other.replaces.contains(&write.id) && is_in_force(other)) {
                continue;
            }
            let is_doubtful = self.doubtful.contains(&write.id)
                || held.iter().any(|other| other.may_replace.contains(&write.id));
            let without = if is_doubtful { choices.clone() } else { Vec::new() };
            for choice in &mut choices {
                choice.push(*write);
            }
            choices.extend(without);
        }
        choices.into_iter().map(|writes| Survivors { kind: record.kind(), writes }).collect()
    }

    /// What a replica with these writes may show for a key.
    #[must_use]
    pub fn allowed(&self, seen: &Seen, key: &str, now_ms: u64) -> Allowed {
        let mut allowed = Allowed::default();
        for record in self.members(key) {
            let Some(member) = &record.member else { continue };
            let values = self.choices(seen, record).iter().map(|choice| choice.value(now_ms)).collect();
            allowed.members.entry(member.kind).or_default().insert(member.name.clone(), values);
        }
        for header in self.choices(seen, &Record::header(key)) {
            if self.settings.is_custom {
                allowed.add_cells(&header, now_ms);
            } else {
                allowed.add_types(&header, now_ms);
            }
        }
        allowed
    }

    /// The values of a record that must have reached the conflict journal once a replica has these writes.
    #[must_use]
    pub fn losers(&self, seen: &Seen, record: &Record, now_ms: u64) -> BTreeSet<&str> {
        let choices = self.choices(seen, record);
        choices
            .iter()
            .map(|choice| choice.losers(now_ms))
            .reduce(|one, other| &one & &other)
            .unwrap_or_default()
    }
}

impl Allowed {
    fn add_types(&mut self, header: &Survivors<'_>, now_ms: u64) {
        for kind in header.collections() {
            self.add(Entry::empty(kind, header.deadline_as(Some(kind))), now_ms);
            if !self.may_be_empty(kind) {
                return;
            }
            // The type that has lost against an emptied collection may show again.
            self.may_be_missing = true;
        }
        match header.value(now_ms) {
            Some(Value { text, deadline }) => {
                self.add(Entry { text: Some(text), ..Entry::empty(Kind::String, deadline) }, now_ms);
            }
            None => self.may_be_missing = true,
        }
    }

    fn add_cells(&mut self, header: &Survivors<'_>, now_ms: u64) {
        let text = header.text();
        let has_cells = header.collections().next().is_some() && !self.may_be_empty(Kind::Cells);
        self.may_be_missing |= text.is_none() && !has_cells;
        self.add(Entry { text, ..Entry::empty(Kind::Cells, header.deadline()) }, now_ms);
    }

    fn add(&mut self, header: Entry, now_ms: u64) {
        if header.deadline.has_passed(now_ms) {
            self.may_be_missing = true;
        } else if !self.headers.contains(&header) {
            self.headers.push(header);
        }
    }

    fn members_of(&self, kind: Kind) -> impl DoubleEndedIterator<Item = (&String, &BTreeSet<Option<Value>>)> {
        self.members.get(&kind).into_iter().flatten()
    }

    fn may_be_empty(&self, kind: Kind) -> bool {
        self.members_of(kind).all(|(_, values)| values.contains(&None))
    }

    /// Whether the rules allow this state. `None` is a missing key.
    #[must_use]
    pub fn contains(&self, entry: Option<&Entry>) -> bool {
        let Some(entry) = entry else { return self.may_be_missing };
        let header = Entry { text: entry.text.clone(), ..Entry::empty(entry.kind, entry.deadline) };
        let is_written = |name| self.members.get(&entry.kind).is_some_and(|all| all.contains_key(name));
        self.headers.contains(&header)
            && entry.members.keys().all(is_written)
            && self
                .members_of(entry.kind)
                .all(|(name, values)| values.contains(&entry.members.get(name).cloned()))
    }

    /// The allowed state that retains the most.
    pub(crate) fn fullest(&self) -> Option<Entry> {
        self.headers.iter().find_map(|header| {
            let members = self.members_of(header.kind);
            let members = members.filter_map(|(name, values)| Some((name.clone(), values.last()?.clone()?)));
            let entry = Entry { members: members.collect(), ..header.clone() };
            (entry.text.is_some() || !entry.members.is_empty()).then_some(entry)
        })
    }
}

impl fmt::Display for Allowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut states = Vec::from_iter(self.may_be_missing.then(|| "no key".to_owned()));
        for header in &self.headers {
            let mut state = header.to_string();
            for (name, values) in self.members_of(header.kind).rev().take(6) {
                let shown =
                    |value: &Option<Value>| value.as_ref().map_or("absent".to_owned(), Value::to_string);
                let values: Vec<String> = values.iter().map(shown).collect();
                state += &format!(" ({name:.8}: {})", values.join(" or "));
            }
            states.push(state);
        }
        write!(f, "{}", states.join(", or "))
    }
}
