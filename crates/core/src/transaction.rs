//! Requests of services that run together.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_service::Service;

/// Requests that will run together, from [`Bucket::transaction`](crate::Bucket::transaction).
///
/// In a quorum bucket, all keys need the same hash tag, such as `{user}`. A strong bucket allows any keys.
#[must_use = "a transaction does nothing before it is run"]
pub struct Transaction {
    requests: slipring_node::Transaction,
    first: Arc<OnceLock<FirstStep>>,
}

/// The first of two steps decides the outcome. So a response that fails early never belongs to a transaction that runs later.
#[derive(PartialEq, Eq)]
enum FirstStep {
    Ran,
    Awaited,
}

fn not_run() -> Error {
    let message =
        "a response was awaited before `Transaction::run`; nothing was done: call that method first";
    Error::new(ErrorKind::Invalid, message)
}

impl Transaction {
    pub(crate) fn new(requests: slipring_node::Transaction) -> Self {
        Self { requests, first: Arc::default() }
    }

    /// Adds a request, which sees the changes of the requests before it. The future returns its response after [`run`](Self::run).
    /// If it is awaited earlier, the whole transaction fails with `Invalid`.
    ///
    /// A request with the footprint `First` or with a query reads all cells of its key, as with the footprint `All`.
    pub fn add<S: Service>(
        &mut self,
        service: &'static S,
        key: Bytes,
        request: S::Request,
    ) -> impl Future<Output = Result<S::Response, Error>> + Send + use<S> {
        let response = self.requests.add(service, key, request).into_future();
        let first = Arc::clone(&self.first);
        async move {
            match first.get_or_init(|| FirstStep::Awaited) {
                FirstStep::Ran => response.await,
                FirstStep::Awaited => Err(not_run()),
            }
        }
    }

    /// Runs all requests. If the transaction fails, all of them get the same error.
    pub fn run(self) {
        if *self.first.get_or_init(|| FirstStep::Ran) == FirstStep::Ran {
            self.requests.run();
        }
    }
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
