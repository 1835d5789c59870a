//! Selects the blocking pops with redelivery, and confirms their delivered elements, so that no later pop repeats them.

use bytes::Bytes;
use slipring_model::Pattern;

use super::Session;
use crate::executor;
use crate::executor::batch::{Batch, CallKind};
use crate::executor::message::Unsent;
use crate::spec::{Spec, keys};

impl Session {
    /// If a blocking command is a pop with redelivery, returns those of its lists that have none.
    pub(super) fn exempt_lists(&self, spec: &Spec, words: &[Bytes]) -> Option<Vec<Bytes>> {
        let settings = matches!(spec.name.as_str(), "blpop" | "brpop").then(|| self.node.cluster_settings());
        let settings = settings.filter(|settings| settings.redeliver_pops)?;
        let mut patterns: Vec<Pattern> =
            settings.redeliver_keys.iter().filter_map(|text| Pattern::read(text.as_bytes()).ok()).collect();
        let mut exempt = Vec::new();
        for list in keys(spec, words) {
            // A longer key fails anyway, and its match would take long.
            let is_valid = list.len() <= slipring_model::limits::KEY_BYTES_MAX;
            if is_valid && !patterns.is_empty() && !patterns.iter_mut().any(|pattern| pattern.matches(list)) {
                exempt.push(list.clone());
            }
        }
        (exempt.len() < keys(spec, words).count()).then_some(exempt)
    }

    /// Call it once the socket has taken all replies.
    ///
    /// The connection waits for it. So a node that stops in the usual way causes no second delivery.
    pub(crate) async fn confirm_delivery(&mut self) {
        for (bucket, Unsent { hash, field }) in std::mem::take(&mut self.unsent) {
            let batch = Batch::of(CallKind::default(), &["hdel".into(), hash.clone(), field]);
            // If this write fails, the worker's own record of the job may have failed too. So the element must return.
            if executor::call(&self.node, bucket, hash, batch, self.choices.options).await.is_err() {
                return;
            }
        }
    }
}
