//! The end-to-end files, grouped by subject. Each subject is small enough for one part of the full run.
//!
//! Invariant: each subject has a quick test, so the usual run covers all of them.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;

/// The folder of the end-to-end tests.
pub(crate) const FOLDER: &str = "tests/e2e";

/// Each subject with its files, without `test_` and `.py`.
const SUBJECTS: &[(&str, &str)] = &[
    (
        "redis",
        "batches blocking redelivery channels collection_events command_table later_commands redis_conf redis_tools commands differential entrances event_delivery \
         key_events large_requests long_scripts many_keys merging random_scripts redis_reports scan scripts server_state tracking \
         conversion databases noloop transactions turns types unix_socket",
    ),
    (
        "clients",
        "announced cli clients cluster_clients command_line other_releases first_program last_release matrix nearest programs progress_bars sentinel sidecar tutorial views",
    ),
    (
        "http",
        "acks compatibility_routes crustyring envoy features grpc http input limiter locks logs partial_writes profiles queues releases",
    ),
    ("forming", "discovery forming founding"),
    ("membership", "addresses cluster_settings membership"),
    ("recovery", "recover"),
    ("rebalancing", "coordinators copies move_sizes moving placing splitting"),
    ("healing", "healing rejoining"),
    ("replacement", "recovering replace_self replacing returning"),
    ("restarts", "clone copied_directories rivals rolling stop_advice stops"),
    ("clocks", "clocks leases order"),
    (
        "replication",
        "conflicts exchanges expiry faults flushing half_alive history pauses purge serving_alone sloppy soak_checkers",
    ),
    (
        "strong",
        "across_shards feed growing_by_default shard_splits together serializable backlogs conditional_transactions failover splices long_strings strong leader_leases strong_eviction strong_operation watch watched_keys",
    ),
    ("degraded", "strong_degraded strong_disks"),
    ("replay", "strong_replay"),
    ("federation", "federate federation global regional_apps names rendezvous"),
    ("storage", "bounds churn formats memory_budget sealed storage"),
    ("full-disks", "draining room"),
    ("overload", "connection_rate connections extremes hangs hostile limits overload pipelines quotas"),
    ("security", "browsers forged_gossip join_tokens logins origins reloading tls users"),
    (
        "backups",
        "backup backup_changes backup_clouds backup_credentials backup_gaps backup_limits backup_moments backup_proxy backup_s3 \
         backup_schedule backup_services drill",
    ),
    ("sharded-backups", "backup_across_shards"),
    ("imports", "cluster_import export import live_export live_import sentinel_import"),
    ("operator", "operator rewind"),
    ("defaults", "defaults"),
    (
        "blobs",
        "blob_disks blob_faults blobs credits key_history log_history s3 s3_browser s3_forms s3_input s3_dialects s3_lifecycle s3_programs s3_web",
    ),
    (
        "monitoring",
        "alerts dashboard dashboard_data explorer incidents inspect key_usage monitoring on_call openapi otlp traces",
    ),
    ("packaging", "chart_recipes chart_settings containers first_day kubernetes packaging workflows"),
];

/// The source of each Python module in [`FOLDER`], by its name.
pub(crate) type Modules = BTreeMap<String, String>;

/// The names of all subjects.
pub(crate) fn all() -> impl Iterator<Item = &'static str> {
    SUBJECTS.iter().map(|(subject, _)| *subject)
}

/// Reads the modules of a checkout.
pub(crate) fn modules(checkout: &Path) -> Result<Modules> {
    let mut modules = Modules::new();
    for entry in std::fs::read_dir(checkout.join(FOLDER))? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".py") {
            modules.insert(name.to_owned(), std::fs::read_to_string(entry.path())?);
        }
    }
    Ok(modules)
}

/// Whether pytest collects a module by itself.
pub(crate) fn is_test(module: &str) -> bool {
    module.starts_with("test_")
}

/// The path of a module, from the root.
pub(crate) fn path(module: &str) -> String {
    format!("{FOLDER}/{module}.py")
}

/// The paths of the test files of a subject.
pub(crate) fn files(subject: &str, modules: &Modules) -> Vec<String> {
    modules.keys().filter(|module| subject_of(module) == Some(subject)).map(|module| path(module)).collect()
}

fn subject_of(module: &str) -> Option<&'static str> {
    let topic = module.strip_prefix("test_")?;
    let (subject, _) = SUBJECTS.iter().find(|(_, topics)| topics.split(' ').any(|listed| listed == topic))?;
    Some(subject)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use xtask::shell::root;

    use super::*;

    #[test]
    fn table_lists_each_test_file_once() -> Result<()> {
        let mut unlisted = modules(&root())?;
        for topic in SUBJECTS.iter().flat_map(|(_, topics)| topics.split(' ')) {
            assert!(unlisted.remove(&format!("test_{topic}")).is_some(), "{topic} is gone or listed twice");
        }
        let unlisted: Vec<_> = unlisted.keys().filter(|module| is_test(module)).collect();
        assert!(unlisted.is_empty(), "add to a subject in subjects.rs: {unlisted:?}");
        Ok(())
    }

    #[test]
    fn each_subject_has_a_quick_test() -> Result<()> {
        let slow = std::fs::read_to_string(root().join(FOLDER).join("slow.txt"))?;
        let slow: BTreeSet<&str> = slow.lines().collect();
        let mut lacking: BTreeSet<&str> = all().collect();
        for (module, source) in modules(&root())? {
            let tests = source.lines().filter_map(|line| line.strip_prefix("def test_")?.split_once('('));
            let mut names = tests.map(|(name, _)| format!("{module}.py::test_{name}"));
            if let Some(subject) = subject_of(&module)
                && names.any(|name| !slow.contains(name.as_str()))
            {
                lacking.remove(subject);
            }
        }
        assert!(
            lacking.is_empty(),
            "slow.txt has all tests of {lacking:?}, so CI runs none; add a quick one"
        );
        Ok(())
    }
}
