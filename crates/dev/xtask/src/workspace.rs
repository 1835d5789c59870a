//! The packages of the workspace, as `cargo metadata` describes them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::shell::output;

/// A member of the workspace.
pub struct Package {
    /// The name in its manifest.
    pub name: String,
    /// Its folder, from the root of the workspace.
    pub folder: PathBuf,
    /// The packages that its library and programs use.
    pub dependencies: Vec<String>,
    /// The packages that only its tests use.
    pub dev_dependencies: Vec<String>,
    /// The names of its features.
    pub features: Vec<String>,
    /// Its integration tests.
    pub tests: Vec<TestTarget>,
}

/// A program of integration tests.
pub struct TestTarget {
    /// The name for `cargo test --test`.
    pub name: String,
    /// Whether its manifest keeps it out of `cargo test`, with `test = false`.
    pub is_slow: bool,
    /// Whether it compiles only with optional features.
    pub needs_features: bool,
}

impl Package {
    /// Whether the package or its tests depend directly on the package `name`.
    pub fn uses(&self, name: &str) -> bool {
        self.dependencies.iter().chain(&self.dev_dependencies).any(|dependency| dependency == name)
    }
}

/// All members of the workspace.
pub fn packages() -> Result<Vec<Package>> {
    let metadata = output("cargo", &["metadata", "--no-deps", "--format-version=1"])?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let root = text(&metadata, "workspace_root");
    list(&metadata, "packages").iter().map(|value| package(value, root)).collect()
}

fn package(value: &Value, root: &str) -> Result<Package> {
    let manifest = Path::new(text(value, "manifest_path")).strip_prefix(root)?;
    let tests = list(value, "targets").iter().filter(|target| list(target, "kind") == ["test"]);
    let features = value.get("features").and_then(Value::as_object);
    let mut package = Package {
        name: text(value, "name").to_owned(),
        folder: manifest.parent().context("a manifest has no folder")?.to_owned(),
        dependencies: Vec::new(),
        dev_dependencies: Vec::new(),
        features: features.into_iter().flat_map(|features| features.keys().cloned()).collect(),
        tests: tests.map(test_target).collect(),
    };
    for dependency in list(value, "dependencies") {
        let name = text(dependency, "name").to_owned();
        match text(dependency, "kind") {
            "dev" => package.dev_dependencies.push(name),
            _ => package.dependencies.push(name),
        }
    }
    Ok(package)
}

fn test_target(value: &Value) -> TestTarget {
    TestTarget {
        name: text(value, "name").to_owned(),
        is_slow: value.get("test") == Some(&Value::Bool(false)),
        needs_features: !list(value, "required-features").is_empty(),
    }
}

fn list<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}
