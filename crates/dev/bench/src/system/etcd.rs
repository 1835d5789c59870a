//! etcd with three members.

use std::process::Command;

use anyhow::Result;

use super::{Server, free_ports};
use crate::grpc::Service;
use crate::load::Endpoint;
use crate::nodes::http;
use crate::processes::wait_until;
use crate::protocol::Protocol;

const KV: Service = Service { get: "/etcdserverpb.KV/Range", set: "/etcdserverpb.KV/Put", bucket: None };

pub(super) fn start(server: &mut Server) -> Result<()> {
    let [a, b, c, d, e, f] = free_ports()?;
    let members = [(a, d), (b, e), (c, f)];
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let cluster: Vec<String> =
        members.iter().map(|(client, peer)| format!("m{client}={}", url(*peer))).collect();
    for (client, peer) in members {
        let name = format!("m{client}");
        let options = [
            ("--name", name.clone()),
            ("--data-dir", server.folder().join(&name).to_string_lossy().into_owned()),
            ("--listen-client-urls", url(client)),
            ("--advertise-client-urls", url(client)),
            ("--listen-peer-urls", url(peer)),
            ("--initial-advertise-peer-urls", url(peer)),
            ("--initial-cluster", cluster.join(",")),
            ("--log-level", "error".to_owned()),
        ];
        let line = options.iter().flat_map(|(option, value)| [*option, value]);
        let mut command = Command::new(&server.system.program);
        server.spawn(command.args(line))?;
    }
    for (client, _) in members {
        wait_until(|| Ok(http(([127, 0, 0, 1], client).into(), "/health")?.contains("true")))?;
    }
    server.endpoint = Endpoint::local(Protocol::Grpc(&KV), &[a, b, c]);
    Ok(())
}
