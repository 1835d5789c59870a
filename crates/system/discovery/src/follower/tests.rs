//! A source that fails, recovers and is unused for a time, on simulated time.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;

use super::*;
use crate::source::Failure;

/// Counts its starts. Fails at the first two, and publishes that number from the third on.
#[derive(Default)]
struct Moody {
    begun: AtomicUsize,
    /// How long it works after it has published.
    holds: Duration,
    asks: Option<Duration>,
}

impl Source for Moody {
    fn follow<'a>(&'a self, found: &'a Found) -> BoxFuture<'a, Failure> {
        Box::pin(async move {
            let begun = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            if begun < 3 {
                return Failure::say("not yet");
            }
            found.publish([format!("a:{begun}")]);
            tokio::time::sleep(self.holds).await;
            Failure::say("gone again").asking(self.asks)
        })
    }
}

const FOREVER: Duration = Duration::from_secs(100_000);

fn follower(holds: Duration, asks: Option<Duration>) -> (Arc<Moody>, Follower) {
    let source = Arc::new(Moody { holds, asks, ..Moody::default() });
    (Arc::clone(&source), Follower::new("moody", source))
}

#[tokio::test(start_paused = true)]
async fn source_is_contacted_on_demand_and_failures_are_retried() {
    let (source, follower) = follower(FOREVER, None);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(source.begun.load(Ordering::SeqCst), 0);
    assert!(follower.candidates().await.is_empty(), "it has failed for now");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(follower.candidates().await, ["a:3"]);
}

#[tokio::test(start_paused = true)]
async fn last_list_stays_available_while_the_source_is_down() {
    let (source, follower) = follower(Duration::ZERO, None);
    follower.candidates().await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let begun = source.begun.load(Ordering::SeqCst);
    assert_eq!(follower.candidates().await, [format!("a:{begun}")]);
}

/// The number of a source's starts in a minute, if it works for `holds` and then requests a pause.
async fn begun_in_a_minute(holds: Duration, asks: Option<Duration>) -> usize {
    let (source, follower) = follower(holds, asks);
    follower.candidates().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    source.begun.load(Ordering::SeqCst)
}

#[tokio::test(start_paused = true)]
async fn source_that_answers_and_fails_quickly_gets_growing_pauses() {
    // Pauses of 0.2, 0.4, ... 10 s, each shortened by up to a half. If each were a first one, there would be
    // hundreds of starts.
    let begun = begun_in_a_minute(Duration::ZERO, None).await;
    assert!((9..=17).contains(&begun), "{begun}");
}

#[tokio::test(start_paused = true)]
async fn source_that_fails_after_a_long_time_is_retried_soon() {
    // Two quick starts, then one every 10 s and a moment. If the pauses kept growing, there would be one
    // less.
    let begun = begun_in_a_minute(Duration::from_secs(10), None).await;
    assert_eq!(begun, 8);
}

#[tokio::test(start_paused = true)]
async fn source_gets_the_pause_that_it_requests() {
    let begun = begun_in_a_minute(Duration::ZERO, Some(Duration::from_secs(20))).await;
    assert!((4..=5).contains(&begun), "{begun}");
}

#[tokio::test(start_paused = true)]
async fn unused_source_is_not_contacted_until_the_next_request() {
    let (source, follower) = follower(Duration::ZERO, None);
    follower.candidates().await;
    tokio::time::sleep(IDLE * 2).await;
    let left = source.begun.load(Ordering::SeqCst);
    tokio::time::sleep(IDLE).await;
    assert_eq!(source.begun.load(Ordering::SeqCst), left);
    assert_eq!(follower.candidates().await, [format!("a:{}", left + 1)]);
}

#[tokio::test(start_paused = true)]
async fn silent_source_delays_only_the_first_requests() {
    struct Silent;
    impl Source for Silent {
        fn follow<'a>(&'a self, _: &'a Found) -> BoxFuture<'a, Failure> {
            Box::pin(std::future::pending())
        }
    }
    let (follower, began) = (Follower::new("silent", Arc::new(Silent)), Instant::now());
    assert!(follower.candidates().await.is_empty());
    assert_eq!(began.elapsed(), FIRST_ANSWER);
    assert!(follower.candidates().await.is_empty());
    assert_eq!(began.elapsed(), FIRST_ANSWER);
}

#[tokio::test(start_paused = true)]
async fn requests_do_not_wait_for_a_failed_source() {
    struct Failing;
    impl Source for Failing {
        fn follow<'a>(&'a self, _: &'a Found) -> BoxFuture<'a, Failure> {
            Box::pin(async { Failure::say("no server answers") })
        }
    }
    let (follower, began) = (Follower::new("failing", Arc::new(Failing)), Instant::now());
    assert!(follower.candidates().await.is_empty());
    assert_eq!(began.elapsed(), Duration::ZERO);
}
