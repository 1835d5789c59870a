//! The allowed dependencies between crates.

use anyhow::{Result, bail};
use serde_json::Value;

use crate::shell::output;

/// Every crate and its allowed dependencies. Arrows point up this table only.
const EDGES: &[(&str, &[&str])] = &[
    ("slipring-model", &[]),
    ("slipring-ring", &["model"]),
    ("slipring-membership", &["model"]),
    ("slipring-service", &["model"]),
    ("slipring-replication", &["model", "ring", "service"]),
    ("slipring-wire", &["model", "ring", "service", "replication"]),
    ("slipring-accounts", &["model"]),
    ("slipring-resp", &["model"]),
    ("slipring-tasks", &[]),
    ("slipring-security", &["model"]),
    ("slipring-storage", &["model", "tasks", "security"]),
    ("slipring-transport", &["model", "wire", "tasks", "security"]),
    ("slipring-raft", &["model", "tasks"]),
    ("slipring-consensus", &["model", "ring", "raft"]),
    ("slipring-discovery", &["model"]),
    ("slipring-replica", &["model", "ring", "service", "replication", "storage", "tasks"]),
    ("slipring-samples", &["model", "ring", "storage", "replica"]),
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
        "slipring-repair",
        &[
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
    ("slipring-channels", &["model", "accounts", "service", "wire", "peering", "requests", "tasks"]),
    (
        "slipring-node",
        &[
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
    ("slipring-redis", &["model", "ring", "service", "resp", "tasks", "transport", "node"]),
    ("slipring-http", &["model", "ring", "service", "tasks", "transport", "discovery", "node"]),
    ("slipring-apps", &["model", "service", "node", "http"]),
    ("slipring-telemetry", &["discovery", "node"]),
    (
        "slipring-server",
        &[
            "model",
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
            "apps",
            "redis",
        ],
    ),
    ("slipring-example-scores", &["service"]),
    ("slipring-example-leaderboard", &[]),
    ("slipring-harness", &["model", "ring", "storage", "node", "sim"]),
    ("xtask", &["sim"]),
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
        }
    }
    if wrong.is_empty() {
        Ok(())
    } else {
        bail!("the crates are not as ARCHITECTURE.md draws them:\n  {}", wrong.join("\n  "))
    }
}
