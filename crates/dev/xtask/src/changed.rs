//! Selects the steps that a set of changed files can affect. The selection is pure.
//!
//! Invariant: when in doubt, it selects more. An unknown file selects the whole usual run, and a crate of the binary selects
//! all end-to-end files unless [`FEATURE_CRATES`] narrows it.

use std::collections::BTreeSet;
use std::path::Path;

use xtask::build::SIMULATOR;
use xtask::workspace::Package;

use crate::e2e::Selection;
use crate::lint::Language;
use crate::step::{PRODUCT, Step};
use crate::subjects::{self, Modules};
use crate::{parts, suite};

/// The crates that serve one feature. Each selects the end-to-end files in which a word begins with one of its keywords.
const FEATURE_CRATES: &[(&str, &[&str])] = &[
    ("slipring-backup", &["backup"]),
    ("slipring-blobs", &["blob"]),
    ("slipring-catalog", &["blob"]),
    ("slipring-coordination", &["limiter", "envoy", "throttle", "lock", "txn", "transaction"]),
    ("slipring-federation", &["federation", "regions", "names", "global"]),
    ("slipring-interchange", &["export", "rdb", "sources"]),
    ("slipring-logs", &["audit", "logs"]),
    ("slipring-logstore", &["audit", "logs"]),
    ("slipring-names", &["federation", "regions", "names"]),
    ("slipring-queue", &["queue"]),
    ("slipring-s3", &["s3"]),
    ("slipring-scripts", &["script", "eval", "fcall"]),
    ("slipring-snapshot", &["export", "rdb", "backup"]),
    ("slipring-telemetry", &["otlp", "otel", "trace"]),
];

/// These tests walk through all commands, routes, settings, metrics or stored data, so every feature affects them.
const CROSS_CUTTING: [&str; 6] = [
    "test_browsers",
    "test_chart_settings",
    "test_commands",
    "test_formats",
    "test_monitoring",
    "test_users",
];

