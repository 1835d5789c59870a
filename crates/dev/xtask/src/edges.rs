//! The allowed dependencies between crates.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, bail};
use serde_json::Value;

use xtask::build::SAME_FEATURES;
use xtask::shell::output;

use crate::crates;

/// Every crate and its allowed dependencies. Arrows point up this table only.
const EDGES: &[(&str, &[&str])] = &[
    ("slipring-input", &[]),
    ("slipring-model", &[]),
    ("slipring-formats", &[]),
    ("slipring-interchange", &["model", "formats", "service"]),
    ("slipring-ring", &["model"]),
    ("slipring-membership", &["model"]),
    ("slipring-service", &["model"]),
    ("slipring-replication", &["model", "ring", "service"]),
    ("slipring-wire", &["model", "ring", "service", "replication"]),
    ("slipring-shard", &["model"]),
    ("slipring-names", &[]),
    ("slipring-oracle", &[]),
    ("slipring-tlog", &[]),
    ("slipring-logstore", &["model", "service", "tlog"]),
    ("slipring-kv", &["model", "formats", "service"]),
    ("slipring-types", &["model", "resp", "formats", "service", "kv"]),
    ("slipring-erasure", &["model"]),
    ("slipring-catalog", &["model", "service", "erasure", "types"]),
    ("slipring-scripts", &["resp"]),
    ("slipring-txn", &["model", "service"]),
    ("slipring-limiter", &["input", "model", "service"]),
    ("slipring-lock", &["model", "service"]),
    ("slipring-queue", &["interchange", "model", "service"]),
    ("slipring-acceptor", &["names", "service"]),
    ("slipring-clients", &["model", "tasks"]),
    ("slipring-accounts", &["model", "tasks"]),
    ("slipring-resp", &["model"]),
    ("slipring-tasks", &[]),
    ("slipring-security", &["input", "model", "tasks"]),
    ("slipring-storage", &["model", "tasks", "security"]),
    ("slipring-transport", &["model", "wire", "tasks", "security"]),
    ("slipring-raft", &["model", "tasks"]),
    ("slipring-consensus", &["model", "ring", "raft", "tasks"]),
    ("slipring-http-client", &[]),
    ("slipring-discovery", &["http-client", "input", "model", "tasks", "security"]),
    ("slipring-replica", &["clients", "model", "ring", "service", "replication", "storage", "tasks"]),
    ("slipring-samples", &["model", "ring", "storage", "replica"]),
    (
        "slipring-peering",
        &["model", "ring", "membership", "wire", "storage", "security", "transport", "discovery", "tasks"],
    ),
    ("slipring-traces", &["model", "tasks", "peering"]),
    (
        "slipring-requests",
        &[
            "clients",
            "traces",
            "model",
            "ring",
            "accounts",
            "service",
            "replication",
            "wire",
            "tasks",
            "storage",
            "transport",
            "consensus",
            "replica",
            "peering",
        ],
    ),
    (
        "slipring-shards",
        &[
            "model", "ring", "service", "shard", "types", "queue", "wire", "tasks", "storage", "accounts",
            "replica", "requests",
        ],
    ),
    (
        "slipring-repair",
        &[
            "types",
            "shards",
            "model",
            "ring",
            "service",
            "replication",
            "wire",
            "storage",
            "consensus",
            "replica",
            "peering",
            "requests",
            "tasks",
        ],
    ),
    (
        "slipring-bootstrap",
        &[
            "model",
            "tasks",
            "ring",
            "membership",
            "wire",
            "storage",
            "security",
            "transport",
            "consensus",
            "discovery",
            "peering",
        ],
    ),
    (
        "slipring-channels",
        &["model", "accounts", "service", "wire", "clients", "peering", "requests", "tasks"],
    ),
    (
        "slipring-node",
        &[
            "interchange",
            "shards",
            "clients",
            "traces",
            "model",
            "ring",
            "accounts",
            "membership",
            "service",
            "wire",
            "storage",
            "security",
            "transport",
            "consensus",
            "discovery",
            "tasks",
            "replica",
            "peering",
            "requests",
            "repair",
            "bootstrap",
            "channels",
        ],
    ),
    (
        "slipring-redis",
        &[
            "model",
            "formats",
            "ring",
            "service",
            "resp",
            "kv",
            "types",
            "scripts",
            "tasks",
            "transport",
            "node",
        ],
    ),
    ("slipring-http", &["input", "model", "ring", "service", "tasks", "transport", "discovery", "node"]),
    ("slipring-federation", &["model", "ring", "service", "names", "acceptor", "tasks", "discovery", "node"]),
    (
        "slipring-logs",
        &[
            "model",
            "ring",
            "service",
            "tlog",
            "logstore",
            "interchange",
            "queue",
            "tasks",
            "node",
            "federation",
        ],
    ),
    ("slipring-blobs", &["model", "ring", "service", "erasure", "catalog", "tasks", "node", "logs"]),
    (
        "slipring-backup",
        &[
            "model",
            "tasks",
            "formats",
            "interchange",
            "ring",
            "service",
            "security",
            "http-client",
            "node",
            "blobs",
        ],
    ),
    (
        "slipring-apps",
        &[
            "interchange",
            "ring",
            "http-client",
            "federation",
            "logs",
            "blobs",
            "input",
            "model",
            "service",
            "kv",
            "txn",
            "types",
            "limiter",
            "lock",
            "queue",
            "tasks",
            "node",
            "http",
            "resp",
            "redis",
        ],
    ),
    ("slipring-s3", &["model", "tasks", "node", "http", "blobs"]),
    ("slipring-telemetry", &["model", "http-client", "tasks", "node"]),
    ("slipring-client", &["input", "resp", "accounts", "security", "discovery"]),
    (
        "slipring-transfer",
        &["input", "model", "formats", "interchange", "service", "queue", "security", "client"],
    ),
    (
        "slipring-server",
        &[
            "input",
            "model",
            "client",
            "http-client",
            "transfer",
            "ring",
            "service",
            "resp",
            "storage",
            "tasks",
            "security",
            "transport",
            "discovery",
            "node",
            "redis",
            "http",
            "apps",
            "backup",
            "s3",
            "telemetry",
        ],
    ),
    (
        "slipring",
        &[
            "model",
            "ring",
            "service",
            "storage",
            "security",
            "transport",
            "discovery",
            "node",
            "redis",
            "http",
            "apps",
            "server",
        ],
    ),
    ("slipring-example-embedded", &[]),
    (
        "slipring-sim",
        &[
            "model",
            "ring",
            "membership",
            "service",
            "replication",
            "wire",
            "storage",
            "security",
            "transport",
            "consensus",
            "discovery",
            "node",
            "kv",
            "limiter",
            "lock",
            "queue",
            "redis",
            "names",
            "oracle",
            "federation",
            "logs",
            "blobs",
        ],
    ),
    ("slipring-example-scores", &["service"]),
    ("slipring-example-leaderboard", &[]),
    ("slipring-harness", &["model", "ring", "storage", "node", "sim"]),
    ("slipring-merges", &["model", "formats", "service", "oracle", "kv", "types", "storage", "replica"]),
    ("slipring-features", &["sim"]),
    ("xtask", &[]),
    ("slipring-code-speed", &[]),
    ("slipring-bench", &["code-speed"]),
    ("slipring-interfaces", &[]),
];

