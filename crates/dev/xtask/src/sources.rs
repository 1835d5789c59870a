//! The sources of addresses that need a feature, against real servers; and libp2p as a transport.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use xtask::shell::tests;
use xtask::tally::Tally;
use xtask::{build, tools};

use crate::e2e;
use crate::kube::{self, ApiServer};

/// The features of `slipring` that are sources of addresses; each has a test of that name. Packages have them all.
pub(crate) const SOURCES: [&str; 4] = ["etcd", "kubernetes", "libp2p", "zookeeper"];
/// The feature with the tests that need a real kube-apiserver.
const KUBE_APISERVER_TEST: &str = "slipring-discovery/kube-apiserver-test";

/// Tests the discovery sources that the default build leaves out, and real nodes that find each other with
/// them. Afterwards, the binary for tests has every source.
pub(crate) fn run() -> Result<Tally> {
    tools::servers()?;
    let apiserver = kube::apiserver()?;
    // All packages at once, so that their dependencies are compiled once.
    let packages = [
        "test",
        "--package",
        "slipring-discovery",
        "--package",
        "slipring-transport",
        "--package",
        "slipring",
    ];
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
    let mut tally = tests("cargo", &line, &variables)?;
    let over_libp2p = ["tests/e2e/over_libp2p.py".to_owned()];
    tally.add(&e2e::run_with(&build::path_for_tests("slipring"), &over_libp2p, &[])?);
    if let ApiServer::Missing { why } = apiserver {
        tally.skip(1, &format!("kube-apiserver is not installed: {why}"));
    }
    Ok(tally)
}

/// Fails if a binary lacks a source.
pub(crate) fn check_binary(binary: &Path) -> Result<()> {
    for source in SOURCES {
        // Only a source that is built in knows its options. The node refuses this one, and so contacts nothing.
        let (folder, location) = (tempfile::tempdir()?, format!("{source}://?probe=1"));
        let mut start = Command::new(binary);
        start.args([
            "start",
            "--redis-port=0",
            "--http-port=0",
            "--peer-port=0",
            "--join",
            &location,
            "--data",
        ]);
        let done = start.arg(folder.path().join("data")).output();
        let done = done.with_context(|| format!("cannot run {}", binary.display()))?;
        let refusal = String::from_utf8_lossy(&done.stderr);
        ensure!(
            refusal.contains("no option \"probe\""),
            "{} lacks the source {source}: {refusal}",
            binary.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use xtask::shell::root;

    use super::SOURCES;

    fn read(file: &str) -> String {
        std::fs::read_to_string(root().join(file)).expect("a file of the repository")
    }

    /// The sorted names of the features in a manifest that have `start` first in their lists.
    fn features(manifest: &str, start: &str) -> Vec<String> {
        let text = read(manifest);
        let entries = text.lines().filter_map(|line| line.split_once(" = [\""));
        let mut names: Vec<_> =
            entries.filter(|(_, list)| list.starts_with(start)).map(|(name, _)| name.to_owned()).collect();
        names.sort();
        names
    }

    #[test]
    fn packages_have_every_source() {
        let mut optional = features("crates/system/discovery/Cargo.toml", "dep:");
        // Only `slipring-core` can do without these two.
        optional.retain(|name| name != "dns" && name != "registries");
        assert_eq!(optional, SOURCES);
        assert_eq!(features("crates/slipring/Cargo.toml", "slipring-core/"), SOURCES);
        let container = read("packaging/container/Dockerfile");
        assert!(container.contains(&format!("\nARG FEATURES={}\n", SOURCES.join(","))));
        assert!(container.contains("--features \"$FEATURES\""));
    }
}
