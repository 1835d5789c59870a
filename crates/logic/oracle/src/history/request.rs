//! Turns the intents of a request into writes, each with the writes that it replaces.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::{Effect, History, Seen, Write, WriteId};
use crate::commands::{Action, Intent, Interpreter, Rejection, parse};
use crate::entry::{Deadline, Entry, Keys, Kind, Record, Value, sum};

/// One command or transaction on one replica.
struct Request<'r> {
    history: &'r mut History,
    seen: &'r mut Seen,
    /// The keys as the next command sees them.
    keys: Keys,
    /// The type of each key before the request.
    shown: BTreeMap<String, Kind>,
    /// The keys of which the request has read members.
    read: BTreeSet<String>,
    first_id: WriteId,
    now_ms: u64,
    default: Deadline,
}

impl History {
    /// Runs a request on a replica, and adds its writes to `seen`. Returns the outcome of each command.
    ///
    /// `keys` is what the replica shows, which must be [allowed](Self::allowed). Each call has a later timestamp than the one before.
    pub fn run(
        &mut self,
        seen: &mut Seen,
        keys: Keys,
        request: &str,
        now_ms: u64,
    ) -> Vec<Result<(), Rejection>> {
        let default =
            self.settings.default_ttl_ms.map_or(Deadline::Never, |ttl_ms| Deadline::At(now_ms + ttl_ms));
        let first_id = self.next_id;
        let shown = keys.iter().map(|(key, entry)| (key.clone(), entry.kind)).collect();
        let mut running =
            Request { history: self, seen, keys, shown, read: BTreeSet::new(), first_id, now_ms, default };
        parse(request).iter().map(|words| running.run(words)).collect()
    }

    /// Notes that a replica has repaired a header that denied its members. The repair may remember the TTL that it saw.
    pub fn revive(&mut self, seen: &mut Seen, key: &str, remembered: Deadline) {
        let id = self.next_id;
        self.next_id += 1;
        seen.insert(id);
        self.records.entry(Record::header(key)).or_default().push(Write {
            id,
            at_ms: 0,
            effect: Effect::Revival { remembered },
            condition: None,
            context: Seen::new(),
            replaces: Seen::new(),
            may_replace: Seen::from([id]),
            header: None,
        });
    }
}

