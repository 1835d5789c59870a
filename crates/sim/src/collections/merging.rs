//! Hashes, sets, sorted sets and HyperLogLogs in a quorum bucket.
//!
//! Each member is added once. In a `growing` key it stays. From a `small` one its client soon removes it, so that key often becomes
//! empty while others add to it.
//!
//! Rules: a list or a count has every member that was acknowledged before it and not removed, and no member that was refused or removed
//! before it. A counter and a HyperLogLog lie between the acknowledged and the possible additions.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;

use super::console::{Console, Exchange};
use crate::violation::Violation;

/// The commands of one type. `member` stands for the member.
struct Commands {
    add: &'static str,
    remove: &'static str,
    list: &'static str,
    count: &'static str,
}

const TYPES: [Commands; 3] = [
    Commands {
        add: "SADD key-set member",
        remove: "SREM key-set member",
        list: "SMEMBERS key-set",
        count: "SCARD key-set",
    },
    Commands {
        add: "HSET key-hash member 1",
        remove: "HDEL key-hash member",
        list: "HKEYS key-hash",
        count: "HLEN key-hash",
    },
    Commands {
        add: "ZADD key-zset 1 member",
        remove: "ZREM key-zset member",
        list: "ZRANGE key-zset 0 -1",
        count: "ZCARD key-zset",
    },
];
const INCREASE: &str = "return redis.call('HINCRBY', KEYS[1], 'n', 1)";

fn words(template: &str, key: &str, member: &str) -> Vec<String> {
    template
        .split(' ')
        .map(|word| if word == "member" { member.to_owned() } else { word.replace("key", key) })
        .collect()
}

/// Sends some commands as one client.
pub(super) async fn step(rng: &mut Rng, console: &mut Console) {
    tokio::time::sleep(Duration::from_millis(rng.u64(1..40))).await;
    let (of, member) = (rng.choice(&TYPES).expect("there are some"), console.fresh());
    let templates: &[&str] = match rng.u8(..20) {
        0..3 => &[of.add],
        3..6 => &[of.count],
        6 => &[of.list],
        7 => &["HINCRBY counters n 1"],
        8 => return drop(console.ask(&["EVAL", INCREASE, "1", "counters"]).await),
        9 => &["HGET counters n"],
        10 => &["PFADD visitors member", "PFCOUNT visitors"],
        _ => {
            // A refused removal would keep a key from becoming empty for good, so the clients move on together.
            let period = console.now_ms() / 300;
            let (of, key) =
                (TYPES.get(period as usize % TYPES.len()).unwrap_or(of), format!("small{period}"));
            for template in [of.add, of.list, of.remove] {
                console.ask(&words(template, &key, &member)).await;
                tokio::time::sleep(Duration::from_millis(rng.u64(..30))).await;
            }
            return;
        }
    };
    for template in templates {
        console.ask(&words(template, "growing", &member)).await;
    }
}

/// Sends one pipeline with a script and a command of each type. Their keys have different hash tags.
pub(super) async fn send_pipeline(rng: &mut Rng, console: &mut Console) {
    let member = console.fresh();
    let typed = TYPES.map(|of| {
        let template = rng.choice([of.add, of.add, of.count, of.list]).expect("there are some");
        words(template, "growing", &member)
    });
    let mut commands = vec![vec!["EVAL", INCREASE, "1", "counters"], vec!["HGET", "counters", "n"]];
    commands.extend(typed.iter().map(|words| words.iter().map(String::as_str).collect()));
    rng.shuffle(&mut commands);
    console.ask_all(&commands).await;
}

pub(super) fn last_reads() -> Vec<Vec<String>> {
    let templates = TYPES.iter().flat_map(|of| [of.list, of.count]);
    let of_keys = templates.map(|template| words(template, "growing", ""));
    of_keys.chain(["HGET counters n", "PFCOUNT visitors"].map(|template| words(template, "", ""))).collect()
}

fn member_of(write: &Exchange) -> &str {
    write.word(if write.word(0) == "ZADD" { 3 } else { 2 })
}

pub(super) fn check(history: &[Exchange]) -> Result<(), Violation> {
    for read in history {
        let Some((_, reply)) = read.done() else { continue };
        let number = read.number().unwrap_or_default();
        let (rule, is_kept) = match read.word(0) {
            "SMEMBERS" | "HKEYS" | "ZRANGE" => {
                let ((least, most), found) =
                    (members(history, read), reply.iter().map(String::as_str).collect::<BTreeSet<_>>());
                if let Some(member) = least.difference(&found).chain(found.difference(&most)).next() {
                    let writes = history.iter().filter(|write| member_of(write) == *member);
                    let writes: String = writes.map(|write| format!("; {write}")).collect();
                    return Err(Violation::new("members", format!("{member} is wrong in: {read}{writes}")));
                }
                ("members", found.len() == reply.len())
            }
            "SCARD" | "HLEN" | "ZCARD" => {
                let (least, most) = members(history, read);
                ("counts", (least.len()..=most.len()).contains(&number))
            }
            "PFCOUNT" => {
                let (least, most) = members(history, read);
                // So few elements are counted almost exactly.
                ("estimates", (least.len().saturating_sub(2)..=most.len() + 2).contains(&number))
            }
            "HGET" => {
                let increments =
                    || history.iter().filter(|write| matches!(write.word(0), "HINCRBY" | "EVAL"));
                let least = increments().filter(|write| write.precedes(read)).count();
                (
                    "increments",
                    (least..=increments().filter(|write| write.may_precede(read)).count()).contains(&number),
                )
            }
            _ => continue,
        };
        if !is_kept {
            return Err(Violation::new(rule, format!("no order of the writes explains: {read}")));
        }
    }
    Ok(())
}

/// The members that a read must find, and those that it may.
fn members<'h>(history: &'h [Exchange], read: &Exchange) -> (BTreeSet<&'h str>, BTreeSet<&'h str>) {
    let (mut least, mut most, mut acknowledged) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for write in history.iter().filter(|write| write.word(1) == read.word(1) && write.may_precede(read)) {
        let member = member_of(write);
        match write.word(0) {
            "SADD" | "HSET" | "ZADD" | "PFADD" => {
                most.insert(member);
                least.extend(write.precedes(read).then_some(member));
                acknowledged.extend(write.done().map(|_| member));
            }
            "SREM" | "HDEL" | "ZREM" => {
                least.remove(member);
                // An addition with an unknown outcome may arrive after its removal.
                if write.precedes(read) && acknowledged.contains(member) {
                    most.remove(member);
                }
            }
            _ => {}
        }
    }
    (least, most)
}
