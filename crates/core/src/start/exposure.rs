//! Protects the client ports that other machines reach, or warns that they are unprotected.

use std::sync::Arc;
use std::time::Duration;

use slipring_node::{Internals, Node, StartError};
use slipring_ring::Addresses;

use crate::lifecycle::Companions;
use crate::port_tls::{self, PortTls};
use crate::settings::Settings;

/// The interval of warnings about missing passwords.
const REMINDER_INTERVAL: Duration = Duration::from_secs(3_600);

/// Refuses to serve clients of other machines without a login. The users may have changed since this node joined.
pub(super) fn check_users(settings: &Settings, node: &Node) -> Result<(), StartError> {
    if settings.guarded_address().is_some() && Internals::of(node).accounts().are_open() {
        return Err(StartError::NoUsers);
    }
    Ok(())
}

/// TLS of the client ports with a certificate that the cluster issues.
pub(super) fn issued_tls(
    node: &Node,
    settings: &Settings,
    companions: &mut Companions,
) -> anyhow::Result<PortTls> {
    let Addresses { peer, redis, http, redis_cluster, .. } = node.addresses();
    let hosts = [peer, redis, http, redis_cluster].into_iter().filter_map(|address| address.rsplit_once(':'));
    let hosts = hosts.map(|(host, _)| host.trim_matches(['[', ']']));
    let always = ["localhost", "127.0.0.1", "::1"];
    let mut names: Vec<String> =
        hosts.chain(always).map(str::to_owned).chain(settings.http_host.clone()).collect();
    #[cfg(feature = "http")]
    for domain in settings.s3_domains()? {
        names.extend([format!("*.{domain}"), domain]);
    }
    names.sort();
    names.dedup();
    let certificate = Arc::new(node.client_certificate(names));
    let file = settings.data.join(port_tls::AUTHORITY_FILE);
    companions.tasks.spawn(port_tls::keep_authority(Arc::clone(&certificate), file));
    port_tls::issued(&certificate)
}

/// Repeats a warning as long as clients of other machines need no login, or have no TLS.
pub(super) fn remind(node: &Node, settings: &Settings, companions: &mut Companions) {
    if !settings.is_reachable() {
        return;
    }
    let lacks_tls = matches!(settings.requires_tls(), Ok(false));
    if lacks_tls {
        Internals::of(node).report_missing_tls();
    }
    let for_tls = settings.advice("start it with `--tls auto`", "call `Builder::tls_auto`");
    let for_users = settings.advice("create users with `slipring user add`", "call `Builder::password`");
    let node = node.clone();
    companions.tasks.spawn(async move {
        loop {
            if lacks_tls {
                tracing::warn!("this node serves other machines without TLS; {for_tls}");
            }
            if Internals::of(&node).accounts().are_open() {
                tracing::warn!("clients of other machines need no password; {for_users}");
            }
            tokio::time::sleep(REMINDER_INTERVAL).await;
        }
    });
}
