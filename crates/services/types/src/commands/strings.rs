//! Runs the commands of the key-value service on a keyspace: those for strings, and those for keys of any kind.
//!
//! That service parses them, executes them, and words their replies and events.

mod bit_tally;
mod comparing;
mod parts;

use bytes::Bytes;
use slipring_formats::resp::Digits;
use slipring_kv::{ComparingSet, Condition, KV, Key, Kv, MultiSet, Request, Response, Tally};
use slipring_model::{Position, record_name};
use slipring_service::keyspace::{KeyUsage, KeyUse, Members};
use slipring_service::redis_flags::*;
use slipring_service::{
    Cells, Change, Context, Footprint, Kind, RedisCall, RedisCommand, RedisReply, RedisRequest, Service,
};
use smallvec::SmallVec;

use super::keys::{self, Describe};
use super::open_key::OpenKey;
use crate::call::{Call, Effects};
use crate::command::Find;
use crate::fault::{Done, SYNTAX};
pub(super) use comparing::COMMANDS as COMPARING_COMMANDS;
use parts::Part;

const COPIES: Flags = REPLACES_OTHER | INSERTS_OTHER;
/// The most keys that are prefetched together, and the fewest that repay it.
const PREFETCH_KEYS: usize = 32;
const PREFETCH_KEYS_MIN: usize = 4;
const NO_IDLE_TIME: &str = "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching \
                            between policies at runtime LRU and LFU data will take some time to adjust.";

/// Whether no request of the key-value service can express this form of its command, so that only a keyspace can run it.
#[must_use]
pub fn needs_keyspace(name: &str, words: &[Bytes]) -> bool {
    let arguments = words.get(1..).unwrap_or_default();
    match name {
        "set" => ComparingSet::read(arguments).is_some(),
        "bitop" => arguments.first().and_then(|operation| Tally::named(operation)).is_some(),
        _ => false,
    }
}

/// A command of the key-value service.
#[derive(Clone, Copy)]
pub(super) struct KvCommand {
    row: &'static RedisCommand<Kv>,
    /// The number of words in its name.
    name_words: usize,
    /// The index of its first key.
    first_key: usize,
    describe: Option<Describe>,
    special: Option<Special>,
    /// Whether it reads or replaces the whole string at its only key.
    is_on_whole_string: bool,
}

/// The commands with forms that no single request of the service can express.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Special {
    Set,
    MultiSet,
    BitOperation,
    Part(Part),
    Usage,
}

impl KvCommand {
    pub(super) fn named(name: &str) -> Option<Self> {
        let row = KV.redis_commands().iter().find(|row| row.name == name)?;
        let name_words = name.split('|').count();
        let first_key = name_words + usize::from(name == "bitop");
        let special = match name {
            "set" => Some(Special::Set),
            "msetex" => Some(Special::MultiSet),
            "bitop" => Some(Special::BitOperation),
            "strlen" => Some(Special::Part(Part::Length)),
            "getrange" | "substr" => Some(Special::Part(Part::Range)),
            "bitcount" => Some(Special::Part(Part::BitCount)),
            "bitpos" => Some(Special::Part(Part::BitPosition)),
            "object|freq" | "object|idletime" => Some(Special::Usage),
            _ => None,
        };
        let is_on_whole_string = matches!(
            name,
            "get" | "getset" | "set" | "setex" | "psetex" | "setnx" | "incr" | "incrby" | "decr" | "decrby"
        );
        Some(Self {
            row,
            name_words,
            first_key,
            describe: keys::describer(name),
            special,
            is_on_whole_string,
        })
    }

    /// Whether [`Self::run_on_string`] can run this form of the command.
    #[inline]
    pub(super) fn needs_only_string(&self, words: &[Bytes]) -> bool {
        self.is_on_whole_string && (words.len() <= 3 || !needs_keyspace(self.row.name, words))
    }

    /// Runs the command on the cell of a string or an absent key in a strong bucket.
    pub(super) fn run_on_string(
        &self,
        context: &Context,
        cells: &mut Cells<'_>,
        words: &[Bytes],
        effects: &mut Effects,
    ) -> RedisReply {
        let [_, key, arguments @ ..] = words else { return RedisReply::Error(SYNTAX.into()) };
        let RedisRequest { request, reply } =
            match (self.row.run)(&RedisCall::new(key, arguments, &|| context.now_ms).with_strong(true)) {
                Ok(parsed) => parsed,
                Err(reply) => return reply,
            };
        let response = slipring_kv::execute(context, request, cells);
        // No replica merges the sum, and a counter would take longer to read.
        if let (Some(Change::Add(_)), Response::Integer(sum)) = (cells.change(), &response) {
            cells.put(Bytes::copy_from_slice(&Digits::signed(*sum)), Key::expires_at(cells));
        }
        effects.count(KV.lookup(&response));
        reply(response)
    }

