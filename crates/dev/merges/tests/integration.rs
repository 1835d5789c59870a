//! The usual run: known losses, some pairs and sequences, and the completeness of the oracle and the manual.

use std::collections::BTreeSet;

use slipring_kv::KV;
use slipring_merges::Step::{self, Exchange, Journal, Run, Sweep, Wait};
use slipring_merges::{Breadth, Case, Part, check, counting, failure, pairs, schedules, sequence};
use slipring_model::Bug;
use slipring_oracle::cases::REDIS;
use slipring_oracle::table;
use slipring_service::Service;
use slipring_service::redis_flags::{BLOCKING, WRITE};
use slipring_types::{COMMANDS, Group};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
const HEADER_ARRIVES: Step = Step::Send { from: 0, to: 1, part: Part::Headers };

/// The history must pass, and the oracle must notice that writes without intents merge wrongly.
fn check_after(start: &'static str, steps: &[Step]) {
    let case = Case::new([&[Run(0, start), Exchange], steps, &[Exchange]].concat());
    check([case.clone()]);
    println!("{}", failure(case.without_intents()).expect("the oracle notices the loss"));
}

#[test]
fn last_removal_keeps_unseen_members() {
    check_after("SADD k a", &[Run(0, "SADD k b"), HEADER_ARRIVES, Run(1, "SREM k a")]);
}

#[test]
fn write_is_concurrent_with_a_member_that_has_arrived_before_its_key() {
    let histories: [(&str, &[&str], &[&str]); 7] = [
        ("ZADD k 900 a", &["ZADD k GT 20 a"], &[]),
        ("ZADD k 1 a", &["ZADD k LT 3 a"], &[]),
        ("ZADD k 900 a", &["ZADD k 20 a"], &["a=900"]),
        ("HSET k a 5", &["HSET k a 7"], &["a=5"]),
        // No merge ever sees the loser.
        ("HSET k a 5", &["HSET k a 7", "HSET k a 8"], &["a=5"]),
        ("HINCRBY k a 5", &["HSET k a x"], &["a=5"]),
        ("SADD k a", &["SADD k a"], &[]),
    ];
    for start in ["DEL k", "SET k 5", "ZADD k 5 a"] {
        for (early, writes, journal) in histories {
            let mut steps = vec![Run(0, start), Exchange, Run(0, "DEL k"), Exchange, Run(0, early)];
            steps.push(Step::Send { from: 0, to: 1, part: Part::Members });
            steps.extend(writes.iter().map(|write| Run(1, write)));
            steps.extend([Exchange, Journal(journal)]);
            check([Case::new(steps.clone()), Case::new(steps).in_one_cluster()]);
        }
    }
}

#[test]
fn member_that_has_arrived_before_its_header_may_outlive_a_deletion() {
    let early = Step::Send { from: 0, to: 1, part: Part::Members };
    let start = [Run(0, "HSET k a 5"), Step::Purge, Run(0, "HSET k b 30"), early];
    let deletion = [Run(1, "HSET k b 31"), Run(1, "DEL k")];
    for end in [&[Exchange][..], &[Sweep(1), Exchange]] {
        check([Case::new([&start[..], &deletion, end].concat())]);
    }
}

#[test]
fn late_renewal_keeps_all_fields() {
    let start = Run(0, "HSET k a 5; EXPIRE k 200");
    let case =
        Case::new(vec![start, Exchange, Run(0, "EXPIRE k 300"), Wait { seconds: 250 }, Sweep(1), Exchange]);
    check([case.clone()]);
    let planted = Bug("ExpireBeforeDelivery").plant();
    let failure = failure(case);
    drop(planted);
    println!("{}", failure.expect("the oracle notices the loss"));
}

