//! The rule of each command: its intents, given the keys that its replica shows.
//!
//! Only the forms in `cases` are known. Other tests compare the options of commands with Redis.

use std::cmp::Ordering;

use crate::entry::{Deadline, Entry, Keys, Kind, Record, SKETCH, Value, compare_scores, score, sum, union};

/// The score of the position 0, 0.
const ORIGIN: &str = "3377699720527872";
/// More members than a packed key holds.
const MANY: usize = 200;
/// A longer name than a subkey holds.
const LONG_BYTES: usize = 5_000;

/// Why a command has no intents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The client must get an error.
    Error,
    /// The result depends on bytes that the model does not have, such as those of a HyperLogLog.
    Unpredictable,
    /// The model does not know the command.
    NoRule,
}

/// What a command does to one record.
pub(crate) enum Action {
    Overwrite(Value),
    /// Overwrites a score, and replaces a concurrent one only if it compares to that one in this way.
    Improve(Value, Ordering),
    Increment(String),
    SetTtl(Deadline),
    Remove,
    /// Begins a copy of a collection, whose members remember this TTL.
    Create(Kind, Deadline),
    ReadMembers,
}

pub(crate) struct Intent {
    pub(crate) record: Record,
    pub(crate) action: Action,
}

/// Splits a request into commands and words. A semicolon separates the commands of a transaction.
///
/// `MANY` stands for the numbers below 200, each twice, and `LONG` for a name of 5,000 bytes.
#[must_use]
pub fn parse(request: &str) -> Vec<Vec<String>> {
    let expand = |word: &str| match word {
        "MANY" => (0..2 * MANY).map(|number| (number / 2).to_string()).collect(),
        "LONG" => vec!["l".repeat(LONG_BYTES)],
        _ => vec![word.to_owned()],
    };
    request.split("; ").map(|command| command.split(' ').flat_map(expand).collect()).collect()
}

/// Collects the intents of one command.
pub(crate) struct Interpreter<'k> {
    pub(crate) keys: &'k Keys,
    /// Also the names of keys that the replica hides.
    pub(crate) all_keys: &'k [String],
    pub(crate) now_ms: u64,
    /// The TTL that the bucket gives to a new key.
    pub(crate) default: Deadline,
    pub(crate) intents: Vec<Intent>,
}

type Done<T = ()> = Result<T, Rejection>;

impl<'k> Interpreter<'k> {
    pub(crate) fn run(&mut self, words: &[&str]) -> Done {
        for group in [Self::on_strings, Self::on_keys, Self::on_members, Self::on_cells] {
            match group(self, words) {
                Err(Rejection::NoRule) => {}
                done => return done,
            }
        }
        Err(Rejection::NoRule)
    }

    fn on_strings(&mut self, words: &[&str]) -> Done {
        match *words {
            ["SET" | "MSET", key, text] => self.set(key, text, self.default),
            ["SET", key, text, "EX", time]
            | ["SETEX", key, time, text]
            | ["MSETEX", "1", key, text, "EX", time] => {
                self.set(key, text, self.deadline("EXPIRE", time)?);
            }
            ["PSETEX", key, time, text] => self.set(key, text, self.deadline("PEXPIRE", time)?),
            ["SET", key, text, "KEEPTTL"] => {
                self.set(key, text, self.keys.get(key).map_or(Deadline::Never, |entry| entry.deadline));
            }
            ["SETNX" | "MSETNX", key, _] if self.keys.contains_key(key) => {}
            ["SETNX" | "MSETNX" | "GETSET", key, text] => {
                self.text(key)?;
                self.set(key, text, self.default);
            }
            ["APPEND", key, tail] => self.edit(key, &format!("{}{tail}", self.plain(key)?)),
            ["SETRANGE", key, "0", head] => {
                let tail = self.plain(key)?.get(head.len()..).unwrap_or_default();
                self.edit(key, &format!("{head}{tail}"));
            }
            ["SETBIT", key, "1", "1"] | ["BITFIELD", key, "SET", "u1", "1", "1"] => {
                let before = self.plain(key)?;
                let head = char::from(before.bytes().next().unwrap_or(0) | 0x40);
                if !before.starts_with(head) {
                    self.edit(key, &format!("{head}{}", before.get(1..).unwrap_or_default()));
                }
            }
            ["BITOP", "OR", key, source] => match self.text(source)? {
                Some(text) => self.set(key, text, self.default),
                None => self.push(Record::header(key), Action::Remove),
            },
            ["INCR", key] => self.add_integer(Record::header(key), "1")?,
            ["DECR", key] => self.add_integer(Record::header(key), "-1")?,
            ["INCRBY", key, amount] => self.add_integer(Record::header(key), amount)?,
            ["DECRBY", key, amount] => self.add_integer(Record::header(key), &format!("-{amount}"))?,
            ["INCRBYFLOAT", key, amount] => self.add_decimal(Record::header(key), amount)?,
            ["GETEX", key, ..] if self.text(key)?.is_none() => {}
            ["DELIFEQ", key, text] if self.text(key)? != Some(text) => {}
            ["GETDEL", key] | ["DELIFEQ", key, _] => {
                self.text(key)?;
                self.push(Record::header(key), Action::Remove);
            }
            ["GETEX", key, "EX", time] => self.expire(Record::header(key), self.deadline("EXPIRE", time)?),
            ["PFADD", key, element] => {
                let before = self.sketch(key)?;
                if !before.contains(element) {
                    self.edit(key, &union([before, element]));
                }
            }
            ["PFMERGE", key, source] => self.edit(key, &union([self.sketch(key)?, self.sketch(source)?])),
            _ => return Err(Rejection::NoRule),
        }
        Ok(())
    }

