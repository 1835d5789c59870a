//! The methods with which gateways share their calls, hear of each other's writes, and add metrics.

use bytes::Bytes;
use prometheus_client::registry::Metric;
use slipring_model::{BucketId, Error};
use slipring_requests::CallOptions;
use slipring_service::{Access, Footprint, Service};

use crate::node::Node;

impl Node {
    /// As [`Self::call`], but the request shares messages and writes to the disk with those of other tasks that are ready now.
    /// It starts only when it is awaited.
    ///
    /// # Errors
    /// Those of [`Self::call`].
    pub async fn call_shared<S: Service>(
        &self,
        service: &'static S,
        bucket: BucketId,
        key: Bytes,
        request: S::Request,
        options: CallOptions,
    ) -> Result<S::Response, Error> {
        let written =
            (service.access(&request) != Access::Read).then(|| (key.clone(), service.footprint(&request)));
        let result =
            slipring_requests::call_shared(&self.running.requests, service, (bucket, key), request, options)
                .await;
        if let Some((key, footprint)) = written {
            let others = if let Footprint::Keys(others) = &footprint { others.as_slice() } else { &[] };
            std::iter::once(&key)
                .chain(others)
                .for_each(|key| self.running.write_observers.report(bucket, key));
        }
        result
    }

    /// Calls `observer` with the keys of each write of [`Self::call_shared`], when the write has ended. It must return quickly.
    pub fn observe_writes(&self, observer: impl Fn(BucketId, &[u8]) + Send + Sync + 'static) {
        self.running.write_observers.add(Box::new(observer));
    }

    /// A metric of a gateway or an application. The first call adds it to [`Self::metrics`], as `slipring_NAME`.
    ///
    /// # Panics
    /// If an earlier call has given the name another type.
    #[must_use]
    pub fn metric<M: Metric + Clone + Default>(&self, name: &'static str, help: &str) -> M {
        self.running.added_metrics.get(name, help)
    }
}
