//! The parts that hear of each write through this node, even if only other nodes store it.

use parking_lot::RwLock;
use slipring_model::BucketId;

type Observer = Box<dyn Fn(BucketId, &[u8]) + Send + Sync>;

/// The observers of one node.
#[derive(Default)]
pub(crate) struct WriteObservers(RwLock<Vec<Observer>>);

impl WriteObservers {
    pub(crate) fn add(&self, observer: Observer) {
        self.0.write().push(observer);
    }

    pub(crate) fn report(&self, bucket: BucketId, key: &[u8]) {
        self.0.read().iter().for_each(|observer| observer(bucket, key));
    }
}