    fn on_keys(&mut self, words: &[&str]) -> Done {
        match *words {
            ["DEL" | "DELEX" | "UNLINK", key] => self.push(Record::header(key), Action::Remove),
            ["FLUSHDB" | "FLUSHALL"] => {
                for key in self.all_keys {
                    self.push(Record::header(key), Action::Remove);
                }
            }
            [name @ ("EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT"), key, time] => {
                if self.keys.contains_key(key) {
                    self.expire(Record::header(key), self.deadline(name, time)?);
                }
            }
            ["PERSIST", key] => {
                if self.keys.get(key).is_some_and(|entry| entry.deadline != Deadline::Never) {
                    self.expire(Record::header(key), Deadline::Never);
                }
            }
            ["COPY", source, key, "REPLACE"] => {
                if let Some(entry) = self.keys.get(source) {
                    self.store(key, Some(entry), entry.deadline);
                }
            }
            [name @ ("RENAME" | "RENAMENX"), source, key] => {
                let entry = self.keys.get(source).ok_or(Rejection::Error)?;
                if name == "RENAME" || !self.keys.contains_key(key) {
                    self.store(key, Some(entry), entry.deadline);
                    self.push(Record::header(source), Action::ReadMembers);
                    self.push(Record::header(source), Action::Remove);
                }
            }
            // The name of a key stands for its dump.
            ["RESTORE", key, "0", source, "REPLACE"] => {
                let entry = self.keys.get(source).ok_or(Rejection::Unpredictable)?;
                self.store(key, Some(entry), self.default);
                self.expire(Record::header(key), self.default);
            }
            ["SUNIONSTORE" | "SINTERSTORE" | "SDIFFSTORE", key, source] => {
                self.push(Record::header(source), Action::ReadMembers);
                self.store(key, self.entry(source, Kind::Set)?, self.default);
            }
            ["ZUNIONSTORE" | "ZINTERSTORE" | "ZDIFFSTORE", key, "1", source]
            | ["ZRANGESTORE", key, source, "0", "-1"]
            | ["GEOSEARCHSTORE", key, source, ..]
            | ["GEORADIUS" | "GEORADIUSBYMEMBER", source, .., "STORE", key] => {
                self.push(Record::header(source), Action::ReadMembers);
                self.store(key, self.entry(source, Kind::SortedSet)?, self.default);
            }
            _ => return Err(Rejection::NoRule),
        }
        Ok(())
    }