/// Fails on a crate or a dependency that the table does not have.
pub(crate) fn check() -> Result<()> {
    let metadata: Value =
        serde_json::from_str(&output("cargo", &["metadata", "--no-deps", "--format-version", "1"])?)?;
    let mut wrong = Vec::new();
    let list =
        |value: &Value, name: &str| value.get(name).and_then(Value::as_array).cloned().unwrap_or_default();
    let text =
        |value: &Value, name: &str| value.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
    let crates = crates::all()?;
    let rank =
        |path: &str| crates.iter().find(|one| Path::new(path).starts_with(&one.folder)).map(|one| one.rank);
    for package in list(&metadata, "packages") {
        let name = text(&package, "name");
        let Some((_, allowed)) = EDGES.iter().find(|(known, _)| *known == name) else {
            wrong.push(format!("{name} is not in the table of crates"));
            continue;
        };
        for dependency in list(&package, "dependencies") {
            let target = text(&dependency, "name");
            let is_normal = dependency.get("kind").is_none_or(Value::is_null);
            if let Some(short) = target.strip_prefix("slipring-").filter(|_| is_normal)
                && !allowed.contains(&short)
            {
                wrong.push(format!("{name} must not depend on {target}"));
            }
            let own = rank(&text(&package, "manifest_path"));
            if is_normal && own.is_some() && rank(&text(&dependency, "path")) > own {
                wrong.push(format!("{name} must not depend on {target}, which is in a later group"));
            }
        }
    }
    if wrong.is_empty() {
        Ok(())
    } else {
        bail!("the crates are not as docs/develop/architecture.md draws them:\n  {}", wrong.join("\n  "))
    }
}

/// Fails if the package for features selects fewer than the workspace, so that a single package would compile libraries again.
pub(crate) fn check_features() -> Result<()> {
    let libraries = |packages: &str| -> Result<BTreeSet<String>> {
        let tree = output(
            "cargo",
            &["tree", packages, "--edges=normal,build,dev", "--prefix=none", "--format={p} {f}"],
        )?;
        let lines = tree.lines().filter(|line| !line.starts_with("slipring") && !line.starts_with("xtask"));
        let lines = lines.filter(|line| !line.is_empty());
        Ok(lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
    };
    let missing: Vec<_> = libraries("--workspace")?.difference(&libraries(SAME_FEATURES)?).cloned().collect();
    if !missing.is_empty() {
        bail!("add to the dependencies of crates/dev/features:\n  {}", missing.join("\n  "));
    }
    Ok(())
}
