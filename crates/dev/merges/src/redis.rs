//! Redis commands on one replica. As in the gateway, a single command for strings goes to the key-value service, and all others run on
//! a keyspace.

use bytes::Bytes;
use slipring_formats::hyperloglog;
use slipring_kv::{KV, Response};
use slipring_model::record_name;
use slipring_oracle::cases::SOURCES;
use slipring_oracle::{Deadline, Entry, Kind, Record, SKETCH, Value, parse, score};
use slipring_replica::transaction::Uses;
use slipring_service::{Footprint, RedisCall, RedisReply, Service};
use slipring_types::{Client, Effects, Handler};

use crate::replica::{Replica, tagged};

/// The strings and numbers of a reply, or its error.
type Reply = Result<Vec<Vec<u8>>, String>;

/// Runs a request. Returns the error of each command that has one.
pub(crate) fn run(replica: &Replica, request: &str) -> Vec<Result<(), String>> {
    if request.starts_with("FLUSH") {
        replica.flush();
        return vec![Ok(())];
    }
    let mut commands = encode(request);
    if let [words] = &mut commands[..] {
        if let [name, _, _, source, _] = &mut words[..]
            && name == "restore"
        {
            *source = ask(replica, vec!["dump".into(), source.clone()]).concat().into();
        }
        if let Some(outcome) = run_on_header(replica, words) {
            return vec![outcome];
        }
    }
    transact(replica, &commands).into_iter().map(|reply| reply.map(drop)).collect()
}

fn encode(request: &str) -> Vec<Vec<Bytes>> {
    let word = |(at, word): (usize, String)| match at {
        0 => word.to_lowercase().into(),
        _ if word == "k" || SOURCES.iter().any(|(key, _)| *key == word) => tagged(&word),
        _ => word.into(),
    };
    parse(request).into_iter().map(|words| words.into_iter().enumerate().map(word).collect()).collect()
}

fn handler(words: &[Bytes]) -> Handler {
    words.first().and_then(|name| Handler::named(&text(name))).expect("the command exists")
}

/// Returns `None` if the command needs a keyspace.
fn run_on_header(replica: &Replica, words: &[Bytes]) -> Option<Result<(), String>> {
    let [name, key, arguments @ ..] = words else { return None };
    let command = KV.redis_commands().iter().find(|command| name == command.name && name != "restore")?;
    let made = (command.run)(&RedisCall::new(key, arguments, &|| replica.context.now_ms)).ok()?;
    if KV.footprint(&made.request) != Footprint::Header {
        return None;
    }
    let response = replica.on_header(key, |context, cells| {
        cells.follow(&KV);
        KV.execute(context, made.request, cells)
    });
    (response != Response::OTHER_KIND).then(|| match (made.reply)(response) {
        RedisReply::Error(text) => Err(text.into_owned()),
        _ => Ok(()),
    })
}

fn uses_of(commands: &[Vec<Bytes>]) -> Uses {
    let mut key_uses = Vec::new();
    for words in commands {
        handler(words).add_key_uses(words, &mut key_uses);
    }
    let mut uses = Uses::new(key_uses);
    let tag = tagged("");
    for key in commands.iter().flatten().filter(|word| word.starts_with(&tag)) {
        uses.add_header(key.clone());
    }
    uses
}

/// Whether a request looks at all members of a key, and so does not rely on its header to know that it exists.
pub(crate) fn counts_members(replica: &Replica, request: &str, key: &str) -> bool {
    // A flush is no command on keys, and deletes each header that it finds.
    if request.starts_with("FLUSH") {
        return false;
    }
    let mut uses = uses_of(&encode(request));
    uses.widen(replica.bucket.quorum(), replica.context.now_ms);
    uses.whole().any(|name| *name == tagged(key))
}

fn transact(replica: &Replica, commands: &[Vec<Bytes>]) -> Vec<Reply> {
    let mut replies = Vec::new();
    replica.on_keyspace(uses_of(commands), &mut |keys| {
        for words in commands {
            let mut out = Vec::new();
            handler(words).run(keys, words, &Client::default(), &mut Effects::default(), &mut out)?;
            replies.push(decode(&out));
        }
        Ok(())
    });
    replies
}

fn decode(mut out: &[u8]) -> Reply {
    let mut leaves = Vec::new();
    while let Some(end) = out.iter().position(|byte| *byte == b'\n') {
        match out.split_off(..=end).unwrap_or_default().trim_ascii_end() {
            [b'-', error @ ..] => return Err(text(error)),
            [b'+' | b':', leaf @ ..] => leaves.push(leaf.to_vec()),
            [b'$', length @ ..] if length != b"-1" => {
                let length = text(length).parse::<usize>().expect("a length");
                leaves.extend(out.split_off(..length).map(<[u8]>::to_vec));
            }
            _ => {}
        }
    }
    Ok(leaves)
}

fn ask(replica: &Replica, words: Vec<Bytes>) -> Vec<Vec<u8>> {
    transact(replica, &[words]).remove(0).expect("the read fits the type")
}

fn read_texts(replica: &Replica, command: &str) -> Vec<String> {
    ask(replica, encode(command).concat()).iter().map(|leaf| text(leaf)).collect()
}