    fn on_members(&mut self, words: &[&str]) -> Done {
        let [command, key, ref arguments @ ..] = *words else { return Err(Rejection::NoRule) };
        let kind = match command.chars().next() {
            Some('H') => Kind::Hash,
            Some('S') => Kind::Set,
            _ => Kind::SortedSet,
        };
        let member = |name: &str| Record::member(key, kind, name);
        match (command, arguments) {
            ("HGET" | "HGETALL" | "SMEMBERS" | "ZRANGE", _) => {
                self.push(Record::header(key), Action::ReadMembers);
                self.entry(key, kind)?;
            }
            ("SADD", names) => {
                for name in names {
                    self.put(member(name), "")?;
                }
            }
            ("HSETNX", [name, _]) if self.value(&member(name))?.is_some() => {}
            ("HSET" | "HMSET" | "HSETNX", pairs) => {
                for [name, text] in pairs.as_chunks().0 {
                    self.put(member(name), text)?;
                }
            }
            ("HSETEX", ["EX", time, "FIELDS", "1", name, text]) => {
                self.value(&member(name))?;
                let value = Value { text: (*text).to_owned(), deadline: self.deadline(command, time)? };
                self.push(member(name), Action::Overwrite(value));
            }
            ("HINCRBY", [name, amount]) => self.add_integer(member(name), amount)?,
            ("HINCRBYFLOAT", [name, amount]) => self.add_decimal(member(name), amount)?,
            ("ZINCRBY", [amount, name]) | ("ZADD", ["INCR", amount, name]) => {
                self.add_score(member(name), amount)?
            }
            ("ZADD", ["GT", text, name]) => self.improve(member(name), text, Ordering::Greater)?,
            ("ZADD", ["LT", text, name]) => self.improve(member(name), text, Ordering::Less)?,
            ("ZADD", pairs) => {
                for [text, name] in pairs.as_chunks().0 {
                    self.put(member(name), text)?;
                }
            }
            ("GEOADD", ["0", "0", name]) => self.put(member(name), ORIGIN)?,
            ("HDEL" | "SREM" | "ZREM", names) | ("HGETDEL", ["FIELDS", _, names @ ..]) => {
                for name in names {
                    if self.value(&member(name))?.is_some() {
                        self.push(member(name), Action::Remove);
                    }
                }
            }
            ("SMOVE", [_, _]) if !self.keys.contains_key(key) => {}
            ("SMOVE", [target, name]) => {
                self.entry(target, kind)?;
                if self.value(&member(name))?.is_some() {
                    self.push(member(name), Action::Remove);
                    self.put(Record::member(target, kind, name), "")?;
                }
            }
            ("SPOP" | "ZPOPMAX", ["1000"])
            | ("ZREMRANGEBYRANK", ["0", "-1"])
            | ("ZREMRANGEBYSCORE", ["-inf", "inf"])
            | ("ZREMRANGEBYLEX", ["-", "+"]) => self.pop(key, kind, usize::MAX)?,
            ("ZPOPMIN", []) => self.pop(key, kind, 1)?,
            ("ZMPOP", [key, "MIN"]) => self.pop(key, kind, 1)?,
            ("HEXPIRE" | "HPEXPIRE" | "HEXPIREAT" | "HPEXPIREAT", [time, "FIELDS", "1", name])
            | ("HGETEX", ["EX", time, "FIELDS", "1", name]) => {
                if self.value(&member(name))?.is_some() {
                    self.expire(member(name), self.deadline(command, time)?);
                }
            }
            ("HPERSIST", ["FIELDS", "1", name]) => {
                if self.value(&member(name))?.is_some_and(|value| value.deadline != Deadline::Never) {
                    self.expire(member(name), Deadline::Never);
                }
            }
            _ => return Err(Rejection::NoRule),
        }
        Ok(())
    }

    /// The methods of `Cells` that a custom service calls.
    fn on_cells(&mut self, words: &[&str]) -> Done {
        let cell = |key, name| Record::member(key, Kind::Cells, name);
        match *words {
            ["put", key, text] => self.set(key, text, Deadline::Never),
            ["add", key, amount] => self.push(Record::header(key), Action::Increment(amount.to_owned())),
            ["expire" | "remove" | "clear", key, ..] if !self.keys.contains_key(key) => {}
            ["expire", key, time] => self.expire(Record::header(key), self.deadline("EXPIRE", time)?),
            ["remove", key] => self.push(Record::header(key), Action::Remove),
            ["clear", key] => {
                self.push(Record::header(key), Action::ReadMembers);
                self.push(Record::header(key), Action::Remove);
            }
            ["put_at", key, name, text] => self.put(cell(key, name), text)?,
            ["remove_at" | "expire_at", key, name, ..] if self.value(&cell(key, name))?.is_none() => {}
            ["remove_at", key, name] => self.push(cell(key, name), Action::Remove),
            ["expire_at", key, name, time] => self.expire(cell(key, name), self.deadline("EXPIRE", time)?),
            _ => return Err(Rejection::NoRule),
        }
        Ok(())
    }

