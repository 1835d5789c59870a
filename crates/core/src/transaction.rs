//! Requests of services that run together.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::Service;

/// Requests that will run together, from [`Bucket::transaction`](crate::Bucket::transaction).
///
/// In a quorum bucket, all keys need the same hash tag, such as `{user}`. A strong bucket allows any keys.
#[must_use = "a transaction does nothing before it is run"]
pub struct Transaction(pub(crate) slipring_node::Transaction);

impl Transaction {
    /// Adds a request, which sees the changes of the requests before it. The future returns its response after [`run`](Self::run).
    ///
    /// A request with the footprint `First` or with a query reads all cells of its key, as with the footprint `All`.
    pub fn add<S: Service>(
        &mut self,
        service: &'static S,
        key: Bytes,
        request: S::Request,
    ) -> impl Future<Output = Result<S::Response, Error>> + Send + use<S> {
        self.0.add(service, key, request).into_future()
    }

    /// Runs all requests. If the transaction fails, all of them get the same error.
    pub fn run(self) {
        self.0.run();
    }
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
