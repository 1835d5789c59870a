//! The advertised address of each port.
//!
//! The port's own setting has priority over the host in `--advertise`, and that over the address that the port listens
//! on. For Redis Cluster clients, `--advertise-redis` has priority over `--advertise`.
//!
//! Invariant: a node never advertises an unspecified address, such as 0.0.0.0, to other nodes.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

use anyhow::bail;
use slipring_input::address::{self, Address};
use slipring_node::SettingError;
use slipring_ring::Addresses;

use super::Settings;

fn is_unspecified(address: IpAddr) -> bool {
    address.to_canonical().is_unspecified()
}

/// The address in a setting, or `None` if the setting is empty.
fn place(name: &'static str, text: &str) -> anyhow::Result<Option<Address>> {
    match (!text.is_empty()).then(|| address::parse(text)).transpose() {
        Err(problem) => bail!(SettingError::of_value(name, text, problem)),
        Ok(Some(place)) if place.ip().is_some_and(is_unspecified) => bail!(SettingError::of_value(
            name,
            text,
            "is an unspecified address, which other machines cannot reach; use a real address or a \
             host name"
        )),
        Ok(place) => Ok(place),
    }
}

/// The advertised addresses of the ports that listen on `listens`.
pub(crate) fn addresses(settings: &Settings, listens: &Listens) -> anyhow::Result<Addresses> {
    let peer = place("advertise", &settings.advertise)?;
    let redis = place("advertise_redis", &settings.advertise_redis)?;
    let announced = |own: Option<&Address>, other: Option<&Address>, listens: Option<SocketAddr>| {
        let Some(listens) = listens else { return String::new() };
        let port = own.and_then(|own| own.port).map_or(listens.port(), NonZeroU16::get);
        match own.or(other).or(peer.as_ref()) {
            Some(place) => format!("{}:{port}", place.host),
            None if is_unspecified(listens.ip()) && !settings.bind.is_loopback() => {
                SocketAddr::new(settings.bind, port).to_string()
            }
            None => SocketAddr::new(listens.ip(), port).to_string(),
        }
    };
    let [cluster, http] = [
        place("advertise_redis_cluster", &settings.advertise_redis_cluster)?,
        place("advertise_http", &settings.advertise_http)?,
    ];
    Ok(Addresses {
        peer: announced(peer.as_ref(), None, listens.peer),
        redis: announced(redis.as_ref(), None, listens.redis),
        http: announced(http.as_ref(), None, listens.http),
        redis_cluster: announced(cluster.as_ref(), redis.as_ref(), listens.redis_cluster),
        name: settings.name.clone(),
    })
}

/// The addresses that the open ports listen on.
pub(crate) struct Listens {
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) redis: Option<SocketAddr>,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) redis_cluster: Option<SocketAddr>,
}

/// Refuses settings that would advertise an address that other machines cannot reach.
pub(crate) fn check(settings: &Settings) -> anyhow::Result<()> {
    let peer = place("advertise", &settings.advertise)?;
    place("advertise_redis", &settings.advertise_redis)?;
    place("advertise_redis_cluster", &settings.advertise_redis_cluster)?;
    place("advertise_http", &settings.advertise_http)?;
    // The node does not guess: a machine may get a second address later, and the address inside a container is often
    // unreachable.
    if peer.is_some() || !is_unspecified(settings.bind) || settings.embedding.has_own_transport {
        return Ok(());
    }
    let flag = format!("--advertise HOST:{}", settings.peer_port);
    let problem = format!(
        "listens on all addresses of this machine, so the node does not know which one others can reach; set it with {}, \
         or bind to one address",
        settings.advice(&flag, "`Builder::advertise`")
    );
    bail!(SettingError::of_value("bind", settings.bind, problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unspecified_address_is_refused() {
        for wrong in ["0.0.0.0", "0.0.0.0:6379", "::", "[::]", "[::]:6379", "[::ffff:0.0.0.0]:6379"] {
            let error = place("advertise", wrong).expect_err("refused").to_string();
            assert!(error.contains("unspecified"), "{wrong}: {error}");
        }
    }
}