/// Replica 0 extends a TTL of 200 s, and replica 1 writes after that time. The records then arrive in several orders.
fn check_late_write(start: &'static str, renewal: &'static str, write: &'static str, journal: Step) {
    let send = |from, to, part| Step::Send { from, to, part };
    let arrivals = [
        vec![],
        vec![Sweep(1), send(1, 0, Part::Members)],
        vec![send(1, 0, Part::Headers), Sweep(0)],
        // The writer gets the renewal, and replaces it, before it has sent anything.
        vec![Sweep(1), send(0, 1, Part::All), Run(1, "EXPIRE k 300")],
    ];
    for arrival in arrivals {
        let before = [Run(0, start), Exchange, Run(0, renewal), Wait { seconds: 250 }, Run(1, write)];
        let mut steps = [&before[..], &arrival, &[Exchange, Sweep(0), Exchange, journal.clone()]].concat();
        let case = Case::new(steps.clone());
        // Within a cluster, a sweep begins with an exchange.
        steps.retain(|step| !matches!(step, Sweep(1)));
        check([case, Case::new(steps).in_one_cluster()]);
    }
}

#[test]
fn write_to_an_expired_collection_leaves_the_renewed_members_in_the_journal() {
    for renewal in ["EXPIRE k 300", "PERSIST k"] {
        for (start, write, journal) in [
            ("HSET k a 5 b 6; EXPIRE k 200", "HSET k c 1", &["a=5", "b=6"][..]),
            ("HSET k a 5 b 6; EXPIRE k 200", "HINCRBY k a 1", &["a=5", "b=6"]),
            ("HINCRBY k a 5; EXPIRE k 200", "HINCRBY k a 1", &["a=5"]),
            ("HINCRBY k a 5; EXPIRE k 200", "HINCRBY k b 1", &["a=5"]),
            ("SADD k a b; EXPIRE k 200", "SADD k c", &["a=", "b="]),
            ("SADD k a; EXPIRE k 200", "INCR k", &["a="]),
            ("ZADD k 5 a; EXPIRE k 200", "ZADD k 30 b", &["a=5"]),
            ("ZADD k 5 a; EXPIRE k 200", "ZINCRBY k 1 a", &["a=5"]),
        ] {
            check_late_write(start, renewal, write, Journal(journal));
        }
    }
    // The field keeps only its last increment.
    let start = "HINCRBY k a 5; EXPIRE k 200";
    check_late_write(start, "HINCRBY k a 2; EXPIRE k 300", "HSET k b 1", Journal(&["a=7"]));
}

#[test]
fn increment_of_an_expired_counter_leaves_the_renewed_count_in_the_journal() {
    for start in ["SET k 5 EX 200", "INCRBY k 5; EXPIRE k 200"] {
        check_late_write(start, "EXPIRE k 300", "INCR k", Journal(&["5"]));
        check_late_write(start, "INCRBY k 2; EXPIRE k 300", "INCRBYFLOAT k 0.5", Journal(&["7"]));
    }
    let start = "HSET k a 5 b 6; HEXPIRE k 200 FIELDS 1 a";
    check_late_write(start, "HEXPIRE k 300 FIELDS 1 a", "HINCRBY k a 1", Journal(&["a=5"]));
}

#[test]
fn edit_of_an_expired_string_leaves_the_renewed_value_in_the_journal() {
    for write in ["APPEND k x", "SETNX k n", "SADD k a"] {
        let before = [Run(0, "SET k 5 EX 200"), Exchange, Run(0, "EXPIRE k 300"), Wait { seconds: 250 }];
        check([Case::new([&before[..], &[Run(1, write), Exchange, Journal(&["5"])]].concat())]);
    }
}

#[test]
fn deletion_and_ordinary_expiry_leave_nothing_in_the_journal() {
    for (start, write) in [
        ("HSET k a 5; EXPIRE k 200", "HSET k b 1"),
        ("HINCRBY k a 5; EXPIRE k 200", "HINCRBY k a 1"),
        ("INCRBY k 5; EXPIRE k 200", "INCR k"),
    ] {
        let renewed = [Run(0, start), Exchange, Run(0, "EXPIRE k 300"), Wait { seconds: 250 }];
        check([Case::new([&renewed[..], &[Run(1, "DEL k"), Sweep(1), Exchange, Journal(&[])]].concat())]);
        check_late_write(start, "DEL other", write, Journal(&[]));
        let in_time = [Run(0, start), Exchange, Run(0, "EXPIRE k 300"), Run(1, write), Exchange];
        check([Case::new([&in_time[..], &[Journal(&[])]].concat())]);
    }
}

