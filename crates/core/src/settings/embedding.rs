//! What a program has chosen besides the settings, and the settings that need a feature of this crate.

use std::net::IpAddr;
use std::path::Path;

use anyhow::bail;
use slipring_node::SettingError;

use super::{Environment, Settings};

/// The choices of a program that have no name among the settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Embedding {
    /// Whether the process exists for this node. The node then takes its shares of the machine, and errors name flags.
    pub(crate) is_command_line: bool,
    /// Whether the client ports are open even if no source sets them.
    pub(crate) has_server_ports: bool,
    /// Whether the node has no data directory.
    pub(crate) is_in_memory: bool,
    pub(crate) has_own_transport: bool,
    pub(crate) has_own_discovery: bool,
    /// The addresses of the Redis ports and of the HTTP port, in place of `bind`.
    pub(crate) redis_host: Option<IpAddr>,
    pub(crate) http_host: Option<IpAddr>,
    pub(crate) environment: Environment,
}

impl Settings {
    /// Refuses a setting that would have no effect in this build.
    pub(super) fn check_features(&self) -> anyhow::Result<()> {
        let needs = [
            ("redis_port", self.opens("redis_port"), "redis", cfg!(feature = "redis")),
            ("unix_socket", self.has_unix_socket(), "redis", cfg!(feature = "redis")),
            ("http_port", self.opens("http_port"), "http", cfg!(feature = "http")),
            ("limits", !self.limits.is_empty(), "http", cfg!(feature = "http")),
            ("s3_port", self.s3_port.0.is_some(), "s3", cfg!(feature = "s3")),
            ("otlp", !self.otlp.is_empty(), "telemetry", cfg!(feature = "telemetry")),
            ("region", !self.region.is_empty(), "federation", cfg!(feature = "federation")),
            ("federate", self.federate, "federation", cfg!(feature = "federation")),
            ("rendezvous", has_sources(&self.rendezvous), "federation", cfg!(feature = "federation")),
        ];
        for (name, is_used, feature, is_built) in needs {
            if is_used && !is_built {
                bail!(SettingError::new(name, format!("needs the feature `{feature}` of slipring-core")));
            }
        }
        Ok(())
    }

    /// The data directory, unless the node is in memory.
    pub(crate) fn folder(&self) -> Option<&Path> {
        (!self.embedding.is_in_memory).then_some(&self.data)
    }

    /// Refuses a setting that would have no effect without a data directory.
    pub(super) fn check_folder(&self) -> anyhow::Result<()> {
        let is_data_set = self
            .origins
            .iter()
            .any(|origin| origin.name == "data" && !matches!(origin.source, "default" | "profile"));
        let needs = [
            ("data", is_data_set),
            ("disk_key_file", !self.disk_key_file.as_os_str().is_empty()),
            // Clients would have no file with the certificate of the cluster's CA.
            ("tls", self.is_tls_automatic()),
        ];
        for (name, is_used) in needs {
            if is_used && self.embedding.is_in_memory {
                bail!(SettingError::new(
                    name,
                    "needs a folder; remove it, or call `Node::builder` in place of `Node::in_memory`"
                ));
            }
        }
        Ok(())
    }

    /// Whether the node has any place at which it looks for other nodes.
    pub(crate) fn has_seeds(&self) -> bool {
        self.embedding.has_own_discovery || has_sources(&self.join)
    }
}

fn has_sources(texts: &[String]) -> bool {
    texts.iter().any(|source| !source.trim().is_empty())
}
