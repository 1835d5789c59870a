//! Random commands on one key beside a model, at sizes that need several levels of pages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use fastrand::Rng;
use slipring_service::integer;

use super::shard::Shard;

const STEPS: usize = 3000;

fn for_seeds(test: impl Fn(&mut Rng, &mut Shard)) {
    for (seed, held) in (0..).zip([0, 0, 0, STEPS / 2, STEPS - 20, usize::MAX]) {
        test(&mut Rng::with_seed(seed), &mut Shard::held_for(held));
    }
}

/// Most members are short. With the others a collection is never small.
fn member(rng: &mut Rng) -> String {
    let number = rng.usize(..700);
    format!("m{}{number}", "-".repeat(if number.is_multiple_of(97) { 2000 } else { number % 50 }))
}

fn number(number: impl ToString) -> [String; 1] {
    [number.to_string()]
}

/// All elements of a scan.
fn scanned(shard: &mut Shard, command: &str) -> Vec<String> {
    let (mut cursor, mut all) = ("0".to_owned(), Vec::new());
    loop {
        let mut page = shard.ask(&[command, "k", &cursor, "count", "7"]);
        cursor = page.remove(0);
        all.append(&mut page);
        if cursor == "0" {
            return all;
        }
    }
}

#[test]
fn list_equals_a_queue() {
    for_seeds(|rng, shard| {
        let mut model = VecDeque::<String>::new();
        for _ in 0..STEPS {
            let element = member(rng);
            match rng.u8(..12) {
                0..4 => assert_eq!(
                    shard.ask(&["lpush", "k", &element]),
                    number({
                        model.push_front(element);
                        model.len()
                    })
                ),
                4..8 => assert_eq!(
                    shard.ask(&["rpush", "k", &element]),
                    number({
                        model.push_back(element);
                        model.len()
                    })
                ),
                8 => assert_eq!(shard.ask(&["lpop", "k"]), [model.pop_front().unwrap_or("nil".into())]),
                9 => assert_eq!(shard.ask(&["rpop", "k"]), [model.pop_back().unwrap_or("nil".into())]),
                10 => {
                    let last =
                        model.iter().rposition(|known| *known == element).and_then(|at| model.remove(at));
                    assert_eq!(shard.ask(&["lrem", "k", "-1", &element]), number(u8::from(last.is_some())));
                }
                _ => {
                    shard.ask(&["linsert", "k", "before", &element, "new"]);
                    model
                        .iter()
                        .position(|known| *known == element)
                        .into_iter()
                        .for_each(|at| model.insert(at, "new".into()));
                }
            }
        }
        assert_eq!(model, shard.ask(&["lrange", "k", "0", "-1"]));
    });
}

#[test]
fn set_equals_a_set_and_its_scan_has_each_member_once() {
    for_seeds(|rng, shard| {
        let mut model = BTreeSet::new();
        for _ in 0..STEPS {
            let member = member(rng);
            match rng.u8(..8) {
                0..5 => {
                    assert_eq!(shard.ask(&["sadd", "k", &member]), number(u8::from(model.insert(member))))
                }
                5 => assert_eq!(shard.ask(&["srem", "k", &member]), number(u8::from(model.remove(&member)))),
                6 => assert_eq!(
                    shard.ask(&["sismember", "k", &member]),
                    number(u8::from(model.contains(&member)))
                ),
                _ => assert!(shard.ask(&["spop", "k", "2"]).iter().all(|taken| model.remove(taken))),
            }
        }
        let mut all = scanned(shard, "sscan");
        all.sort();
        assert!(all.len() > 128 && all.iter().eq(&model));
    });
}

#[test]
fn hash_equals_a_map_while_its_fields_expire() {
    for_seeds(|rng, shard| {
        let mut model = BTreeMap::<String, (String, u64)>::new();
        for step in 0..STEPS {
            shard.now_ms += 1;
            model.retain(|_, (_, end)| *end > shard.now_ms);
            let (field, life) = (member(rng), rng.u64(1..500));
            match rng.u8(..8) {
                0..4 => assert_eq!(
                    shard.ask(&["hset", "k", &field, &step.to_string()]),
                    number(u8::from(model.insert(field, (step.to_string(), u64::MAX)).is_none()))
                ),
                4 => assert_eq!(
                    shard.ask(&["hdel", "k", &field]),
                    number(u8::from(model.remove(&field).is_some()))
                ),
                5 => assert_eq!(shard.ask(&["hlen", "k"]), number(model.len())),
                _ => {
                    let expected =
                        model.get_mut(&field).map(|(_, end)| *end = shard.now_ms + life).map_or(-2, |()| 1);
                    assert_eq!(
                        shard.ask(&["hpexpire", "k", &life.to_string(), "fields", "1", &field]),
                        number(expected)
                    );
                }
            }
        }
        let all: BTreeMap<String, String> = scanned(shard, "hscan")
            .as_chunks()
            .0
            .iter()
            .cloned()
            .map(|[name, value]| (name, value))
            .collect();
        assert!(all.into_iter().eq(model.into_iter().map(|(name, (value, _))| (name, value))));
    });
}

