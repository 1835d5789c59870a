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
    ("slipring-formats", &["model"]),
    ("slipring-service", &["model"]),
    ("slipring-ring", &["model"]),
    ("slipring-membership", &["model"]),
    ("slipring-replication", &["model", "service"]),
    ("slipring-wire", &["model", "service"]),
    ("slipring-interchange", &["formats", "model", "service", "wire"]),
    ("slipring-raft", &["model"]),
    ("slipring-names", &["model", "service"]),
    ("slipring-oracle", &[]),
    ("slipring-logstore", &["model", "service"]),
    ("slipring-kv", &["formats", "model", "service"]),
    ("slipring-types", &["formats", "kv", "model", "service"]),
    ("slipring-catalog", &["model", "service", "types"]),
    ("slipring-scripts", &["formats"]),
    ("slipring-queue", &["model", "service"]),
    ("slipring-tasks", &[]),
    ("slipring-clients", &["model", "tasks"]),
    ("slipring-accounts", &["model", "tasks"]),
    ("slipring-security", &["input", "model", "tasks"]),
    ("slipring-snapshot", &["formats", "model", "security", "service", "types", "wire"]),
    ("slipring-storage", &["model", "security", "tasks"]),
    ("slipring-migrate", &["model", "security", "storage"]),
    ("slipring-transport", &["model", "tasks", "wire", "security"]),
    ("slipring-layout-group", &["model", "ring", "tasks"]),
    ("slipring-http-client", &[]),
    ("slipring-discovery", &["http-client", "input", "model", "security", "tasks"]),
    ("slipring-replica", &["clients", "model", "ring", "service", "replication", "storage", "tasks"]),
    ("slipring-samples", &["model", "ring", "replica", "storage"]),
    (
        "slipring-peering",
        &["model", "ring", "membership", "wire", "storage", "security", "transport", "discovery", "tasks"],
    ),
    (
        "slipring-requests",
        &[
            "model",
            "ring",
            "accounts",
            "service",
            "replication",
            "tasks",
            "wire",
            "storage",
            "transport",
            "layout-group",
            "replica",
            "peering",
            "clients",
        ],
    ),
    (
        "slipring-raft-host",
        &[
            "model", "ring", "service", "raft", "queue", "types", "wire", "tasks", "storage", "accounts",
            "replica", "requests",
        ],
    ),
    (
        "slipring-repair",
        &[
            "model",
            "ring",
            "service",
            "replication",
            "wire",
            "storage",
            "layout-group",
            "replica",
            "peering",
            "requests",
            "raft-host",
            "tasks",
            "types",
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
            "layout-group",
            "discovery",
            "peering",
        ],
    ),
    (
        "slipring-node",
        &[
            "model",
            "ring",
            "membership",
            "accounts",
            "service",
            "queue",
            "wire",
            "storage",
            "security",
            "transport",
            "layout-group",
            "discovery",
            "tasks",
            "replica",
            "peering",
            "clients",
            "requests",
            "raft-host",
            "repair",
            "bootstrap",
        ],
    ),
    (
        "slipring-redis",
        &[
            "security",
            "snapshot",
            "formats",
            "kv",
            "model",
            "ring",
            "scripts",
            "service",
            "types",
            "tasks",
            "node",
            "transport",
        ],
    ),
    (
        "slipring-http",
        &["input", "model", "ring", "service", "discovery", "node", "tasks", "transport", "wire"],
    ),
    ("slipring-federation", &["names", "discovery", "model", "node", "ring", "service", "tasks"]),
    ("slipring-logs", &["federation", "logstore", "model", "node", "queue", "ring", "service", "tasks"]),
    ("slipring-blobs", &["catalog", "logs", "model", "node", "ring", "service", "tasks"]),
    (
        "slipring-backup",
        &[
            "snapshot",
            "blobs",
            "formats",
            "interchange",
            "model",
            "node",
            "ring",
            "security",
            "tasks",
            "service",
        ],
    ),
    ("slipring-coordination", &["model", "service", "input"]),
    (
        "slipring-apps",
        &[
            "http-client",
            "input",
            "blobs",
            "federation",
            "http",
            "interchange",
            "kv",
            "coordination",
            "logs",
            "model",
            "node",
            "queue",
            "redis",
            "formats",
            "ring",
            "service",
            "tasks",
            "types",
        ],
    ),
    ("slipring-s3", &["blobs", "http", "model", "node", "tasks"]),
    ("slipring-telemetry", &["http-client", "model", "node", "tasks"]),
    ("slipring-local", &["input", "security"]),
    (
        "slipring-client",
        &[
            "snapshot",
            "accounts",
            "input",
            "discovery",
            "formats",
            "security",
            "interchange",
            "local",
            "model",
            "queue",
            "service",
        ],
    ),
    (
        "slipring-core",
        &[
            "apps",
            "backup",
            "discovery",
            "formats",
            "http",
            "input",
            "local",
            "migrate",
            "model",
            "node",
            "redis",
            "ring",
            "s3",
            "security",
            "service",
            "storage",
            "tasks",
            "telemetry",
            "transport",
        ],
    ),
    (
        "slipring-server",
        &[
            "client",
            "core",
            "http-client",
            "input",
            "apps",
            "backup",
            "discovery",
            "http",
            "formats",
            "local",
            "migrate",
            "model",
            "node",
            "ring",
            "security",
            "storage",
            "tasks",
        ],
    ),
    ("slipring", &["core", "server"]),
    ("slipring-example-embedded", &["core"]),
    (
        "slipring-sim",
        &[
            "kv",
            "coordination",
            "queue",
            "blobs",
            "layout-group",
            "discovery",
            "federation",
            "formats",
            "logs",
            "redis",
            "membership",
            "model",
            "node",
            "oracle",
            "replication",
            "ring",
            "security",
            "service",
            "snapshot",
            "storage",
            "transport",
            "types",
            "wire",
        ],
    ),
    ("slipring-example-scores", &[]),
    ("slipring-example-leaderboard", &[]),
    ("slipring-example-tickets", &[]),
    ("slipring-example-auctions", &[]),
    ("slipring-history", &["model", "ring", "sim", "storage"]),
    ("slipring-merges", &["formats", "kv", "model", "oracle", "replica", "service", "storage", "types"]),
    ("slipring-features", &["discovery", "sim"]),
    ("xtask", &[]),
    ("slipring-code-speed", &[]),
    ("slipring-bench", &["code-speed"]),
    ("slipring-interfaces", &[]),
    ("slipring-last-release", &["core", "sim"]),
    ("slipring-bench-program", &["core"]),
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
