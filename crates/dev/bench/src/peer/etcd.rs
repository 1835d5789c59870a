//! etcd with three members.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::{Peer, free_ports, wait_until};
use crate::grpc::Service;
use crate::load::Endpoint;
use crate::processes::Processes;
use crate::protocol::Protocol;
use xtask::tools;

const KV: Service = Service { get: "/etcdserverpb.KV/Range", set: "/etcdserverpb.KV/Put", bucket: None };

#[derive(Default)]
pub(crate) struct Etcd {
    program: String,
}

impl Peer for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn install(&mut self) -> Result<String> {
        self.program = tools::ETCD.install()?;
        let text = xtask::shell::output(&self.program, &["--version"])?;
        let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
        Ok(version.context("no version")?.to_owned())
    }

    fn start(&self, folder: &Path, processes: &mut Processes) -> Result<Endpoint> {
        let [a, b, c, d, e, f] = free_ports()?;
        let members = [(a, d), (b, e), (c, f)];
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let cluster: Vec<String> =
            members.iter().map(|(client, peer)| format!("m{client}={}", url(*peer))).collect();
        for (client, peer) in members {
            let name = format!("m{client}");
            let options = [
                ("--name", name.clone()),
                ("--data-dir", folder.join(&name).to_string_lossy().into_owned()),
                ("--listen-client-urls", url(client)),
                ("--advertise-client-urls", url(client)),
                ("--listen-peer-urls", url(peer)),
                ("--initial-advertise-peer-urls", url(peer)),
                ("--initial-cluster", cluster.join(",")),
                ("--log-level", "error".to_owned()),
            ];
            let line = options.iter().flat_map(|(option, value)| [*option, value]);
            let mut command = Command::new(&self.program);
            processes.add(command.args(line).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        }
        for (client, _) in members {
            let health = format!("{}/health", url(client));
            wait_until(|| Ok(xtask::shell::output("curl", &["-s", &health])?.contains("true")))?;
        }
        Ok(Endpoint { hosts: Vec::new(), protocol: Protocol::Grpc(&KV), ports: vec![a, b, c], slots: None })
    }
}