    pub(super) fn run(&self, call: &mut Call<'_>, effects: &mut Effects) -> Done {
        if let Some(Special::Part(part)) = self.special
            && parts::reply(call, part, effects)?
        {
            return Ok(());
        }
        let arguments = call.rest(self.name_words);
        let reply = if self.special == Some(Special::MultiSet) {
            self.set_all(call, effects)?
        } else if self.has(MULTI_SHARD) {
            return self.run_for_each_key(call, effects);
        } else if self.special == Some(Special::Set)
            && arguments.len() > 2
            && let Some(set) = ComparingSet::read(arguments)
        {
            comparing::set(self, call, set, effects)?
        } else if self.special == Some(Special::BitOperation)
            && let Some(tally) = Tally::named(call.word(1))
        {
            return bit_tally::combine(call, tally, effects);
        } else if self.special == Some(Special::Usage) {
            self.usage(call, effects)?
        } else if self.first_key == self.name_words {
            self.run_request(call, arguments, effects)?
        } else {
            // The service gets the first key before all other arguments.
            let mut arguments = arguments.to_vec();
            arguments.swap(0, 1);
            self.run_request(call, &arguments, effects)?
        };
        Ok(call.out.tree(&reply)?)
    }

    /// Appends the keys of a command, and the members that it needs of each.
    pub(super) fn add_key_uses(&self, words: &[Bytes], uses: &mut Vec<KeyUse>) {
        if self.row.name == "msetex" {
            for key in Find::CountedPairs(1).indices(words).into_iter().filter_map(|at| words.get(at)) {
                uses.push(KeyUse { key: key.clone(), members: Members::Named(Vec::new()) });
            }
            return;
        }
        let count = match self.row.name {
            "bitop" => usize::MAX,
            _ if self.has(MULTI_SHARD) => usize::MAX,
            _ => 1 + usize::from(self.has(COPIES | READS_OTHERS)),
        };
        let keys = words.iter().skip(self.first_key).step_by(self.words_per_key()).take(count);
        for (at, key) in keys.enumerate() {
            let members = match self.row.name {
                "del" | "unlink" | "restore" => Members::Replaced,
                "dump" | "memory|usage" | "object|encoding" => Members::All,
                _ if self.has(COPIES) && at == 0 => Members::All,
                _ if self.has(COPIES) => Members::Replaced,
                _ => Members::Named(Vec::new()),
            };
            uses.push(KeyUse { key: key.clone(), members });
        }
    }

    fn has(&self, flags: Flags) -> bool {
        self.row.flags & flags != 0
    }

    fn needs_whole_strings(&self, request: &Request) -> bool {
        match request {
            Request::Append { .. } | Request::SetRange { .. } | Request::Bits { .. } => false,
            _ if KV.ignores_value(request) => false,
            _ => !self.has(GENERIC) && self.describe.is_none() || self.row.name == "dump",
        }
    }

    fn words_per_key(&self) -> usize {
        if self.has(MULTI_SHARD) && self.row.arguments.starts_with('(') { 2 } else { 1 }
    }

    fn run_for_each_key(&self, call: &mut Call<'_>, effects: &mut Effects) -> Done {
        let requests = call.rest(self.first_key).chunks_exact(self.words_per_key());
        if !requests.remainder().is_empty() {
            return Err(call.wrong_arity());
        }
        if self.has(ALL_OR_NONE) {
            return insert_all(call, effects);
        }
        let is_array = !self.has(ALL_SUCCEEDED | SUM);
        if is_array {
            call.out.widen();
            call.out.array(requests.len());
        }
        let mut sum = 0;
        let all = call.rest(self.first_key);
        for (number, arguments) in requests.enumerate() {
            if number % PREFETCH_KEYS == 0 && !call.keys.merges {
                self.prefetch(call, all.split_at(number * self.words_per_key()).1);
            }
            match self.run_request(call, arguments, effects)? {
                reply if is_array => call.out.tree(&reply)?,
                RedisReply::Integer(count) => sum += count,
                _ => {}
            }
        }
        if self.has(SUM) {
            call.out.integer(sum);
        } else if self.has(ALL_SUCCEEDED) {
            call.out.ok();
        }
        Ok(())
    }

    /// Lets the CPU cache misses of the first keys among some arguments overlap.
    fn prefetch(&self, call: &Call<'_>, arguments: &[Bytes]) {
        if arguments.len() >= PREFETCH_KEYS_MIN * self.words_per_key() {
            let keys = arguments.iter().step_by(self.words_per_key()).take(PREFETCH_KEYS);
            let positions: SmallVec<_, PREFETCH_KEYS> =
                keys.map(|key| Position::of(&record_name::of_key(key))).collect();
            call.keys.prefetch(&positions);
        }
    }