impl Request<'_> {
    fn run(&mut self, words: &[String]) -> Result<(), Rejection> {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let headers = self.history.records().filter(|record| record.member.is_none());
        let all_keys: Vec<String> = headers.map(|record| record.key.clone()).collect();
        let mut interpreter = Interpreter {
            keys: &self.keys,
            all_keys: &all_keys,
            now_ms: self.now_ms,
            default: self.default,
            intents: Vec::new(),
        };
        let outcome = interpreter.run(&words);
        for Intent { record, action } in interpreter.intents {
            match &record.member {
                Some(member) => self.change_member(&record, &member.name, action),
                None => self.change_key(&record, action),
            }
        }
        outcome
    }

    fn change_key(&mut self, header: &Record, action: Action) {
        let key = &header.key;
        let kind = if self.history.settings.is_custom { Kind::Cells } else { Kind::String };
        match action {
            Action::ReadMembers => drop(self.read.insert(key.clone())),
            Action::Overwrite(value) => {
                if kind == Kind::String {
                    self.clear_members(key);
                    self.keys.remove(key);
                }
                let entry = self.open(key, kind);
                entry.text = Some(value.text.clone());
                entry.deadline = value.deadline;
                self.overwrite(header, value, None);
            }
            Action::Increment(amount) => {
                let entry = self.open(key, kind);
                entry.text = sum(kind, entry.text.as_deref().unwrap_or("0"), &[&amount]);
                let remembered = entry.deadline;
                self.write(header, Effect::Increment { amount, remembered }, |_| false);
            }
            Action::SetTtl(deadline) => {
                self.open(key, kind).deadline = deadline;
                self.set_ttl(header, deadline);
            }
            Action::Create(kind, deadline) => self.open(key, kind).deadline = deadline,
            Action::Remove => self.delete(header),
            Action::Improve(..) => unreachable!("only members have scores"),
        }
    }

    fn change_member(&mut self, record: &Record, name: &str, action: Action) {
        let key = &record.key;
        let kind = record.kind();
        let entry = self.open(key, kind);
        let remembered = entry.deadline;
        let before = entry.members.remove(name);
        let is_written = matches!(action, Action::Overwrite(_) | Action::Improve(..) | Action::Increment(_));
        self.announce(
            key,
            if is_written { Effect::Collection { kind, remembered } } else { Effect::Nothing },
        );
        let after = match action {
            Action::Overwrite(value) => {
                self.overwrite(record, value.clone(), None);
                Some(value)
            }
            Action::Improve(value, direction) => {
                self.overwrite(record, value.clone(), Some(direction));
                Some(value)
            }
            Action::Increment(amount) => {
                if before.is_none() {
                    self.begin_member(record);
                }
                let before = before.unwrap_or(Value { text: "0".to_owned(), deadline: Deadline::Never });
                let text = sum(kind, &before.text, &[&amount]);
                self.write(record, Effect::Increment { amount, remembered: before.deadline }, |_| false);
                text.map(|text| Value { text, ..before })
            }
            Action::SetTtl(deadline) => {
                self.set_ttl(record, deadline);
                before.map(|value| Value { deadline, ..value })
            }
            Action::Remove => {
                self.write(record, Effect::Remove { rank: self.history.next_id }, |_| true);
                None
            }
            Action::ReadMembers | Action::Create(..) => before,
        };
        let members = &mut self.open(key, kind).members;
        members.extend(after.map(|value| (name.to_owned(), value)));
        if members.is_empty() && kind != Kind::Cells {
            self.keys.remove(key);
        }
    }

    /// Notes the change of a member in the header, once for consecutive changes of a request.
    fn announce(&mut self, key: &str, announcement: Effect) {
        let header = Record::header(key);
        let last = self.history.writes(&header).last();
        if last.is_some_and(|last| last.id >= self.first_id && last.effect == announcement) {
            return;
        }
        self.write(&header, announcement.clone(), |effect| match announcement {
            Effect::Collection { kind: Kind::Cells, .. } => matches!(effect, Effect::Collection { .. }),
            Effect::Collection { .. } => !is_ttl(effect),
            _ => false,
        });
    }

    /// The key for a write. A new key inherits no TTL and no hidden value, but keeps members that are still on their way.
    fn open(&mut self, key: &str, kind: Kind) -> &mut Entry {
        if !self.keys.contains_key(key) {
            let header = Record::header(key);
            self.remove_if_expired(&header);
            self.doubt_members(key, |other| other != kind);
            self.write(&header, Effect::Nothing, |effect| !matches!(effect, Effect::Remove { .. }));
        }
        self.keys.entry(key.to_owned()).or_insert(Entry::empty(kind, self.default))
    }

    /// Prepares a missing member for an increment.
    fn begin_member(&mut self, record: &Record) {
        self.remove_if_expired(record);
        if self.history.choices(self.seen, record).iter().any(|choice| choice.text().is_none()) {
            self.write(record, Effect::Nothing, is_ttl);
        }
    }

    fn remove_if_expired(&mut self, record: &Record) {
        let choices = self.history.choices(self.seen, record);
        let Some(expired) = choices.iter().find(|choice| choice.is_expired(self.now_ms)) else { return };
        let rank = expired.winner().map_or(0, |(id, _)| id);
        if record.member.is_none() {
            self.read.remove(&record.key);
            self.clear_members(&record.key);
        }
        self.write(record, Effect::Remove { rank }, |_| true);
    }

    fn delete(&mut self, header: &Record) {
        let key = &header.key;
        let Some(entry) = self.keys.get(key).cloned() else {
            return self.delete_missing(header);
        };
        self.clear_members(key);
        self.keys.remove(key);
        let removal = Effect::Remove { rank: self.history.next_id };
        if entry.kind == Kind::String || !self.read.contains(key) {
            self.write(header, removal, |_| true);
            return;
        }
        // The collection lives on in the members that the request has not seen, perhaps with its TTL.
        let ttls = self.held(header, is_ttl);
        let write = self.write(header, removal, |effect| {
            !matches!(effect, Effect::Collection { .. } | Effect::Ttl { .. })
        });
        write.may_replace = ttls;
        write.may_replace.insert(write.id);
        let kept = self.write(header, Effect::Ttl { deadline: entry.deadline, overwrite: None }, |_| false);
        kept.may_replace.insert(kept.id);
    }

    /// The replica may still hold an expired key, expired fields, or a header without its members.
    fn delete_missing(&mut self, header: &Record) {
        if self.history.held(self.seen, header).next().is_none() {
            return;
        }
        self.remove_if_expired(header);
        if self.read.contains(&header.key) {
            let held: Seen =
                self.history.members(&header.key).flat_map(|record| self.held(record, |_| true)).collect();
            self.history.doubtful.extend(held);
        } else {
            self.doubt_members(&header.key, |_| true);
        }
        // The deletion competes with concurrent overwrites, unless the replica has already freed the key.
        let ttls = self.held(header, is_ttl);
        let write = self.write(header, Effect::Remove { rank: self.history.next_id }, |_| false);
        write.may_replace = ttls;
        write.may_replace.insert(write.id);
    }

    fn clear_members(&mut self, key: &str) {
        if !self.read.contains(key) {
            self.doubt_members(key, |_| true);
        }
        self.announce(key, Effect::Nothing);
        let receipt = (!self.read.contains(key)).then_some(self.history.next_id);
        self.history.next_id += 1;
        self.seen.extend(receipt);
        for record in self.history.members(key).cloned().collect::<Vec<_>>() {
            let is_shown = self.keys.get(key).is_some_and(|entry| entry.kind == record.kind());
            let is_read = is_shown && self.read.contains(key);
            // A deletion that reads no members knows only of those that the header has announced.
            let is_known = |write: &&Write| is_read || write.header.is_some_and(|id| self.seen.contains(&id));
            let known: Seen =
                self.history.held(self.seen, &record).filter(is_known).map(|write| write.id).collect();
            let uncovered = &self.held(&record, |effect| matches!(effect, Effect::Overwrite(_))) - &known;
            self.history.uncovered.extend(uncovered);
            self.history.doubtful.extend(&known);
            self.write(&record, Effect::Cleared { receipt }, |_| false).replaces = known;
            self.keep_rank(&record);
        }
    }

    /// A value that loses against a service's cell may still lose after that cell is cleared.
    fn keep_rank(&mut self, record: &Record) {
        if record.kind() == Kind::Cells
            && let Some(rank) = self.held(record, |effect| matches!(effect, Effect::Overwrite(_))).pop_last()
        {
            let write = self.write(record, Effect::Remove { rank }, |_| false);
            write.may_replace.insert(write.id);
        }
    }

    /// Allows the removal of the member writes of some types that the replica holds, or whose header it holds.
    fn doubt_members(&mut self, key: &str, is_affected: impl Fn(Kind) -> bool) {
        let records = self.history.members(key).filter(|record| is_affected(record.kind()));
        let writes = records.flat_map(|record| self.history.writes(record));
        // An increment announces the writes before it, as its header would.
        let held = self.history.members(key).flat_map(|record| self.history.held(self.seen, record));
        let announced: Seen = held.flat_map(|write| &write.context).copied().collect();
        let is_known = |write: &&Write| {
            self.seen.contains(&write.id)
                || announced.contains(&write.id)
                || write.header.is_some_and(|id| self.seen.contains(&id))
        };
        let known: Seen = writes.filter(is_known).map(|write| write.id).collect();
        self.history.doubtful.extend(known);
    }

    fn overwrite(&mut self, record: &Record, value: Value, condition: Option<Ordering>) {
        let keeps = |effect: &Effect| matches!(effect, Effect::Collection { kind: Kind::Cells, .. });
        self.write(record, Effect::Overwrite(value.text), |effect| !keeps(effect)).condition = condition;
        self.set_ttl(record, value.deadline);
    }

    /// A TTL belongs to an overwrite of the same request.
    fn set_ttl(&mut self, record: &Record, deadline: Deadline) {
        let choices = self.history.choices(self.seen, record);
        let winner = choices.first().and_then(|choice| choice.winner());
        let overwrite = winner.map(|(id, _)| id).filter(|id| *id >= self.first_id);
        self.write(record, Effect::Ttl { deadline, overwrite }, is_ttl);
    }

    fn held(&self, record: &Record, is_wanted: impl Fn(&Effect) -> bool) -> Seen {
        self.history
            .held(self.seen, record)
            .filter(|write| is_wanted(&write.effect))
            .map(|write| write.id)
            .collect()
    }

    /// Whether a member has arrived before its header, and the request has not found a collection of its type.
    fn is_hidden(&self, record: &Record) -> bool {
        record.member.is_some()
            && record.kind() != Kind::Cells
            && self.shown.get(&record.key) != Some(&record.kind())
            && self.history.held(self.seen, record).any(|write| self.is_early(write))
    }

    fn is_early(&self, write: &Write) -> bool {
        write.header.is_some_and(|id| !self.seen.contains(&id))
    }

    /// The hidden values with which an overwrite must be concurrent. It may replace a value that expires.
    fn hidden_values(&self, record: &Record) -> Seen {
        let held = || self.history.held(self.seen, record);
        if held().any(|write| matches!(write.effect, Effect::Ttl { deadline: Deadline::At(_), .. })) {
            return Seen::new();
        }
        let values =
            held().filter(|write| matches!(write.effect, Effect::Overwrite(_)) && self.is_early(write));
        values.map(|write| write.id).collect()
    }

    /// Adds a write that replaces some of the writes that the replica holds of its record.
    fn write(&mut self, record: &Record, effect: Effect, replaces: impl Fn(&Effect) -> bool) -> &mut Write {
        let header = record.member.as_ref().and(self.history.writes(&Record::header(&record.key)).last());
        let mut replaces = self.held(record, replaces);
        let mut may_replace = Seen::new();
        if self.is_hidden(record) {
            may_replace = std::mem::take(&mut replaces);
            if matches!(effect, Effect::Overwrite(_)) {
                may_replace = &may_replace - &self.hidden_values(record);
            }
        }
        let write = Write {
            id: self.history.next_id,
            at_ms: self.now_ms,
            context: if matches!(effect, Effect::Increment { .. }) { self.seen.clone() } else { Seen::new() },
            effect,
            condition: None,
            replaces,
            may_replace,
            header: header.map(|write| write.id),
        };
        self.history.next_id += 1;
        self.seen.insert(write.id);
        let writes = self.history.records.entry(record.clone()).or_default();
        writes.push(write);
        writes.last_mut().expect("it was just added")
    }
}

fn is_ttl(effect: &Effect) -> bool {
    matches!(effect, Effect::Ttl { .. })
}
