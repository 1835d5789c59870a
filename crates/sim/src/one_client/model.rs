//! One key of a Redis server that runs one command after another.

use std::collections::BTreeMap;

/// Long TTLs are multiples of this, and no run lasts half as long. So a reply of `TTL` names the command that has set it.
pub(super) const TTL_UNIT_SECONDS: u64 = 1_000;

/// The strings and numbers of a reply, or the first word of its error. Nil has none.
pub(super) type Reply = Result<Vec<String>, String>;

/// The state of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// Absent if the key does not exist.
    kind: Option<Kind>,
    /// The values or scores by their members. A string is the value of the empty member.
    members: BTreeMap<String, String>,
    ttl: Option<Ttl>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    String,
    Hash,
    Set,
    SortedSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ttl {
    Long { seconds: u64 },
    Short { unix_ms: u64 },
}

impl Key {
    /// The Unix time in milliseconds at which the key expires, if that is during the run.
    pub(super) fn expires_at_ms(&self) -> Option<u64> {
        if let Some(Ttl::Short { unix_ms }) = self.ttl { Some(unix_ms) } else { None }
    }

    /// Runs a command, whose words lack the key.
    pub(super) fn run(&mut self, words: &[&str]) -> Reply {
        let existed = self.kind.is_some();
        let long = |seconds| Some(Ttl::Long { seconds: number(seconds) });
        let short = |unix_ms| Some(Ttl::Short { unix_ms: number(unix_ms) });
        match *words {
            ["SET", value] => self.set(value, None),
            ["SET", value, "KEEPTTL"] => self.set(value, self.ttl),
            ["SET", value, "PXAT", unix_ms] => self.set(value, short(unix_ms)),
            ["SETEX", seconds, value] => self.set(value, long(seconds)),
            ["SETNX", _] if existed => flag(false),
            ["SETNX", value] => self.set(value, None).and(flag(true)),
            ["DEL" | "UNLINK"] => {
                *self = Self::default();
                flag(existed)
            }
            ["FLUSHDB"] => {
                *self = Self::default();
                one("OK")
            }
            ["EXPIRE", seconds] => self.set_ttl(long(seconds)),
            ["PEXPIREAT", unix_ms] => self.set_ttl(short(unix_ms)),
            ["PERSIST"] => flag(self.ttl.take().is_some()),
            ["TTL"] => match self.ttl {
                None => one(if existed { -1 } else { -2 }),
                Some(Ttl::Long { seconds }) => one(seconds),
                Some(Ttl::Short { .. }) => one(0),
            },
            ["EXISTS"] => flag(existed),
            ["TYPE"] => one(match self.kind {
                None => "none",
                Some(Kind::String) => "string",
                Some(Kind::Hash) => "hash",
                Some(Kind::Set) => "set",
                Some(Kind::SortedSet) => "zset",
            }),
            _ => self.run_for_kind(words),
        }
    }

    /// Runs a command that needs a key of its own type.
    fn run_for_kind(&mut self, words: &[&str]) -> Reply {
        let kind = match *words {
            [name, ..] if name.starts_with('H') => Kind::Hash,
            [name, ..] if name.starts_with('S') => Kind::Set,
            [name, ..] if name.starts_with('Z') => Kind::SortedSet,
            _ => Kind::String,
        };
        if self.kind.is_some_and(|own| own != kind) {
            return Err("WRONGTYPE".to_owned());
        }
        let reply = match *words {
            ["GET"] => self.get(""),
            ["GETSET", value] => {
                self.ttl = None;
                Ok(Vec::from_iter(self.members.insert(String::new(), value.to_owned())))
            }
            ["GETDEL"] => Ok(Vec::from_iter(self.members.remove(""))),
            ["APPEND", tail] => {
                let value = self.members.entry(String::new()).or_default();
                value.push_str(tail);
                one(value.len())
            }
            ["INCRBY", delta] => self.add("", number(delta)),
            ["DECR"] => self.add("", -1),
            ["HSET", member, value] | ["ZADD", value, member] => self.put(member, value),
            ["SADD", member] => self.put(member, ""),
            ["HINCRBY", member, delta] | ["ZINCRBY", delta, member] => self.add(member, number(delta)),
            ["HDEL" | "SREM" | "ZREM", member] => flag(self.members.remove(member).is_some()),
            ["HGET" | "ZSCORE", member] => self.get(member),
            ["HGETALL"] => Ok(self.members.clone().into_iter().flat_map(<[String; 2]>::from).collect()),
            ["SMEMBERS"] => Ok(self.members.keys().cloned().collect()),
            ["SCARD"] => one(self.members.len()),
            ["ZRANGE", "0", "-1", "WITHSCORES"] => Ok(self.by_score().concat()),
            ["ZPOPMIN"] => {
                let lowest = self.by_score().into_iter().next();
                if let Some([member, _]) = &lowest {
                    self.members.remove(member);
                }
                Ok(lowest.into_iter().flatten().collect())
            }
            _ => panic!("the model has no rule for {words:?}"),
        };
        if self.members.is_empty() {
            *self = Self::default();
        } else {
            self.kind = Some(kind);
        }
        reply
    }

    fn set(&mut self, value: &str, ttl: Option<Ttl>) -> Reply {
        *self = Self { kind: Some(Kind::String), members: [(String::new(), value.to_owned())].into(), ttl };
        one("OK")
    }

    fn set_ttl(&mut self, ttl: Option<Ttl>) -> Reply {
        self.ttl = ttl.filter(|_| self.kind.is_some());
        flag(self.kind.is_some())
    }

    fn get(&self, member: &str) -> Reply {
        Ok(Vec::from_iter(self.members.get(member).cloned()))
    }

    fn put(&mut self, member: &str, value: &str) -> Reply {
        flag(self.members.insert(member.to_owned(), value.to_owned()).is_none())
    }

    fn add(&mut self, member: &str, delta: i64) -> Reply {
        let before = self.members.get(member).map_or(Ok(0), |value| value.parse::<i64>());
        let sum = before.map_err(|_| "ERR".to_owned())? + delta;
        self.members.insert(member.to_owned(), sum.to_string());
        one(sum)
    }

    /// The members with their scores. The sort is stable, so equal scores keep the order of their members.
    fn by_score(&self) -> Vec<[String; 2]> {
        let mut pairs: Vec<[String; 2]> = self.members.clone().into_iter().map(Into::into).collect();
        pairs.sort_by_key(|[_, score]| number::<i64>(score));
        pairs
    }
}

/// Brings the reply of a server into the form of the model: members in order, and a TTL in whole units.
pub(super) fn normalized(name: &str, mut reply: Vec<String>) -> Vec<String> {
    match (name, reply.as_mut_slice()) {
        ("SMEMBERS", members) => members.sort(),
        ("HGETALL", fields) => fields.as_chunks_mut::<2>().0.sort(),
        ("TTL", [ttl]) => {
            if let Ok(seconds) = ttl.parse::<u64>() {
                *ttl = ((seconds + TTL_UNIT_SECONDS / 2) / TTL_UNIT_SECONDS * TTL_UNIT_SECONDS).to_string();
            }
        }
        _ => {}
    }
    reply
}

fn number<N: std::str::FromStr>(word: &str) -> N {
    word.parse().ok().expect("the script sends valid numbers")
}

fn one(word: impl ToString) -> Reply {
    Ok(vec![word.to_string()])
}

fn flag(is_so: bool) -> Reply {
    one(u8::from(is_so))
}
