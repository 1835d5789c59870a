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
        self.call_with_ttl(service, bucket, key, request, options, None).await
    }

    /// As [`Self::call_shared`]. `ttl_start_ms` is the time to which a TTL was added for the deadline in the request. A strong
    /// bucket counts that TTL on the clock of its shard, so that no wrong clock shortens it.
    ///
    /// # Errors
    /// Those of [`Self::call`].
    #[doc(hidden)]
    pub async fn call_with_ttl<S: Service>(
        &self,
        service: &'static S,
        bucket: BucketId,
        key: Bytes,
        request: S::Request,
        options: CallOptions,
        ttl_start_ms: Option<u64>,
    ) -> Result<S::Response, Error> {
        let written =
            (service.access(&request) != Access::Read).then(|| (key.clone(), service.footprint(&request)));
        let requests = &self.running.requests;
        let result =
            slipring_requests::call_shared(requests, service, bucket, key, request, options, ttl_start_ms)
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
