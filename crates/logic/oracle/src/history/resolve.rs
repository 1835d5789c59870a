//! The results that a set of writes allows.
//!
//! Where the rules say that a write *may* be removed, each choice gives one result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Effect, History, Seen, Write, WriteId};
use crate::entry::{Deadline, Entry, Kind, Member, Record, SKETCH, Value, compare_scores, sum, union};

/// The states that a replica may show for a key.
#[derive(Default)]
pub struct Allowed {
    may_be_missing: bool,
    /// Entries without their members.
    headers: Vec<Entry>,
    /// The members that have arrived before their headers. They may show in a missing key, whose TTL is unknown.
    early: BTreeSet<Member>,
    members: BTreeMap<Kind, BTreeMap<String, BTreeSet<Option<Value>>>>,
}

/// The writes of one record that no other write has replaced.
#[derive(Clone)]
pub(super) struct Survivors<'h> {
    kind: Kind,
    writes: Vec<&'h Write>,
    /// Those whose remembered TTL has gone with their members.
    forgotten: Seen,
}

impl<'h> Survivors<'h> {
    fn overwrites(&self) -> impl Iterator<Item = (WriteId, &'h str)> {
        self.writes.iter().filter_map(|write| match &write.effect {
            Effect::Overwrite(text) => Some((write.id, text.as_str())),
            _ => None,
        })
    }

    /// Whether an overwrite would replace this text on a single server.
    fn would_replace(&self, (id, own): (WriteId, &str), text: &str) -> bool {
        let condition = self.writes.iter().find(|write| write.id == id).and_then(|write| write.condition);
        condition.is_none_or(|direction| compare_scores(own, text) == direction)
    }