#[test]
fn many_expired_fields_are_unseen_before_their_removal() {
    let (mut shard, names) =
        (Shard::default(), (0..2000).map(|number| number.to_string()).collect::<Vec<_>>());
    shard.ask(
        &["hset", "k", "lasting", "1"]
            .into_iter()
            .chain(names.iter().flat_map(|name| [name.as_str(), "v"]))
            .collect::<Vec<_>>(),
    );
    shard.ask(
        &["hpexpire", "k", "10", "fields", "2000"]
            .into_iter()
            .chain(names.iter().map(String::as_str))
            .collect::<Vec<_>>(),
    );
    shard.now_ms = 10;
    assert_eq!(shard.ask(&["hlen", "k"]), ["1"]);
    assert_eq!(shard.ask(&["hget", "k", "999"]), ["nil"]);
    assert_eq!(shard.ask(&["hrandfield", "k", "-2"]), ["lasting", "lasting"]);
    assert_eq!(shard.ask(&["hgetall", "k"]), ["lasting", "1"]);
    assert_eq!(shard.ask(&["hpexpire", "k", "5", "fields", "1", "lasting"]), ["1"]);
    assert_eq!(shard.ask(&["pttl", "k"]), ["-1"]);
    shard.now_ms = 15;
    assert_eq!(shard.ask(&["exists", "k"]), ["0"]);
}

#[test]
fn sorted_set_equals_a_sorted_vector() {
    for_seeds(|rng, shard| {
        let mut model = Vec::<(i32, String)>::new();
        for _ in 0..STEPS {
            let (member, score) = (member(rng), rng.i32(-40..40));
            let rank = model.iter().position(|(_, known)| *known == member);
            match rng.u8(..100) {
                0..60 => {
                    assert_eq!(
                        shard.ask(&["zadd", "k", &score.to_string(), &member]),
                        number(u8::from(rank.map(|rank| model.remove(rank)).is_none()))
                    );
                    model.insert(
                        model.partition_point(|(own, known)| (*own, known) < (score, &member)),
                        (score, member),
                    );
                }
                60..70 => assert_eq!(
                    shard.ask(&["zrem", "k", &member]),
                    number(u8::from(rank.map(|rank| model.remove(rank)).is_some()))
                ),
                70..85 => assert_eq!(
                    shard.ask(&["zrank", "k", &member]),
                    [rank.map_or("nil".into(), |rank| rank.to_string())]
                ),
                85..99 => assert_eq!(
                    shard.ask(&["zcount", "k", &format!("({score}"), "+inf"]),
                    number(model.iter().filter(|(own, _)| *own > score).count())
                ),
                _ => {
                    let removed = model.extract_if(.., |(own, _)| (score..score + 9).contains(own)).count();
                    assert_eq!(
                        shard.ask(&["zremrangebyscore", "k", &score.to_string(), &(score + 8).to_string()]),
                        number(removed)
                    );
                }
            }
        }
        assert_eq!(scanned(shard, "zscan").len(), 2 * model.len());
        assert!(
            shard.ask(&["zrevrange", "k", "0", "-1"]).iter().eq(model.iter().rev().map(|(_, member)| member))
        );
    });
}

#[test]
fn stream_delivers_each_entry_once_until_it_is_acked() {
    for_seeds(|rng, shard| {
        let (mut added, mut delivered, mut pending) = (1, 0, BTreeMap::new());
        shard.ask(&["xadd", "k", "1-0", "f", "v"]);
        let create = ["xgroup|create", "create", "k", "g", "0"];
        assert_eq!(shard.ask(&create), ["OK"]);
        for _ in 0..STEPS {
            let (consumer, id) = (format!("c{}", rng.u8(..3)), rng.u32(..=added));
            match rng.u8(..4) {
                0 | 1 => {
                    added += 1;
                    shard.ask(&["xadd", "k", &format!("{added}-*"), "f", &member(rng)]);
                }
                2 if delivered < added => {
                    delivered += 1;
                    let reply = shard.ask(&[
                        "xreadgroup",
                        "group",
                        "g",
                        &consumer,
                        "count",
                        "1",
                        "streams",
                        "k",
                        ">",
                    ]);
                    assert_eq!(reply.get(1), Some(&format!("{delivered}-0")));
                    pending.insert(delivered, consumer);
                }
                _ => assert_eq!(
                    shard.ask(&["xack", "k", "g", &id.to_string()]),
                    number(u8::from(pending.remove(&id).is_some()))
                ),
            }
        }
        let listed = shard.ask(&["xpending", "k", "g", "-", "+", "9999", "c1"]);
        let expected = pending.iter().filter(|(_, owner)| *owner == "c1").map(|(id, _)| format!("{id}-0"));
        assert!(listed.into_iter().step_by(4).eq(expected));
    });
}

