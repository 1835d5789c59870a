//! The lines of the Raft library about a member that does not answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::levels::{founded, join};

struct Warnings(Arc<AtomicUsize>);

impl<S: Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() == Level::WARN && event.metadata().target().starts_with("openraft") {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn warnings_at(level: LevelFilter) -> usize {
    let count = Arc::new(AtomicUsize::new(0));
    let subscriber = tracing_subscriber::registry().with(Warnings(Arc::clone(&count))).with(level);
    let _guard = tracing::subscriber::set_default(subscriber);
    let group = founded(4).await;
    group.propose(join(4), Duration::from_secs(10)).await.expect("it is a member");
    tokio::time::sleep(Duration::from_secs(10)).await;
    group.shutdown().await;
    count.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn dead_member_causes_warnings_only_for_debugging() {
    assert_eq!(warnings_at(LevelFilter::WARN).await, 0);
    assert!(warnings_at(LevelFilter::DEBUG).await > 10);
}
