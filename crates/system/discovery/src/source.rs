//! The interface of all sources: follow a list on another system, and put an address on it.

use std::fmt::Display;
use std::time::Duration;

use futures::future::BoxFuture;
use thiserror::Error;
use tokio::sync::watch;

use crate::address::believable;

/// Why a source is unavailable. It will be retried.
#[derive(Debug, Error)]
#[error("{text}")]
pub(crate) struct Failure {
    text: String,
    /// The pause that the source requests.
    pub(crate) retry_after: Option<Duration>,
}

impl Failure {
    /// A failure with the causes of an error.
    pub(crate) fn new(action: &str, error: &dyn std::error::Error) -> Self {
        let mut text = format!("{action}: {error}");
        let mut cause = error.source();
        while let Some(error) = cause {
            text = format!("{text}: {error}");
            cause = error.source();
        }
        Self::say(text)
    }

    /// A failure with a message.
    pub(crate) fn say(message: impl Display) -> Self {
        Self { text: message.to_string(), retry_after: None }
    }

    /// The same failure, with the pause that the source requests.
    #[cfg(any(feature = "kubernetes", test))]
    pub(crate) fn asking(self, retry_after: Option<Duration>) -> Self {
        Self { retry_after, ..self }
    }
}

/// Called when an address is on the list.
pub(crate) type Kept<'a> = dyn Fn() + Send + Sync + 'a;

/// One system that stores addresses.
///
/// Both methods are cancelled by dropping their futures, and are called again after a failure.
pub(crate) trait Source: Send + Sync + 'static {
    /// Publishes the list and each change of it. Returns only after a failure.
    fn follow<'a>(&'a self, found: &'a Found) -> BoxFuture<'a, Failure>;

    /// Whether the source accepts announcements.
    fn can_announce(&self) -> bool {
        false
    }

    /// Puts an address on the list, maintains it there, and removes it when it is withdrawn.
    ///
    /// Calls `kept` each time that the address is confirmed to be on the list.
    fn announce<'a>(
        &'a self,
        address: &'a str,
        withdrawn: Withdrawn,
        kept: &'a Kept<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let _ = (address, withdrawn, kept);
        Box::pin(std::future::ready(Ok(())))
    }
}

/// The published list of a source. Only valid addresses are accepted, and only a limited number.
#[derive(Debug)]
pub(crate) struct Found {
    source: String,
    list: watch::Sender<Option<Vec<String>>>,
}

impl Found {
    /// An unknown list.
    pub(crate) fn new(source: &str) -> Self {
        Self { source: source.to_owned(), list: watch::Sender::new(None) }
    }

    /// Replaces the list.
    pub(crate) fn publish(&self, said: impl IntoIterator<Item = String>) {
        let list = believable(&self.source, said);
        tracing::debug!(source = self.source, addresses = list.len(), "a source was heard");
        self.list.send_replace(Some(list));
    }

    /// Records a failure of the source. Requests that wait for its first answer return.
    pub(crate) fn fail(&self) {
        self.list.send_if_modified(|list| {
            let is_first = list.is_none();
            list.get_or_insert_default();
            is_first
        });
    }

    /// Marks the list as unknown.
    pub(crate) fn forget(&self) {
        self.list.send_replace(None);
    }

    /// The list, with notifications of changes.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.list.subscribe()
    }
}

/// Calls `renew` now and after each pause, until the address is withdrawn.
///
/// # Errors
/// The first error of `renew`.
pub(crate) async fn keep_up<R>(
    pause: Duration,
    withdrawn: &mut Withdrawn,
    kept: &Kept<'_>,
    mut renew: impl FnMut() -> R,
) -> Result<(), Failure>
where
    R: Future<Output = Result<(), Failure>>,
{
    while !withdrawn.is_set() {
        renew().await?;
        kept();
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = withdrawn.wait() => {}
        }
    }
    Ok(())
}

/// Signals that an announcement must be withdrawn.
#[derive(Clone, Debug)]
pub(crate) struct Withdrawn(watch::Receiver<bool>);

impl Withdrawn {
    /// Follows a flag that becomes `true` once.
    pub(crate) fn new(flag: watch::Receiver<bool>) -> Self {
        Self(flag)
    }

    /// Waits for the signal.
    pub(crate) async fn wait(&mut self) {
        // If the sender is dropped, the announcement ends too.
        let _ = self.0.wait_for(|is_withdrawn| *is_withdrawn).await;
    }

    /// Whether the signal was given.
    pub(crate) fn is_set(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }
}