/// Something that reads a file, and that neither Cargo's graph nor Python's imports show.
enum Reader {
    Step(Step),
    /// The tests of a package.
    Package(&'static str),
    /// A module of the end-to-end tests.
    Module(&'static str),
    /// A part of the full run.
    Part(&'static str),
}

/// The beginnings of paths, and their readers. Every matching row applies.
const READERS: &[(&str, &[Reader])] = &[
    (".cargo/mutants.toml", &[]),
    (
        ".github/workflows/",
        &[
            Reader::Step(Step::Lint(Language::Workflow)),
            Reader::Module("test_features"),
            Reader::Module("test_workflows"),
        ],
    ),
    ("CHANGELOG.md", &[Reader::Module("test_releases")]),
    ("CONTRIBUTING.md", &[Reader::Module("test_features")]),
    ("README.md", &[Reader::Module("test_first_day")]),
    ("biome.json", &[Reader::Step(Step::Lint(Language::Web))]),
    ("book.toml", &[Reader::Step(Step::Book)]),
    ("clippy.toml", &[Reader::Step(Step::Clippy)]),
    ("crates/dev/history/", &[Reader::Part("histories")]),
    (
        "crates/dev/xtask/src/release.rs",
        &[Reader::Package("slipring-last-release"), Reader::Module("manual")],
    ),
    ("crates/slipring/tests/", &[Reader::Module("test_features")]),
    ("crates/slipring/tests/sources.rs", &[Reader::Step(Step::ClippyAllFeatures), Reader::Part("sources")]),
    ("crates/system/discovery/", &[Reader::Step(Step::ClippyAllFeatures), Reader::Part("sources")]),
    ("crates/system/storage/tests/power/power.c", &[Reader::Module("test_storage")]),
    ("crates/system/transport/src/p2p.rs", &[Reader::Step(Step::ClippyAllFeatures), Reader::Part("sources")]),
    ("deny.toml", &[Reader::Step(Step::Licences)]),
    ("docs/", &[Reader::Step(Step::Book)]),
    ("docs/kubernetes-role.yaml", &[Reader::Module("test_packaging"), Reader::Part("sources")]),
    (
        "docs/monitoring/",
        &[
            Reader::Module("test_alerts"),
            Reader::Module("test_first_day"),
            Reader::Module("test_monitoring"),
            Reader::Module("test_chart_settings"),
        ],
    ),
    ("docs/operate/kubernetes.md", &[Reader::Module("test_chart_recipes")]),
    ("docs/reference/limits.md", &[Reader::Step(Step::Interfaces)]),
    ("docs/reference/metrics.md", &[Reader::Step(Step::Interfaces)]),
    ("docs/reference/redis-commands.md", &[Reader::Package(PRODUCT)]),
    ("docs/reference/settings.md", &[Reader::Step(Step::Interfaces)]),
    ("docs/start/", &[Reader::Module("test_first_day")]),
    ("docs/start/first-program.md", &[Reader::Module("test_first_program")]),
    ("docs/start/install.md", &[Reader::Module("test_containers"), Reader::Module("test_packaging")]),
    ("docs/use/auctions.md", &[Reader::Module("test_tutorial"), Reader::Part("library")]),
    ("docs/use/cluster-api.md", &[Reader::Step(Step::DocExamples)]),
    ("docs/use/entities.md", &[Reader::Step(Step::DocExamples)]),
    ("docs/use/library.md", &[Reader::Step(Step::DocExamples)]),
    ("docs/use/merging.md", &[Reader::Package("slipring-merges")]),
    ("docs/use/transports.md", &[Reader::Step(Step::DocExamples)]),
    ("docs/use/tutorial.md", &[Reader::Module("test_tutorial"), Reader::Part("library")]),
    ("examples/auctions/", &[Reader::Module("test_tutorial"), Reader::Part("library")]),
    ("examples/tickets/", &[Reader::Module("test_tutorial"), Reader::Part("library")]),
    ("fuzz/", &[Reader::Step(Step::Tidy), Reader::Step(Step::ClippyOtherWorkspaces), Reader::Part("fuzz")]),
    ("packaging/", &[Reader::Module("packagers"), Reader::Module("test_releases"), Reader::Package("xtask")]),
    (
        "proto/",
        &[Reader::Step(Step::Interfaces), Reader::Module("test_grpc"), Reader::Module("test_browsers")],
    ),
    ("ruff.toml", &[Reader::Step(Step::Lint(Language::Python))]),
    ("rustfmt.toml", &[Reader::Step(Step::Format)]),
    ("tests/apps/", &[Reader::Part("apps")]),
    ("tests/azurite/", &[Reader::Module("test_backup_services")]),
    ("tests/clients/", &[Reader::Module("matrix"), Reader::Part("clients")]),
    ("tests/dashboard/", &[Reader::Step(Step::Lint(Language::Web)), Reader::Module("dashboard")]),
    ("tests/e2e/alerts_test.yaml", &[Reader::Module("test_alerts"), Reader::Module("test_monitoring")]),
    ("tests/e2e/applications.py", &[Reader::Part("apps")]),
    ("tests/e2e/auction_drill.py", &[Reader::Part("library")]),
    ("tests/e2e/failing_clock.c", &[Reader::Part("e2e-monitoring")]),
    ("tests/e2e/features.txt", &[Reader::Module("test_features")]),
    ("tests/e2e/linearizable.py", &[Reader::Part("histories")]),
    ("tests/e2e/over_libp2p.py", &[Reader::Part("sources")]),
    ("tests/e2e/plain_", &[Reader::Part("histories")]),
    ("tests/e2e/recording.py", &[Reader::Part("histories")]),
    ("tests/e2e/s3_sdks.py", &[Reader::Part("apps")]),
    ("tests/e2e/sentinel_clients.py", &[Reader::Part("clients")]),
    ("tests/e2e/round_trip_drill.py", &[Reader::Part("apps")]),
    ("tests/e2e/sentinel_drill.py", &[Reader::Part("apps")]),
    ("tests/e2e/sentinel_servers.py", &[Reader::Part("apps"), Reader::Part("clients")]),
    ("tests/e2e/slow.txt", &[Reader::Module("conftest"), Reader::Package("xtask")]),
    ("tests/e2e/slow_disk.c", &[Reader::Part("e2e-overload"), Reader::Module("test_formats")]),
    ("tests/e2e/soak", &[Reader::Part("soak")]),
    ("tests/e2e/storm", &[Reader::Part("histories")]),
    // These two check that each file has a subject, and that each feature has a test.
    ("tests/e2e/test_", &[Reader::Package("xtask"), Reader::Module("test_features")]),
    ("tests/e2e/tutorial_drill.py", &[Reader::Part("library")]),
    ("tests/e2e/upgrading.py", &[Reader::Part("upgrade")]),
    ("tests/e2e/upgrading_regions.py", &[Reader::Part("upgrade")]),
    ("tests/formats/", &[Reader::Module("formats"), Reader::Module("test_backup")]),
    ("tests/logcheck/", &[Reader::Module("audit_logs")]),
    ("tests/porcupine/", &[Reader::Part("histories")]),
];

/// What to run after a change.
pub(crate) struct Plan {
    /// The steps, with the tests nearest to the change first.
    pub(crate) steps: Vec<Step>,
    /// The files that may affect anything. If there is one, `steps` includes the whole usual run.
    pub(crate) unknown_files: Vec<String>,
    /// The parts of the full run with more tests of the changed files. They are too slow to run unasked.
    pub(crate) related_parts: BTreeSet<String>,
}

/// The direct effects of the changed files.
#[derive(Default)]
struct Changes<'a> {
    /// The packages with any changed input.
    tested: BTreeSet<&'a str>,
    /// The packages with a change that their dependants can see.
    rebuilt: BTreeSet<&'a str>,
    /// The end-to-end modules that changed themselves.
    edited_modules: BTreeSet<&'a str>,
    /// The end-to-end modules that read a changed file.
    reading_modules: BTreeSet<&'a str>,
    checks: Vec<Step>,
    unknown_files: Vec<String>,
    related_parts: BTreeSet<String>,
}

impl<'a> Changes<'a> {
    fn add(&mut self, file: &'a str, packages: &'a [Package]) {
        let rows: Vec<_> = READERS.iter().filter(|(start, _)| file.starts_with(start)).collect();
        for reader in rows.iter().flat_map(|(_, readers)| *readers) {
            match reader {
                Reader::Step(step) => self.checks.push(step.clone()),
                Reader::Package(name) => _ = self.tested.insert(name),
                Reader::Module(name) => _ = self.reading_modules.insert(name),
                Reader::Part(name) => _ = self.related_parts.insert((*name).to_owned()),
            }
        }
        self.checks.extend(Language::of(file).map(Step::Lint));

        if file.ends_with(".md") {
            self.checks.push(Step::Book);
        } else if let Some(package) =
            packages.iter().find(|package| Path::new(file).starts_with(&package.folder))
        {
            self.add_package_file(Path::new(file), package);
        } else if let Some(module) = file.strip_prefix("tests/e2e/").and_then(|name| name.strip_suffix(".py"))
        {
            self.edited_modules.insert(module);
        } else if rows.is_empty() {
            self.unknown_files.push(file.to_owned());
        }
    }

    fn add_package_file(&mut self, file: &Path, package: &'a Package) {
        self.tested.insert(&package.name);
        let is_test = ["tests", "benches"].iter().any(|folder| file.starts_with(package.folder.join(folder)));
        if !is_test {
            self.rebuilt.insert(&package.name);
        }
        if package.tests.iter().any(|target| target.is_slow) {
            self.related_parts.insert(parts::slow_part_name(package));
        }
        self.checks.extend(suite::TIDY);
        self.checks.extend([Step::Format, Step::Clippy]);
        if file.ends_with("Cargo.toml") {
            self.checks.extend([Step::Licences, Step::CratePackages]);
        }
    }
}

/// Plans the tests of `files`, which are paths from the root.
pub(crate) fn plan(files: &[String], packages: &[Package], modules: &Modules) -> Plan {
    let mut changes = Changes::default();
    for file in files {
        changes.add(file, packages);
    }

    // An edited test file also runs its slow tests: the edit may be in one of them.
    let edited = test_modules(&changes.edited_modules, modules);
    let mut wanted = Vec::new();
    if !edited.is_empty() {
        wanted.push(Step::EndToEndFiles { modules: edited.clone(), selection: Selection::All });
    }
    if changes.unknown_files.is_empty() {
        wanted.extend(crate_tests(&changes, packages));
        let mut affected = test_modules(&affected_modules(&changes, packages, modules), modules);
        affected.retain(|module| !edited.contains(module));
        if affected.iter().eq(modules.keys().filter(|module| subjects::is_test(module))) {
            wanted.push(Step::EndToEnd);
        } else if !affected.is_empty() {
            wanted.push(Step::EndToEndFiles { modules: affected, selection: Selection::Quick });
        }
    } else {
        wanted.extend(suite::plan());
    }
    wanted.extend(changes.checks);

    let mut steps = Vec::new();
    for step in wanted {
        if !steps.contains(&step) {
            steps.push(step);
        }
    }
    Plan { steps, unknown_files: changes.unknown_files, related_parts: changes.related_parts }
}

/// The tests of the changed packages, and then the tests of their dependants.
fn crate_tests(changes: &Changes, packages: &[Package]) -> Vec<Step> {
    let rebuilt = with_dependants(changes.rebuilt.clone(), packages);
    let users = packages.iter().filter(|package| rebuilt.iter().any(|name| package.uses(name)));
    let users: BTreeSet<&str> = users.map(|package| package.name.as_str()).collect();

    let mut steps = Vec::new();
    for group in [&changes.tested, &(&users - &changes.tested)] {
        let names: Vec<String> =
            group.iter().filter(|name| **name != SIMULATOR).map(ToString::to_string).collect();
        if !names.is_empty() {
            steps.push(Step::PackageTests(names));
        }
        if group.contains(SIMULATOR) {
            steps.extend(suite::simulations());
        }
    }
    if rebuilt.contains(PRODUCT) {
        steps.push(Step::DocExamples);
    }
    if [PRODUCT, "slipring-interfaces"].iter().any(|name| rebuilt.contains(name)) {
        steps.push(Step::Interfaces);
    }
    steps
}

/// The end-to-end modules that use a changed module, a changed file, or a changed crate of the binary.
fn affected_modules<'a>(
    changes: &Changes<'a>,
    packages: &[Package],
    modules: &'a Modules,
) -> BTreeSet<&'a str> {
    let all = || modules.keys().map(String::as_str).collect();
    let mut affected = with_importers(&changes.edited_modules | &changes.reading_modules, modules);
    // Pytest gives the fixtures of this module to all files, without an import.
    if affected.contains("conftest") {
        return all();
    }
    for name in &changes.rebuilt {
        let dependants = with_dependants(BTreeSet::from([*name]), packages);
        if !dependants.contains(PRODUCT) {
            continue;
        }
        if !FEATURE_CRATES.iter().any(|(feature, _)| feature == name) {
            return all();
        }
        affected.extend(CROSS_CUTTING);
        let features = FEATURE_CRATES.iter().filter(|(feature, _)| dependants.contains(feature));
        for keyword in features.flat_map(|(_, keywords)| *keywords) {
            let matching = modules.iter().filter(|(_, source)| mentions(source, keyword));
            affected.extend(matching.map(|(module, _)| module.as_str()));
        }
    }
    affected
}

