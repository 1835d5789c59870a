//! Waits until discovery returns the expected addresses.

use std::time::Duration;

use slipring_discovery::{Discovery, Sources};
use tokio::time::Instant;

/// The time limit for a change to become visible.
const PATIENCE: Duration = Duration::from_secs(40);

/// Sources in the operator's syntax.
pub(crate) fn sources(text: &str) -> Sources {
    Sources::read(&[text], None).expect("sources")
}

/// Waits until the candidates, sorted, are these.
pub(crate) async fn expect(sources: &Sources, expected: &[&str]) {
    expect_that(sources, &format!("{expected:?}"), |found| found == expected).await;
}

/// Waits until the candidates, sorted, meet a condition.
pub(crate) async fn expect_that(
    sources: &Sources,
    condition: &str,
    mut is_so: impl FnMut(&[String]) -> bool,
) {
    let until = Instant::now() + PATIENCE;
    loop {
        let mut found = sources.candidates().await;
        found.sort();
        if is_so(&found) {
            return;
        }
        assert!(Instant::now() < until, "expected {condition}, found {} of them: {found:?}", found.len());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
