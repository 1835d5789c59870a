//! The clock of a shard against the true time.

use super::*;

const SECOND_US: i64 = 1_000_000;
const HOUR_US: i64 = 3_600 * SECOND_US;
/// The true time at the moment 0.
const TRUE_US: i64 = 1_767_225_600 * SECOND_US;

fn second(number: u64) -> Moment {
    Moment(number * 1_000_000)
}

fn after_downtime(down_us: i64) -> ShardClock {
    ShardClock::resume((TRUE_US - down_us).unsigned_abs() / 1_000, second(0), None)
}

#[test]
fn downtime_counts_unless_a_slow_clock_may_be_right() {
    let table: [(&[i64], i64); 4] = [
        (&[TRUE_US], 0),
        (&[TRUE_US, TRUE_US + HOUR_US], 0),
        (&[TRUE_US - HOUR_US, TRUE_US], 0),
        (&[TRUE_US - 9 * SECOND_US, TRUE_US], 9 * SECOND_US),
    ];
    for (possible_us, behind_us) in table {
        let mut clock = after_downtime(60 * SECOND_US);
        clock.steer(second(0), possible_us);
        assert_eq!(TRUE_US - clock.offset_us, behind_us, "{possible_us:?}");
    }
}

#[test]
fn small_change_is_slewed_and_a_large_one_is_a_step() {
    for (by_us, moved_us) in [(STEP_US, 5_000), (-STEP_US, -5_000), (HOUR_US, HOUR_US), (-HOUR_US, -HOUR_US)]
    {
        let mut clock = after_downtime(0);
        clock.steer(second(0), &[TRUE_US]);
        for now in (50..=1_000_000).step_by(50) {
            clock.steer(Moment(now), &[TRUE_US + by_us]);
        }
        assert_eq!(clock.offset_us - TRUE_US, moved_us);
    }
}

#[test]
fn lagging_clock_steps_when_its_last_lease_has_ended() {
    let mut clock = after_downtime(60 * SECOND_US);
    clock.steer(second(0), &[TRUE_US - 9 * SECOND_US, TRUE_US]);
    clock.grant(clock.time_ms(second(15)));
    clock.steer(second(14), &[TRUE_US]);
    assert_eq!(TRUE_US - clock.offset_us, 8_930_000);
    clock.steer(second(15), &[TRUE_US]);
    assert_eq!(clock.offset_us, TRUE_US);
    assert!(!clock.may_lag());
}

#[test]
fn no_lease_ends_early_whatever_one_clock_shows() {
    let mut ended = 0;
    for seed in 0..500 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut clock = after_downtime(rng.i64(0..2 * HOUR_US));
        let mut now = second(0);
        let mut logged_ms = clock.time_ms(now);
        let mut logged_lag = None;
        let mut heard = now;
        let mut wrong_us = Some(-9 * SECOND_US);
        // Each lease has its end on the shard's clock, and the first moment at which it may end.
        let mut leases: Vec<(u64, Moment)> = Vec::new();
        for _ in 0..200 {
            now.0 += rng.u64(..2_000) * 1_000;
            let error_us = rng.choice([2 * SECOND_US, 9 * SECOND_US, HOUR_US]).expect("there are three");
            let error_us = if rng.bool() { error_us } else { -error_us };
            match rng.u8(..20) {
                0 => wrong_us = None,
                1 => wrong_us = wrong_us.and(Some(error_us)),
                2 => clock = ShardClock::resume(logged_ms, heard, logged_lag),
                3 => {
                    // All nodes restart, and forget which clock was confirmed.
                    now.0 += rng.u64(..20_000) * 1_000;
                    heard = now;
                    wrong_us = rng.bool().then_some(error_us);
                    clock = ShardClock::resume(logged_ms, heard, logged_lag);
                }
                _ => {}
            }
            let mut possible_us = vec![TRUE_US];
            possible_us.extend(wrong_us.map(|by_us| TRUE_US + by_us));
            possible_us.sort_unstable();
            clock.steer(now, &possible_us);
            let time_ms = clock.time_ms(now);
            for (_, earliest) in leases.extract_if(.., |(end_ms, _)| *end_ms <= time_ms) {
                assert!(earliest <= now, "seed {seed}: {:?} early", earliest.since(now));
                ended += 1;
            }
            if rng.u8(..8) == 0 {
                let ttl_ms = rng.u64(1_000..30_000);
                clock.grant(time_ms + ttl_ms);
                // Times are rounded to milliseconds.
                leases.push((time_ms + ttl_ms, Moment(now.0 + (ttl_ms - 2) * 995)));
                logged_ms = time_ms;
                logged_lag = clock.lag();
                heard = now;
            }
        }
    }
    assert!(ended > 10_000, "{ended}");
}
