//! Watches that end, fail or have expired.

use slipring_discovery::Discovery;

use super::*;
use crate::kube::Refusal;
use crate::kube::request::Asked;
use crate::log::Log;

#[tokio::test]
async fn ended_watch_continues_and_an_expired_one_lists_again() {
    let (kube, server) = imitation().await;
    server.create("ring-a", "ring", &["10.0.0.1"]).await;
    let watcher = server.source("blue", "");
    expect(&watcher, &["10.0.0.1:7946"]).await;
    let begun = kube.counts();
    assert_eq!(begun.0, 0);

    kube.close_watches();
    server.create("ring-b", "ring", &["10.0.0.2"]).await;
    kube.open_watches();
    expect(&watcher, &["10.0.0.1:7946", "10.0.0.2:7946"]).await;
    assert_eq!(kube.counts(), begun, "no list is needed");

    kube.close_watches();
    server.delete("ring-a").await;
    server.create("ring-c", "ring", &["10.0.0.3"]).await;
    kube.compact();
    kube.open_watches();
    expect(&watcher, &["10.0.0.2:7946", "10.0.0.3:7946"]).await;
    assert_eq!(kube.counts(), (1, begun.1 + 1), "refused once, listed once more");
}

#[tokio::test]
async fn bookmark_carries_a_watch_over_unselected_changes() {
    let (kube, server) = imitation().await;
    server.create("ring-a", "ring", &["10.0.0.1"]).await;
    let watcher = server.source("blue", "");
    expect(&watcher, &["10.0.0.1:7946"]).await;
    let begun = kube.counts();
    // None of these is selected, so only a bookmark tells the watch of their versions.
    for index in 1..=3 {
        server.create(&format!("other-{index}"), "other", &["10.0.0.9"]).await;
    }
    kube.until_bookmarked().await;
    kube.close_watches();
    kube.compact();
    server.create("ring-b", "ring", &["10.0.0.2"]).await;
    kube.open_watches();
    expect(&watcher, &["10.0.0.1:7946", "10.0.0.2:7946"]).await;
    assert_eq!(kube.counts(), begun, "it went on where the bookmark was");
}

#[tokio::test]
async fn error_within_a_watch_is_logged_and_the_list_read_again() {
    for status in [410, 500] {
        let (kube, server) = imitation().await;
        let log = Log::keep();
        server.create("ring-a", "ring", &["10.0.0.1"]).await;
        let watcher = server.source("blue", "");
        expect(&watcher, &["10.0.0.1:7946"]).await;
        kube.until_bookmarked().await;
        kube.break_watches(status);
        log.expect_failure(&[&format!("({status})")]).await;
        assert_eq!(watcher.candidates().await, ["10.0.0.1:7946"], "the last list stays available");
        // Deleted without a watch and removed from the history, so only a list can show it.
        server.delete("ring-a").await;
        server.create("ring-b", "ring", &["10.0.0.2"]).await;
        kube.compact();
        kube.open_watches();
        expect(&watcher, &["10.0.0.2:7946"]).await;
    }
}

#[tokio::test]
async fn list_with_expired_pages_starts_over() {
    let (kube, server) = imitation().await;
    let log = Log::keep();
    for index in 1..=3 {
        server.create(&format!("ring-{index}"), "ring", &[&format!("10.0.0.{index}")]).await;
    }
    kube.refuse(Refusal { asked: Asked::Page, status: 410, retry_after: None, times: 1 });
    expect(&server.source("blue", ""), &["10.0.0.1:7946", "10.0.0.2:7946", "10.0.0.3:7946"]).await;
    assert_eq!((kube.counts().1, kube.asked(Asked::Page).len()), (2, 2));
    log.expect_failure(&["(410)", "read again"]).await;
}

#[tokio::test]
async fn last_list_stays_available_while_the_server_is_down() {
    let (kube, server) = imitation().await;
    let log = Log::keep();
    server.create("ring-a", "ring", &["10.0.0.1"]).await;
    let watcher = server.source("blue", "");
    expect(&watcher, &["10.0.0.1:7946"]).await;
    drop(kube);
    log.expect_failure(&["EndpointSlices"]).await;
    assert_eq!(watcher.candidates().await, ["10.0.0.1:7946"]);
}
