//! Servers that refuse. The log names missing permissions, and busy or broken servers get a pause.

use std::time::Duration;

use slipring_discovery::Discovery;
use tokio::time::Instant;

use super::*;
use crate::kube::Refusal;
use crate::kube::request::Asked;
use crate::log::Log;

fn always(asked: Asked, status: u16) -> Refusal {
    Refusal { asked, status, retry_after: None, times: usize::MAX }
}

/// Waits for a number of requests while the source is in use. Returns the pauses between them.
async fn rests(kube: &Kube, asked: Asked, times: usize, watcher: &impl Discovery) -> Vec<Duration> {
    let until = Instant::now() + Duration::from_secs(40);
    while kube.asked(asked).len() < times {
        assert!(Instant::now() < until, "asked {} times", kube.asked(asked).len());
        watcher.candidates().await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let asked = kube.asked(asked);
    asked.iter().zip(asked.iter().skip(1)).map(|(one, next)| *next - *one).collect()
}

/// Pauses that double from 200 ms on, each shortened by up to a half.
fn assert_growing(rests: &[Duration]) {
    for (index, rest) in rests.iter().enumerate() {
        assert!(*rest >= Duration::from_millis(100 << index), "{rests:?}");
    }
}

#[tokio::test]
async fn missing_permission_is_named_and_works_once_granted() {
    for (asked, verb) in [(Asked::List, "list"), (Asked::Watch, "watch")] {
        let (kube, server) = imitation().await;
        let log = Log::keep();
        server.create("ring-a", "ring", &["10.0.0.1"]).await;
        kube.refuse(always(asked, 403));
        let watcher = server.source("blue", "");
        // The addresses of a successful list are known even without a watch.
        let known: &[&str] = if asked == Asked::List { &[] } else { &["10.0.0.1:7946"] };
        assert_eq!(watcher.candidates().await, known);
        log.expect_failure(&[&format!("not allowed to {verb} endpointslices"), "namespace blue", "User"])
            .await;
        kube.relent();
        expect(&watcher, &["10.0.0.1:7946"]).await;
        server.create("ring-b", "ring", &["10.0.0.2"]).await;
        expect(&watcher, &["10.0.0.1:7946", "10.0.0.2:7946"]).await;
    }
}

#[tokio::test]
async fn unknown_token_is_reported() {
    let (kube, server) = imitation().await;
    let log = Log::keep();
    kube.refuse(always(Asked::List, 401));
    let watcher = server.source("blue", "");
    assert!(watcher.candidates().await.is_empty());
    log.expect_failure(&["does not accept the token (401)"]).await;
}

#[tokio::test]
async fn failing_server_gets_growing_pauses() {
    for status in [429, 500, 503] {
        let (kube, server) = imitation().await;
        let log = Log::keep();
        server.create("ring-a", "ring", &["10.0.0.1"]).await;
        kube.refuse(always(Asked::List, status));
        let watcher = server.source("blue", "");
        assert_growing(&rests(&kube, Asked::List, 4, &watcher).await);
        log.expect_failure(&[&format!("({status})")]).await;
        kube.relent();
        expect(&watcher, &["10.0.0.1:7946"]).await;
    }
}

#[tokio::test]
async fn server_that_refuses_watches_gets_growing_pauses() {
    let (kube, server) = imitation().await;
    kube.refuse(always(Asked::Watch, 403));
    assert_growing(&rests(&kube, Asked::List, 4, &server.source("blue", "")).await);
}

#[tokio::test]
async fn server_gets_the_pause_that_it_requests() {
    for asked in [Asked::List, Asked::Watch] {
        let (kube, server) = imitation().await;
        let log = Log::keep();
        server.create("ring-a", "ring", &["10.0.0.1"]).await;
        kube.refuse(Refusal { asked, status: 429, retry_after: Some(2), times: 1 });
        let watcher = server.source("blue", "");
        let rests = rests(&kube, asked, 2, &watcher).await;
        // The source's own first pause is 200 ms at most.
        assert!(rests[0] >= Duration::from_secs(2), "{rests:?}");
        expect(&watcher, &["10.0.0.1:7946"]).await;
        log.expect_failure(&["(429)", "Too many requests"]).await;
    }
}
