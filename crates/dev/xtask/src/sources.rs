//! The sources of addresses that need a feature, against real servers.

use anyhow::Result;
use xtask::shell::tests;
use xtask::steps::Tally;
use xtask::tools;

use crate::kube::{self, ApiServer};

/// The features of `slipring` that are sources of addresses; each has a test of that name.
const SOURCES: [&str; 4] = ["etcd", "kubernetes", "libp2p", "zookeeper"];
/// The feature with the tests that need a real kube-apiserver.
const KUBE_APISERVER_TEST: &str = "slipring-discovery/kube-apiserver-test";

/// Tests the discovery sources that the default build leaves out, and real nodes that find each other with
/// them.
pub(crate) fn run() -> Result<Tally> {
    tools::servers()?;
    let apiserver = kube::apiserver()?;
    // Both packages at once, so that their dependencies are compiled once.
    let packages = ["test", "--package", "slipring-discovery", "--package", "slipring"];
    let features: Vec<String> = SOURCES.iter().map(|source| format!("slipring/{source}")).collect();
    let mut features = features.join(",");
    let all = format!("{features},{KUBE_APISERVER_TEST}");
    let mut variables = Vec::new();
    if let ApiServer::At(path) = &apiserver {
        features = all;
        variables.push((kube::VARIABLE, path.as_str()));
    }
    let mut line = [&packages[..], &["--features", &features, "--no-fail-fast", "--lib"]].concat();
    line.extend(SOURCES.iter().flat_map(|source| ["--test", source]));
    line.extend(["--test", "sources"]);
    let tally = tests("cargo", &line, &variables)?;
    if let ApiServer::Missing { why } = apiserver {
        println!("NOT run: the tests against a real kube-apiserver, for none can be had: {why}");
    }
    Ok(tally)
}
