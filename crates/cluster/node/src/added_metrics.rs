//! The metrics that gateways and applications add to a running node.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::{Metric, Registry};

/// The added metrics of one node.
pub(crate) struct AddedMetrics {
    registry: Mutex<Registry>,
    by_name: Mutex<BTreeMap<&'static str, Box<dyn Any + Send>>>,
}

impl Default for AddedMetrics {
    fn default() -> Self {
        Self { registry: Mutex::new(Registry::with_prefix("slipring")), by_name: Mutex::default() }
    }
}

impl AddedMetrics {
    /// Lets a part register metrics that it keeps itself.
    pub(crate) fn add(&self, add: impl FnOnce(&mut Registry)) {
        add(&mut self.registry.lock());
    }

    /// The metric with this name. The first call registers it.
    pub(crate) fn get<M: Metric + Clone + Default>(&self, name: &'static str, help: &str) -> M {
        let mut by_name = self.by_name.lock();
        let known = by_name.entry(name).or_insert_with(|| {
            let metric = M::default();
            self.registry.lock().register(name, help, metric.clone());
            Box::new(metric)
        });
        known.downcast_ref::<M>().expect("each name of a metric has one type").clone()
    }

    /// Shows a number that its part counts by itself.
    pub(crate) fn set_counter(&self, name: &'static str, help: &str, count: u64) {
        self.get::<Counter>(name, help).inner().store(count, Relaxed);
    }

    /// Appends the metrics in Prometheus' text format, without the mark of its end.
    pub(crate) fn write(&self, text: &mut String) {
        encode_registry(text, &self.registry.lock()).expect("writing to a string does not fail");
    }
}