    fn entry(&self, key: &str, kind: Kind) -> Done<Option<&'k Entry>> {
        match self.keys.get(key) {
            Some(entry) if entry.kind != kind => Err(Rejection::Error),
            entry => Ok(entry),
        }
    }

    fn text(&self, key: &str) -> Done<Option<&'k str>> {
        Ok(self.entry(key, Kind::String)?.and_then(|entry| entry.text.as_deref()))
    }

    fn plain(&self, key: &str) -> Done<&'k str> {
        let text = self.text(key)?.unwrap_or_default();
        if text.starts_with(SKETCH) { Err(Rejection::Unpredictable) } else { Ok(text) }
    }

    fn sketch(&self, key: &str) -> Done<&'k str> {
        self.text(key)?.unwrap_or(SKETCH).strip_prefix(SKETCH).ok_or(Rejection::Error)
    }

    fn value(&self, record: &Record) -> Done<Option<&'k Value>> {
        let entry = self.entry(&record.key, record.kind())?;
        Ok(record.member.as_ref().and_then(|member| entry?.members.get(&member.name)))
    }

    /// The text to which an increment adds.
    fn base(&self, record: &Record) -> Done<&'k str> {
        let text = match record.member {
            Some(_) => self.value(record)?.map(|value| value.text.as_str()),
            None => self.text(&record.key)?,
        };
        Ok(text.unwrap_or("0"))
    }

    /// The deadline that a command of the `EXPIRE` family means.
    fn deadline(&self, command: &str, time: &str) -> Done<Deadline> {
        let unit_ms = if command.contains("PEXPIRE") { 1 } else { 1_000 };
        let start_ms = if command.ends_with("AT") { 0 } else { self.now_ms };
        Ok(Deadline::At(start_ms + number::<u64>(time)? * unit_ms))
    }

    fn push(&mut self, record: Record, action: Action) {
        self.intents.push(Intent { record, action });
    }

    fn set(&mut self, key: &str, text: &str, deadline: Deadline) {
        self.push(Record::header(key), Action::Overwrite(Value { text: text.to_owned(), deadline }));
    }

    /// Overwrites a string, with the TTL that the command saw.
    fn edit(&mut self, key: &str, text: &str) {
        self.set(key, text, self.keys.get(key).map_or(self.default, |entry| entry.deadline));
    }

    fn put(&mut self, member: Record, text: &str) -> Done {
        self.value(&member)?;
        self.push(member, Action::Overwrite(Value { text: text.to_owned(), deadline: Deadline::Never }));
        Ok(())
    }

    fn improve(&mut self, member: Record, text: &str, direction: Ordering) -> Done {
        if self.value(&member)?.is_none_or(|old| compare_scores(text, &old.text) == direction) {
            self.push(
                member,
                Action::Improve(Value { text: text.to_owned(), deadline: Deadline::Never }, direction),
            );
        }
        Ok(())
    }

    fn expire(&mut self, record: Record, deadline: Deadline) {
        let action = if deadline.has_passed(self.now_ms) { Action::Remove } else { Action::SetTtl(deadline) };
        self.push(record, action);
    }

    fn add_integer(&mut self, record: Record, amount: &str) -> Done {
        number::<i64>(self.base(&record)?)?.checked_add(number(amount)?).ok_or(Rejection::Error)?;
        self.add_decimal(record, amount)
    }

    fn add_decimal(&mut self, record: Record, amount: &str) -> Done {
        sum(record.kind(), self.base(&record)?, &[amount]).ok_or(Rejection::Error)?;
        self.push(record, Action::Increment(amount.to_owned()));
        Ok(())
    }

    fn add_score(&mut self, member: Record, amount: &str) -> Done {
        match number::<f64>(self.base(&member)?)? + number::<f64>(amount)? {
            total if total.is_nan() => Err(Rejection::Error),
            total if total.is_infinite() => self.put(member, &score(total)),
            _ => self.add_decimal(member, amount),
        }
    }

    /// Removes the members with the lowest scores.
    fn pop(&mut self, key: &str, kind: Kind, count: usize) -> Done {
        let mut members: Vec<_> =
            self.entry(key, kind)?.into_iter().flat_map(|entry| &entry.members).collect();
        let rank = |value: &Value| value.text.parse::<f64>().unwrap_or_default();
        members.sort_by(|(_, one), (_, other)| rank(one).total_cmp(&rank(other)));
        for (name, _) in members.into_iter().take(count) {
            self.push(Record::member(key, kind, name), Action::Remove);
        }
        Ok(())
    }

    /// Replaces a key. For a collection, that is a deletion and then a write of each member.
    fn store(&mut self, key: &str, source: Option<&Entry>, deadline: Deadline) {
        if let Some(text) = source.and_then(|entry| entry.text.as_ref()) {
            return self.set(key, text, deadline);
        }
        self.push(Record::header(key), Action::Remove);
        let Some(source) = source else { return };
        self.push(Record::header(key), Action::Create(source.kind, deadline));
        for (name, value) in &source.members {
            self.push(Record::member(key, source.kind, name), Action::Overwrite(value.clone()));
        }
    }
}

fn number<N: std::str::FromStr>(text: &str) -> Done<N> {
    text.parse().map_err(|_| Rejection::Error)
}
