//! Requests of services that run together.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_node::Call;
use slipring_service::Service;

/// Requests that will run together, from [`Bucket::transaction`](crate::Bucket::transaction).
///
/// In a quorum bucket, all keys need the same hash tag, such as `{user}`. A strong bucket allows any keys.
#[must_use = "a transaction does nothing before it is run"]
pub struct Transaction {
    requests: slipring_node::Transaction,
    /// Whether it has run, or the reason why it never will. So a response that fails early never belongs to a transaction that runs.
    start: Arc<OnceLock<Result<(), Error>>>,
}

fn not_run() -> Error {
    let message =
        "a response was awaited before `Transaction::run`; nothing was done: call that method first";
    Error::new(ErrorKind::Invalid, message)
}

impl Transaction {
    pub(crate) fn new(requests: slipring_node::Transaction) -> Self {
        Self { requests, start: Arc::default() }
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
        let call = self.requests.add(service, key, request);
        // A quorum bucket would run the other requests, as Redis clients expect.
        if let Call::Ready(Err(rejection)) = &call {
            self.start.get_or_init(|| Err(rejection.clone()));
        }
        let start = Arc::clone(&self.start);
        async move {
            start.get_or_init(|| Err(not_run())).clone()?;
            call.await
        }
    }

    /// Runs all requests. If the transaction fails, all of them get the same error.
    pub fn run(self) {
        if self.start.get_or_init(|| Ok(())).is_ok() {
            self.requests.run();
        }
    }
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