/// The modules among `names` that exist and that pytest collects.
fn test_modules(names: &BTreeSet<&str>, modules: &Modules) -> Vec<String> {
    modules
        .keys()
        .filter(|module| subjects::is_test(module) && names.contains(module.as_str()))
        .cloned()
        .collect()
}

fn with_dependants<'a>(mut found: BTreeSet<&'a str>, packages: &'a [Package]) -> BTreeSet<&'a str> {
    let mut pending = Vec::from_iter(found.clone());
    while let Some(name) = pending.pop() {
        for package in packages {
            if package.dependencies.iter().any(|dependency| dependency == name) && found.insert(&package.name)
            {
                pending.push(&package.name);
            }
        }
    }
    found
}

fn with_importers<'a>(mut found: BTreeSet<&'a str>, modules: &'a Modules) -> BTreeSet<&'a str> {
    let mut pending = Vec::from_iter(found.clone());
    while let Some(name) = pending.pop() {
        for (module, source) in modules {
            if imports(source, name) && found.insert(module) {
                pending.push(module);
            }
        }
    }
    found
}

fn imports(source: &str, module: &str) -> bool {
    source.lines().any(|line| match line.trim_start().split_once(' ') {
        Some(("from", rest)) => rest.split(' ').next() == Some(module),
        Some(("import", rest)) => rest.split([' ', ',']).any(|name| name == module),
        _ => false,
    })
}

fn mentions(source: &str, keyword: &str) -> bool {
    let source = source.to_ascii_lowercase();
    source.match_indices(keyword).any(|(start, _)| !source.split_at(start).0.ends_with(char::is_alphanumeric))
}

#[cfg(test)]
mod tests;