#[test]
fn set_of_integers_equals_a_set_through_all_its_forms() {
    for seed in 0..40 {
        let mut rng = Rng::with_seed(seed);
        let mut shard = Shard::held_for([0, rng.usize(..600)][seed as usize % 2]);
        let mut model = BTreeSet::new();
        let shift = [0, 40, 53, 56][rng.usize(..4)];
        for _ in 0..rng.usize(..1200) {
            let member = match rng.u16(..1500) {
                0 => ["-0", "01", "+1", "1.0", "9223372036854775808", "text"][rng.usize(..6)].to_owned(),
                1 => [i64::MIN, i64::MAX][rng.usize(..2)].to_string(),
                _ => (rng.i64(..) >> shift).to_string(),
            };
            let (command, has_effect) = match rng.u8(..8) {
                0..6 => ("sadd", model.insert(member.clone())),
                6 => ("srem", model.remove(&member)),
                _ => ("sismember", model.contains(&member)),
            };
            assert_eq!(shard.ask(&[command, "k", &member]), number(u8::from(has_effect)), "seed {seed}");
        }
        shard.run("sunionstore copy k");
        let listed = shard.run("smembers k");
        let integers: Option<Vec<_>> = listed.iter().map(|member| integer(member.as_bytes())).collect();
        assert!(listed.len() > 512 || integers.is_none_or(|integers| integers.is_sorted()), "seed {seed}");
        for mut listed in [listed, scanned(&mut shard, "sscan"), shard.run("smembers copy")] {
            listed.sort();
            assert!(listed.iter().eq(&model), "seed {seed}");
        }
    }
}

#[test]
fn set_of_integers_keeps_their_order_when_it_gets_text() {
    let mut shard = Shard::default();
    shard.run("sadd k 3 -1 2 text 0");
    assert_eq!(shard.run("smembers k"), ["-1", "2", "3", "text", "0"]);
}

#[test]
fn stream_returns_its_entries_whatever_their_schemas() {
    for_seeds(|rng, shard| {
        let values = ["0", "7", "007", "-5", "1.5", "999999999999999999", "18446744073709551615", "text"];
        let mut model = VecDeque::<Vec<String>>::new();
        let mut ms = 1;
        for sequence in 0..STEPS {
            ms += rng.u64(..) >> rng.u8(20..64) >> 8;
            let mut entry = vec![format!("{ms}-{}", sequence + 1)];
            for _ in 0..rng.u8(1..4) {
                entry.push(if rng.u8(..50) == 0 { member(rng) } else { format!("field{}", rng.u8(..2)) });
                entry.push(if rng.u8(..9) == 0 { member(rng) } else { values[rng.usize(..8)].to_owned() });
            }
            assert_eq!(shard.run(&format!("xadd k {}", entry.join(" "))), entry[..1]);
            model.push_back(entry);
            match rng.u16(..400) {
                0 => {
                    let kept = [0, rng.usize(..=model.len())][rng.usize(..2)];
                    shard.run(&format!("xtrim k maxlen {kept}"));
                    model.drain(..model.len() - kept);
                }
                1..40 => {
                    let entry = model.remove(rng.usize(..model.len())).expect("it exists");
                    assert_eq!(shard.ask(&["xrange", "k", &entry[0], &entry[0]]), entry);
                    assert_eq!(shard.ask(&["xdel", "k", &entry[0]]), ["1"]);
                }
                _ => {}
            }
        }
        assert!(shard.run("xrevrange k + -").iter().eq(model.iter().rev().flatten()));
    });
}

#[test]
fn algebra_equals_that_of_sets_of_any_sizes() {
    for seed in 0..60 {
        let mut rng = Rng::with_seed(seed);
        let mut shard = Shard::held_for(rng.usize(..3));
        let prefix = ["", "member:"][rng.usize(..2)];
        let [a, b, c] = ["a", "b", "c"].map(|key| {
            let count = [1, 20, 300, 6000][rng.usize(..4)];
            let members: Vec<_> = (0..count).map(|_| format!("{prefix}{}", rng.u32(..8000))).collect();
            shard.run(&format!("sadd {key} {}", members.join(" ")));
            BTreeSet::from_iter(members)
        });
        let results = [("sinter", &(&a & &b) & &c), ("sunion", &(&a | &b) | &c), ("sdiff", &(&a - &b) - &c)];
        for (command, expected) in results {
            let mut listed = shard.run(&format!("{command} a b c"));
            listed.sort();
            assert!(listed.iter().eq(&expected), "{command}, seed {seed}");
            assert_eq!(shard.run(&format!("{command}store out a b c")), number(expected.len()));
            assert!(
                shard
                    .run(&format!("{command} a b c"))
                    .iter()
                    .take(50)
                    .all(|member| { shard.ask(&["sismember", "out", member]) == ["1"] })
            );
        }
    }
}