    /// The overwrite that is left after all have run in the order of their timestamps, unless a removal beats it.
    pub(super) fn winner(&self) -> Option<(WriteId, &'h str)> {
        let run = |held: (WriteId, &'h str), next| if self.would_replace(next, held.1) { next } else { held };
        let (id, text) = self.overwrites().reduce(run)?;
        let is_sketch = self.overwrites().all(|(_, text)| text.starts_with(SKETCH));
        let beats_removals = is_sketch || !matches!(self.kind, Kind::String | Kind::Cells);
        let is_later = |write: &&Write| matches!(write.effect, Effect::Remove { rank } if rank > id);
        (beats_removals || !self.writes.iter().any(is_later)).then_some((id, text))
    }

    fn amounts(&self) -> Vec<&'h str> {
        let amount = |write: &&'h Write| match &write.effect {
            Effect::Increment { amount, .. } => Some(amount.as_str()),
            _ => None,
        };
        self.writes.iter().filter_map(amount).collect()
    }

    /// The sum of the increments under a winner that is no number.
    fn hidden_increments(&self) -> Option<String> {
        let is_number = self.winner().is_none_or(|(_, text)| sum(self.kind, text, &[]).is_some());
        let is_hidden = !is_number || self.collections().any(|kind| kind != Kind::Cells);
        sum(self.kind, "0", &self.amounts()).filter(|total| is_hidden && total != "0")
    }

    /// The winner with all increments on top.
    pub(super) fn text(&self) -> Option<String> {
        let amounts = self.amounts();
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
        let winner = self.winner().filter(|_| has_value);
        let is_merged =
            |text: &str| text.starts_with(SKETCH) && winner.is_some_and(|(_, text)| text.starts_with(SKETCH));
        let counts = |id| {
            self.overwrites().any(|(own, text)| own == id && (winner == Some((own, text)) || is_merged(text)))
        };
        let written = self.writes.iter().filter_map(|write| match write.effect {
            Effect::Ttl { deadline, overwrite } if overwrite.is_none_or(counts) => Some(deadline),
            _ => None,
        });
        let written = written.max();
        let late = self.writes.iter().filter(|write| written.is_none_or(|end| end.has_passed(write.at_ms)));
        let remembered =
            late.filter(|write| !self.forgotten.contains(&write.id)).filter_map(|write| match write.effect {
                Effect::Increment { remembered, .. }
                | Effect::Collection { remembered, .. }
                | Effect::Revival { remembered } => Some(remembered),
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

    /// A HyperLogLog beats a concurrent removal, so it may also outlive a concurrent string that expires.
    fn outliving_sketch(&self, now_ms: u64) -> Option<Value> {
        let mut rest = self.clone();
        rest.writes
            .retain(|write| !matches!(&write.effect, Effect::Overwrite(text) if !text.starts_with(SKETCH)));
        rest.winner().and(rest.value(now_ms))
    }

    /// Whether this header has a collection of this type that has lost against another type.
    fn displaces(&self, loser: Kind) -> bool {
        let is_loser =
            |write: &&Write| matches!(write.effect, Effect::Collection { kind, .. } if kind == loser);
        loser != Kind::Cells && self.writes.iter().any(is_loser) && self.collections().next() != Some(loser)
    }

    /// The overwrites that lose although they have not expired. In a displaced member, the winner loses too.
    fn losers(&self, is_displaced: bool, now_ms: u64) -> BTreeSet<String> {
        let is_plain = self.text().as_deref() == self.winner().map(|(_, text)| text);
        let has_value = !(is_displaced && is_plain) && self.collections().all(|kind| kind == Kind::Cells);
        let winner = self.winner().filter(|_| has_value).map(|(_, text)| text);
        let has_passed = |write: &&Write| matches!(write.effect, Effect::Ttl { deadline, .. } if deadline.has_passed(now_ms));
        if self.writes.iter().any(has_passed) {
            return BTreeSet::new();
        }
        let is_merged =
            |text: &str| text.starts_with(SKETCH) && winner.is_some_and(|text| text.starts_with(SKETCH));
        let is_rival = |write: &(WriteId, &str)| {
            self.winner().is_none_or(|(id, text)| id == write.0 || self.would_replace(*write, text))
        };
        self.overwrites()
            .filter(is_rival)
            .map(|(_, text)| text)
            .filter(|text| Some(*text) != winner && !is_merged(text))
            .map(str::to_owned)
            .chain(self.hidden_increments())
            .collect()
    }
}

impl History {
    /// The survivors of a record, once for each choice among its doubtful writes.
    pub(super) fn choices(&self, seen: &Seen, record: &Record) -> Vec<Survivors<'_>> {
        let held: Vec<&Write> = self.held(seen, record).collect();
        let is_in_force = |removal: &Write, write: &Write| {
            let Effect::Cleared { receipt } = removal.effect else { return true };
            let has_grown =
                || held.iter().any(|other| other.is_increment() && !removal.replaces.contains(&other.id));
            let is_remote = receipt.is_some_and(|id| id >= self.settled && !seen.contains(&id));
            removal.header.is_some_and(|id| seen.contains(&id))
                && !(is_remote && write.is_increment() && has_grown())
        };
        let mut choices = vec![Vec::new()];
        for write in
            held.iter().filter(|write| !matches!(write.effect, Effect::Nothing | Effect::Cleared { .. }))
        {
            let is_replaced =
                held.iter().any(|other| other.replaces.contains(&write.id) && is_in_force(other, write));
            if is_replaced && !self.uncovered.contains(&write.id) {
                continue;
            }
            let is_doubtful = is_replaced
                || self.doubtful.contains(&write.id)
                || held.iter().any(|other| other.may_replace.contains(&write.id));
            let without = if is_doubtful { choices.clone() } else { Vec::new() };
            for choice in &mut choices {
                choice.push(*write);
            }
            choices.extend(without);
        }
        let survivors = |writes| Survivors { kind: record.kind(), writes, forgotten: Seen::new() };
        choices.into_iter().flat_map(|writes| self.forgetting(survivors(writes), &record.key)).collect()
    }

    /// A write whose members may be gone need not extend the TTL of other writes. Returns each such choice.
    fn forgetting<'h>(&self, header: Survivors<'h>, key: &str) -> Vec<Survivors<'h>> {
        let is_collection = |write: &Write| matches!(write.effect, Effect::Collection { .. });
        let has_ttl = |write: &Write| {
            is_collection(write) || write.is_increment() || matches!(write.effect, Effect::Ttl { .. })
        };
        let sources = header.writes.iter().filter(|write| has_ttl(write)).count();
        let mut choices = vec![header.clone()];
        for write in &header.writes {
            if sources > 1 && is_collection(write) && self.may_have_no_member(key, write.id) {
                for mut choice in choices.clone() {
                    choice.forgotten.insert(write.id);
                    choices.extend((choice.forgotten.len() < sources).then_some(choice));
                }
            }
        }
        choices
    }

    /// Whether a removal or a TTL follows each member write that a header has announced.
    fn may_have_no_member(&self, key: &str, header: WriteId) -> bool {
        let ends = |write: &Write| {
            self.doubtful.contains(&write.id)
                || matches!(
                    write.effect,
                    Effect::Remove { .. } | Effect::Ttl { deadline: Deadline::At(_), .. }
                )
        };
        self.members(key).all(|record| {
            let mut since =
                self.writes(record).iter().skip_while(|write| write.header != Some(header)).peekable();
            since.peek().is_none() || since.any(ends)
        })
    }

    /// What a replica with these writes may show for a key.
    #[must_use]
    pub fn allowed(&self, seen: &Seen, key: &str, now_ms: u64) -> Allowed {
        let mut allowed = Allowed::default();
        for record in self.members(key) {
            let Some(member) = &record.member else { continue };
            if self.held(seen, record).any(|write| write.header.is_some_and(|id| !seen.contains(&id))) {
                allowed.early.insert(member.clone());
            }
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

    /// The values of a record that must have reached the conflict journal once a replica has these writes, and shows this type.
    #[must_use]
    pub fn losers(&self, seen: &Seen, record: &Record, shown: Option<Kind>, now_ms: u64) -> BTreeSet<String> {
        let headers = self.choices(seen, &Record::header(&record.key));
        let is_displaced = shown != Some(record.kind())
            && headers.iter().all(|header| header.displaces(record.kind()) && !header.is_expired(now_ms));
        let mut choices = self.choices(seen, record);
        // A string that shows has not lost against the collections, which are empty.
        for choice in choices.iter_mut().filter(|_| shown == Some(Kind::String)) {
            choice.writes.retain(|write| !matches!(write.effect, Effect::Collection { .. }));
        }
        let losers = choices.iter().map(|choice| choice.losers(is_displaced, now_ms));
        losers.reduce(|one, other| &one & &other).unwrap_or_default()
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
        let value = header.value(now_ms);
        self.may_be_missing |= value.is_none();
        if let Some(Value { text, deadline }) = value.or_else(|| header.outliving_sketch(now_ms)) {
            self.add(Entry { text: Some(text), ..Entry::empty(Kind::String, deadline) }, now_ms);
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
        let is_early = |name: &String| self.early.contains(&Member { kind, name: name.clone() });
        self.members_of(kind).all(|(name, values)| values.contains(&None) || is_early(name))
    }

    /// Whether the rules allow this state. `None` is a missing key.
    #[must_use]
    pub fn contains(&self, entry: Option<&Entry>) -> bool {
        let Some(entry) = entry else { return self.may_be_missing };
        let header = Entry { text: entry.text.clone(), ..Entry::empty(entry.kind, entry.deadline) };
        let is_written = |name| self.members.get(&entry.kind).is_some_and(|all| all.contains_key(name));
        let is_early = self.may_be_missing
            && entry.text.is_none()
            && self.early.iter().any(|member| member.kind == entry.kind);
        (is_early || self.headers.contains(&header))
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