#[test]
fn renewal_keeps_a_key_deleted() {
    check_after("SET k 5", &[Run(0, "DEL k"), Run(1, "EXPIRE k 300")]);
}

#[test]
fn deletion_keeps_only_unseen_increments() {
    check_after("HINCRBY k a 5", &[Run(1, "HGET k a; DEL k"), Run(0, "HINCRBY k a 1")]);
}

#[test]
fn plain_deletion_subtracts_the_increments_that_it_held() {
    let case = Case::new(vec![
        Run(0, "HINCRBY k a 5"),
        Exchange,
        Run(1, "DEL k"),
        Run(0, "HINCRBY k a 1"),
        Exchange,
    ]);
    check([case.clone()]);
    let planted = Bug("ClearWithoutBaselines").plant();
    let failure = failure(case);
    drop(planted);
    println!("{}", failure.expect("the oracle notices the returned increments"));
}

#[test]
fn deletion_after_a_restart_subtracts_a_sum_that_is_ahead_of_its_header() {
    for deletion in ["DEL k", "FLUSHDB"] {
        // A sweep counts the keys first.
        for pause in [Wait { seconds: 0 }, Sweep(1)] {
            check([Case::new(vec![
                Run(0, "HINCRBY k a 5"),
                Exchange,
                Run(0, "HINCRBY k a 1"),
                Step::Send { from: 0, to: 1, part: Part::Members },
                Step::Restart(1),
                pause,
                Run(1, deletion),
                Exchange,
            ])]);
        }
    }
}

#[test]
fn deleted_increments_stay_deleted_while_their_region_is_away() {
    let between_the_others = [
        Step::Delay { from: 0, to: 1, part: Part::Members },
        Step::Send { from: 1, to: 0, part: Part::All },
        Step::Arrive,
    ];
    let increments = [Run(0, "HINCRBY k a 1"), Run(1, "HINCRBY k a 1")];
    let mut steps = vec![Run(2, "HINCRBY k a 5"), Exchange, Run(2, "HINCRBY k a 1")];
    steps.extend([Run(0, "DEL k"), Run(1, "DEL k")]);
    // After the first round, both sums carry the baseline. In the second, each region replaces its own.
    for _ in 0..2 {
        steps.extend_from_slice(&increments);
        steps.extend_from_slice(&between_the_others);
    }
    steps.push(Exchange);
    check([Case::new(steps).with_replicas(3)]);
}

#[test]
fn score_keeps_concurrent_increments() {
    check_after("DEL k", &[Run(0, "ZINCRBY k 100 a"), Run(1, "ZINCRBY k 1 a")]);
}

#[test]
fn conditional_scores_merge_to_the_extreme_once_every_replica_can() {
    for (extreme, modest) in [("ZADD k GT 900 a", "ZADD k GT 20 a"), ("ZADD k LT -3 a", "ZADD k LT 1 a")] {
        for start in ["DEL k", "ZADD k 5 a", "ZINCRBY k 5 a"] {
            let case = |earlier, later| {
                Case::new(vec![
                    Run(0, start),
                    Exchange,
                    Run(0, earlier),
                    Run(1, later),
                    Exchange,
                    Journal(&[]),
                ])
            };
            check([case(extreme, modest), case(modest, extreme), case(extreme, modest).in_one_cluster()]);
            let failure = failure(case(extreme, modest).without_extremes());
            assert!(failure.expect("the later score wins").contains("the oracle allows"));
        }
    }
}