/// The model's text for a value.
pub(crate) fn text(bytes: &[u8]) -> String {
    if !bytes.starts_with(b"HYLL") {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    let contains =
        |element: &&'static str| matches!(hyperloglog::add(Some(bytes), &[Bytes::from(*element)]), Ok(None));
    [SKETCH].into_iter().chain(["a", "b", "c"].into_iter().filter(contains)).collect()
}

/// The key as `EXISTS`, `TYPE` and `TTL` see it. They lag behind the members until the header is repaired.
pub(crate) fn read_header(replica: &Replica, key: &str) -> Option<Entry> {
    replica.on_header(&tagged(key), |_, cells| {
        cells.follow(&KV);
        let deadline = cells.value()?.expires_at.map_or(Deadline::Never, Deadline::At);
        Some(Entry::empty(kind_named(cells.kind().name())?, deadline))
    })
}

fn kind_named(name: &str) -> Option<Kind> {
    match name {
        "string" => Some(Kind::String),
        "hash" => Some(Kind::Hash),
        "set" => Some(Kind::Set),
        "zset" => Some(Kind::SortedSet),
        _ => None,
    }
}

/// Reads a key as commands on all its members see it.
pub(crate) fn read(replica: &Replica, key: &str) -> Option<Entry> {
    let deadline = |time: &str| time.parse().map_or(Deadline::Never, Deadline::At);
    let mut replies = transact(replica, &encode(&format!("SCARD {key}; PEXPIRETIME {key}; TYPE {key}")));
    let mut last = || text(&replies.pop().and_then(Result::ok).expect("any type has it").concat());
    let kind = kind_named(&last())?;
    let mut entry = Entry::empty(kind, deadline(&last()));
    let mut add =
        |name: &String, text, deadline| entry.members.insert(name.clone(), Value { text, deadline });
    match kind {
        Kind::Set => {
            for name in read_texts(replica, &format!("SMEMBERS {key}")) {
                add(&name, String::new(), Deadline::Never);
            }
        }
        Kind::SortedSet => {
            for [name, number] in read_texts(replica, &format!("ZRANGE {key} 0 -1 WITHSCORES")).as_chunks().0
            {
                add(name, score(number.parse().expect("a score")), Deadline::Never);
            }
        }
        Kind::Hash => {
            let fields = read_texts(replica, &format!("HGETALL {key}"));
            let names: Vec<&str> = fields.iter().step_by(2).map(String::as_str).collect();
            names.first()?;
            let times = read_texts(
                replica,
                &format!("HPEXPIRETIME {key} FIELDS {} {}", names.len(), names.join(" ")),
            );
            for ([name, value], time) in fields.as_chunks().0.iter().zip(times) {
                assert_ne!(
                    time, "-2",
                    "HGETALL lists the field {name:.8}, but a command that names it does not find it"
                );
                add(name, value.clone(), deadline(&time));
            }
        }
        Kind::String | Kind::Cells => entry.text = read_texts(replica, &format!("GET {key}")).pop(),
    }
    (entry.text.is_some() || !entry.members.is_empty()).then_some(entry)
}

/// The name under which a replica stores a record.
pub(crate) fn stored_name(record: &Record) -> Bytes {
    let key = tagged(&record.key);
    let Some(member) = &record.member else { return key };
    let command = match member.kind {
        Kind::Hash => "hget",
        Kind::Set => "sismember",
        Kind::SortedSet => "zscore",
        Kind::String | Kind::Cells => return record_name::of_cell(&key, member.name.as_bytes()).into(),
    };
    let uses = uses_of(&[vec![command.into(), key, member.name.clone().into()]]);
    uses.names().find(|name| record_name::is_cell(name)).expect("the command names a member")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::case::Case;

    /// For each type: a command that needs all members, and those that name theirs. `?` stands for a member.
    const COMMANDS: [(&str, &str); 3] = [
        (
            "HLEN k",
            "HSET k ? 1 ? x, HSETNX k ? 2, HINCRBY k ? 3, HINCRBYFLOAT k ? 0.5, HMGET k ? ?, HDEL k ? ?, HTTL k FIELDS 1 ?, \
             HEXPIRE k 90 FIELDS 2 ? ?, HEXPIRE k 0 FIELDS 1 ?, HPERSIST k FIELDS 1 ?",
        ),
        ("SCARD k", "SADD k ? ?, SADD k ?, SREM k ? ?, SMISMEMBER k ? ?, SMOVE k k ?"),
        (
            "ZCARD k",
            "ZADD k 1 ? 2 ?, ZADD k GT CH 3 ?, ZADD k XX -0 ?, ZINCRBY k inf ?, ZINCRBY k -inf ?, ZREM k ? ?, ZMSCORE k ? ?",
        ),
    ];

    #[test]
    fn named_members_answer_as_the_tree_of_all_members_does() {
        let mut rng = fastrand::Rng::with_seed(1);
        let members = ["a".to_owned(), "b".to_owned(), "c".repeat(40), "d".repeat(5000)].map(Bytes::from);
        for (count, commands) in COMMANDS {
            let commands: Vec<_> =
                commands.split(", ").chain(["EXISTS k", "DEL k"]).flat_map(encode).collect();
            let [named, whole] = [0, 1].map(|number| Replica::new(&Case::new(Vec::new()), number));
            for step in 0..600 {
                let mut request: Vec<_> =
                    (0..rng.u8(1..4)).filter_map(|_| rng.choice(&commands).cloned()).collect();
                for word in request.iter_mut().flatten().filter(|word| *word == "?") {
                    *word = rng.choice(&members).unwrap().clone();
                }
                let replies = [transact(&named, &request), transact(&named, &encode(count))].concat();
                request.extend(encode(count));
                assert_eq!(replies, transact(&whole, &request), "{count}, step {step}");
            }
        }
    }
}
