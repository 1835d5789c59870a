//! Asks the name server of Kubernetes whether a service or a pod still exists. That needs no permissions.
//!
//! Invariant: only the answer "no such name" counts as gone. A server that fails or is silent proves nothing.

use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RecordType;
use hickory_resolver::system_conf::read_system_conf;

/// The time limit of a lookup. The caller has other questions to ask meanwhile.
const LOOKUP_TIME: Duration = Duration::from_secs(2);

/// Whether the namespace of this pod has no `name`, which is `SERVICE` or `POD.SERVICE`. Outside a pod, nothing is gone.
pub(super) fn is_gone(name: &str) -> bool {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return false;
    };
    let answer = runtime.block_on(async { tokio::time::timeout(LOOKUP_TIME, is_denied(name)).await });
    answer.ok().flatten().unwrap_or(false)
}

/// `None` if this is no pod.
async fn is_denied(name: &str) -> Option<bool> {
    let (config, _) = read_system_conf().ok()?;
    // The other search domains lead to servers that know nothing of the namespace, and would deny any name.
    let domain = config.search().first()?.to_ascii();
    if domain.split('.').nth(1) != Some("svc") {
        return None;
    }
    let full_name = format!("{name}.{}.", domain.trim_end_matches('.'));
    let resolver =
        TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).build().ok()?;
    // A name with only IPv6 addresses has no such record, but it is not denied.
    Some(resolver.lookup(full_name, RecordType::A).await.is_err_and(|error| error.is_nx_domain()))
}