#[test]
fn three_writes_of_a_score_agree_with_the_oracle() {
    let writes =
        ["ZADD k GT 900 a", "ZADD k GT 10 a", "ZADD k LT 1 a", "ZADD k 20 a", "ZINCRBY k 1 a", "ZREM k a"];
    for first in writes {
        for second in writes {
            check(writes.map(|third| {
                let concurrent = [Run(0, first), Run(1, second), Run(2, third)];
                Case::new([&[Run(0, "ZADD k 5 a"), Exchange], &concurrent[..], &[Exchange]].concat())
                    .with_replicas(3)
            }));
        }
    }
}

#[test]
fn hyperloglogs_and_a_string_merge_alike_on_any_replicas() {
    for string_rank in 0..3 {
        let mut writes = vec!["PFADD k a", "PFADD k b"];
        writes.insert(string_rank, "SET k x");
        for first in 0..3 {
            let mut steps: Vec<Step> = (first..).zip(&writes).map(|(at, write)| Run(at % 3, write)).collect();
            steps.push(Exchange);
            check([Case::new(steps).with_replicas(3)]);
        }
    }
}

#[test]
fn sum_keeps_its_digits_beyond_64_bits() {
    check_after(
        "SET k 9223372036854775806",
        &[Run(0, "INCR k"), Run(1, "INCR k"), Exchange, Run(0, "INCR k")],
    );
}

#[test]
fn hash_with_only_expired_fields_cannot_be_renamed() {
    let start = Run(0, "HSET k a 5; HEXPIRE k 200 FIELDS 1 a");
    check([Case::new(vec![start, Wait { seconds: 250 }, Run(0, "RENAME k other")])]);
}

#[test]
fn deletions_and_expiry_of_hidden_values_agree_with_the_oracle() {
    check(schedules("SADD k a", "COPY hash k REPLACE", "RENAME k other", Breadth::All));
    check(schedules("SET k 5 EX 200", "EXPIRE k 300", "GETDEL k", Breadth::All));
    check(schedules("DEL k", "PFADD k b", "SET k 30 EX 100", Breadth::All));
}

#[test]
fn sampled_pairs_agree_with_the_oracle() {
    check(pairs(Breadth::Main).step_by(11));
}

#[test]
fn sequences_agree_with_the_oracle() {
    check((0..100).map(sequence));
}

#[test]
fn long_counts_agree_with_the_oracle() {
    check((0..200).map(counting));
}

/// A command has a rule if it has a case that the oracle interprets.
#[test]
fn every_writing_command_has_a_rule() {
    // The gateway adds these to the commands of the services. Its other writing commands need no rule: functions need a
    // strong bucket, `MOVE` is a `RESTORE` in one bucket and a `DEL` in another, and `SWAPDB` changes no key.
    let mut writing = BTreeSet::from(["flushall", "flushdb"]);
    writing.extend(
        KV.redis_commands().iter().filter(|command| command.flags & WRITE != 0).map(|command| command.name),
    );
    for (group, commands) in COMMANDS {
        for command in commands.iter().filter(|command| command.flags & WRITE != 0) {
            let needs_strong_bucket =
                matches!(group, Group::List | Group::Stream) || command.flags & BLOCKING != 0;
            if needs_strong_bucket {
                writing.remove(command.name);
            } else {
                writing.insert(command.name);
            }
        }
    }
    // The list that `SORT` stores needs a strong bucket too.
    writing.remove("sort");
    for request in REDIS.iter().flat_map(|family| [family.requests, family.variants].concat()) {
        check([Case::new(vec![Run(0, request)])]);
        writing.remove(request.split(' ').next().unwrap().to_lowercase().as_str());
    }
    assert!(writing.is_empty(), "add {writing:?} to cases.rs and commands.rs in crates/logic/oracle");
}

#[test]
fn replicas_follow_the_table() {
    check(
        table::ROWS.iter().flat_map(|[start, earlier, later]| schedules(start, earlier, later, Breadth::All)),
    );
}

#[test]
fn manual_contains_the_table() {
    let page = std::fs::read_to_string(format!("{ROOT}/docs/use/merging.md")).unwrap();
    let table = format!("\n\n{}\n", table::markdown());
    assert!(page.contains(&table), "replace the table in docs/use/merging.md with:{table}");
}
