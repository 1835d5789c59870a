//! The time of the last panic, as a metric.
//!
//! Most panics end the node before Prometheus reads it again. So a file in the data directory keeps the time for the next start.

use std::path::Path;
use std::time::SystemTime;

use prometheus_client::metrics::gauge::Gauge;
use slipring_node::Node;
use slipring_security::read_small_text;

const FILE: &str = "last-panic";
const FILE_BYTES_MAX: usize = 32;

/// Records each further panic of this process.
pub(crate) fn record(node: &Node, data: &Path) {
    let (file, last): (_, Gauge) = (data.join(FILE), Gauge::default());
    last.set(read_small_text(&file, FILE_BYTES_MAX).ok().and_then(|text| text.parse().ok()).unwrap_or(0));
    let help = "The Unix time of the last panic of this node, also before its start; 0 if it had none";
    node.add_metrics(|registry| registry.register("last_panic_seconds", help, last.clone()));
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let now_s = now.as_secs().try_into().unwrap_or(i64::MAX);
        if last.set(now_s) != now_s {
            // Standard error has the panic in any case.
            let _ = std::fs::write(&file, now_s.to_string());
        }
    }));
}