    /// Runs `OBJECT FREQ` and `OBJECT IDLETIME`. The service alone knows only the last write of a key.
    fn usage(&self, call: &Call<'_>, effects: &mut Effects) -> Done<RedisReply> {
        let arguments = call.rest(self.name_words);
        let reply = self.run_request(call, arguments, effects)?;
        let wants_frequency = self.row.name == "object|freq";
        Ok(match call.keys.usage(arguments.first().ok_or(SYNTAX)?)? {
            Some(KeyUsage::Frequency(count)) if wants_frequency => RedisReply::Integer(count.into()),
            Some(KeyUsage::Frequency(_)) => RedisReply::Error(NO_IDLE_TIME.into()),
            Some(KeyUsage::IdleMs(ms)) if !wants_frequency => RedisReply::Integer((ms / 1000).cast_signed()),
            _ => reply,
        })
    }

    /// Runs `MSETEX`.
    fn set_all(&self, call: &Call<'_>, effects: &mut Effects) -> Done<RedisReply> {
        let set = match MultiSet::read(call.rest(1), call.now_ms()) {
            Ok(set) => set,
            Err(reply) => return Ok(reply),
        };
        if set.condition != Condition::Always {
            for key in set.pairs.iter().step_by(2) {
                if call.keys.get(key)?.is_some() != (set.condition == Condition::IfPresent) {
                    return Ok(RedisReply::Integer(0));
                }
            }
        }
        // Of two values for one key the last one stays, so these writes have no condition.
        for pair in set.pairs.as_chunks::<2>().0 {
            self.run_request(call, &[&pair[..], &set.lifetime].concat(), effects)?;
        }
        Ok(RedisReply::Integer(1))
    }

    /// The error reply for wrong arguments of a request. The arguments begin with its key.
    pub(super) fn rejection(&self, call: &Call<'_>, arguments: &[Bytes]) -> Option<RedisReply> {
        let (key, rest) = arguments.split_first()?;
        (self.row.run)(&RedisCall::new(key, rest, &|| call.now_ms())).err()
    }

    /// Runs one request. The arguments begin with its key.
    pub(super) fn run_request(
        &self,
        call: &Call<'_>,
        arguments: &[Bytes],
        effects: &mut Effects,
    ) -> Done<RedisReply> {
        let keys = call.keys;
        let (key, rest) = arguments.split_first().ok_or(SYNTAX)?;
        let RedisRequest { request, reply } =
            match (self.row.run)(&RedisCall::new(key, rest, &|| call.now_ms()).with_strong(!keys.merges)) {
                Ok(parsed) => parsed,
                Err(reply) => return Ok(reply),
            };
        // A wrong clock may have turned the deadline into a deletion, which sets no expiry.
        if keys.merges && KV.names_time(&request) {
            keys.note_expiry(0);
        }
        let others = if let Footprint::Keys(others) = KV.footprint(&request) { others } else { Vec::new() };
        let loaded_before = keys.loaded_keys();
        let mut own = OpenKey::new(call, key)?;
        if self.has(GENERIC) || self.describe.is_some() {
            own.accept_any_kind()?;
        }
        if self.has(COPIES) {
            own.hide_ended_hash()?;
        }
        if !others.is_empty() {
            own.open_others(&others)?;
        }
        if own.has_paged_string() && self.needs_whole_strings(&request) {
            own.assemble_strings()?;
        }

        // A command such as `RENAME k k` looks at its key only to choose a reply. Redis reports no such look.
        let is_generic_write = self.has(GENERIC) && self.has(WRITE);
        let has_events = keys.wants_events && !(is_generic_write && matches!(request, Request::Get));
        let reported = has_events.then(|| request.clone());
        let response = slipring_kv::execute(&keys.context, request, &mut own);
        if let Some(request) = reported {
            for event in slipring_kv::events(key, &request, &response, &mut own) {
                keys.note(&event.key, event.class, event.name);
            }
        }
        own.save()?;

        let lookup = KV.lookup(&response);
        let paged = (own.has_paged_string() && self.row.name != "dump").then_some(Kind::PagedString);
        let reply = match self.describe.zip(own.collection().or(paged)) {
            Some((describe, kind)) => describe(call, key, kind)?,
            None => reply(response),
        };
        if !self.has(WRITE) {
            keys.unload_string(loaded_before);
        }
        let is_failed_write = self.has(WRITE) && matches!(reply, RedisReply::Error(_));
        effects.count(lookup.filter(|_| !is_generic_write && !is_failed_write));
        Ok(reply)
    }
}

/// Writes pairs of keys and values if none of the keys exists.
fn insert_all(call: &mut Call<'_>, effects: &mut Effects) -> Done {
    let pairs = call.rest(1);
    let mut is_free = true;
    for key in pairs.iter().step_by(2) {
        is_free &= call.keys.get(key)?.is_none();
    }
    if is_free {
        // Of two values for one key the last one stays, so these writes have no condition.
        let set = KvCommand::named("mset").ok_or(SYNTAX)?;
        for pair in pairs.as_chunks::<2>().0 {
            set.run_request(call, pair, effects)?;
        }
    }
    call.out.count(is_free.into());
    Ok(())
}
