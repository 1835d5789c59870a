//! Divides the open files of the process between the store, peers and clients.
//!
//! The store and peers come first, so that client connections cannot exhaust the files that the node itself needs.

use anyhow::bail;
use rustix::process::{Resource, getrlimit};
use slipring_model::limits;
use slipring_storage::store_files_max;

/// The files of the node itself: ports, timers, logs and temporary files.
const OWN: usize = 32;
/// The minimum and maximum number of peer connections.
const PEERS: (usize, usize) = (32, limits::PEER_CONNECTIONS_MAX);
/// The minimum number of connections for each client port.
pub(crate) const CLIENTS_MIN: usize = 16;

/// The connection limit of each port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connections {
    pub(crate) redis: usize,
    pub(crate) http: usize,
    pub(crate) peers: usize,
}

/// The number of files that the process may open.
pub(crate) fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Divides `limit` files. Each client port gets at most `connections`.
pub(crate) fn share_out(limit: u64, connections: usize) -> anyhow::Result<Connections> {
    let Some(shares) = shares(limit, connections) else {
        let least = (limit..).find(|limit| shares_fit(*limit)).unwrap_or(u64::MAX);
        bail!(
            "this process may open {limit} files, but a node needs at least {least}; raise the hard limit, for \
             instance with `ulimit -Hn 65536`, or with LimitNOFILE=65536 in the systemd unit"
        );
    };
    Ok(shares)
}

fn shares(limit: u64, connections: usize) -> Option<Connections> {
    let files = usize::try_from(limit).unwrap_or(usize::MAX);
    let peers = (files / 8).clamp(PEERS.0, PEERS.1);
    let left = files.checked_sub(store_files_max(limit) + OWN + peers + limits::HTTP_RESERVE_CONNECTIONS)?;
    let http = (left / 2).min(connections);
    let redis = (left - http).min(connections);
    (left / 2 >= CLIENTS_MIN).then_some(Connections { redis, http, peers })
}

fn shares_fit(limit: u64) -> bool {
    shares(limit, CLIENTS_MIN).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_shares_fit_into_the_limit() {
        for limit in [201, 256, 1_024, 4_096, 65_536, 1_048_576, u64::MAX] {
            let Connections { redis, http, peers } =
                share_out(limit, limits::CONNECTIONS_MAX).expect("enough");
            let all = (store_files_max(limit) + OWN + limits::HTTP_RESERVE_CONNECTIONS + redis + http + peers)
                as u64;
            assert!(all <= limit, "{limit}: {all}");
            assert!(redis >= CLIENTS_MIN && http >= CLIENTS_MIN && peers >= PEERS.0, "{limit}");
        }
        let rich = Connections { redis: 10_000, http: 10_000, peers: limits::PEER_CONNECTIONS_MAX };
        assert_eq!(share_out(1_048_576, limits::CONNECTIONS_MAX).expect("enough"), rich);
    }

    #[test]
    fn error_names_the_required_number_of_files() {
        let refusal = share_out(200, 10_000).expect_err("too few").to_string();
        assert!(
            refusal.contains("may open 200 files") && refusal.contains("needs at least 201"),
            "{refusal}"
        );
        assert!(share_out(201, 10_000).is_ok() && share_out(0, 10_000).is_err());
    }

    #[test]
    fn configured_maximum_lowers_the_limits_of_ports() {
        for (connections, redis) in [(39, 39), (40, 40), (41, 40)] {
            assert_eq!(share_out(256, connections).expect("enough").redis, redis, "{connections}");
        }
    }
}
