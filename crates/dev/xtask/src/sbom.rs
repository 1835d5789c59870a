//! The list of all libraries in the binary, in the format of CycloneDX. Scanners look them up in lists of known flaws.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use xtask::shell::output;

/// The package of the binary.
const BINARY: &str = "slipring";
const MANIFEST: &str = "crates/slipring/Cargo.toml";

/// The list for a build with these features for this target.
pub(crate) fn of(features: &str, target: &str) -> Result<String> {
    let choice = ["--filter-platform", target, "--manifest-path", MANIFEST, "--features", features];
    let text = output("cargo", &[&["metadata", "--locked", "--format-version", "1"], &choice[..]].concat())?;
    Ok(serde_json::to_string_pretty(&list(&serde_json::from_str(&text)?)?)?)
}

fn list(metadata: &Value) -> Result<Value> {
    let packages = items(metadata, "/packages");
    let binary = packages.iter().find(|package| text(package, "/name") == BINARY);
    let binary = binary.with_context(|| format!("there is no package {BINARY}"))?;
    let needed = needed(metadata, text(binary, "/id"));
    let others = packages.iter().filter(|package| text(package, "/name") != BINARY);
    let libraries = others.filter(|package| needed.contains_key(text(package, "/id")));
    let edges = needed.iter().map(|(package, needs)| json!({ "ref": package, "dependsOn": needs }));
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": component(binary, "application") },
        "components": libraries.map(|package| component(package, "library")).collect::<Vec<_>>(),
        "dependencies": edges.collect::<Vec<_>>(),
    }))
}

fn component(package: &Value, kind: &str) -> Value {
    let (name, version) = (text(package, "/name"), text(package, "/version"));
    let mut component = json!({
        "type": kind,
        "bom-ref": text(package, "/id"),
        "name": name,
        "version": version,
        "purl": format!("pkg:cargo/{name}@{version}"),
    });
    // Older packages separate licences by slashes.
    let licence = text(package, "/license").replace('/', " OR ");
    if let (false, Some(fields)) = (licence.is_empty(), component.as_object_mut()) {
        fields.insert("licenses".to_owned(), json!([{ "expression": licence }]));
    }
    component
}

/// The packages that `root` needs to run, each with its own needs. Packages for tests and builds are left out.
fn needed<'m>(metadata: &'m Value, root: &'m str) -> BTreeMap<&'m str, Vec<&'m str>> {
    let nodes: BTreeMap<&str, &Value> =
        items(metadata, "/resolve/nodes").iter().map(|node| (text(node, "/id"), node)).collect();
    let (mut found, mut open) = (BTreeMap::new(), vec![root]);
    while let Some(id) = open.pop() {
        if found.contains_key(id) {
            continue;
        }
        let needs = nodes.get(id).map_or(&[][..], |node| items(node, "/deps"));
        let needs = needs.iter().filter(|need| is_ordinary(need)).map(|need| text(need, "/pkg"));
        let needs: Vec<&str> = needs.collect();
        open.extend(&needs);
        found.insert(id, needs);
    }
    found
}

fn is_ordinary(need: &Value) -> bool {
    items(need, "/dep_kinds").iter().any(|kind| kind.get("kind").is_none_or(Value::is_null))
}

fn items<'v>(value: &'v Value, pointer: &str) -> &'v [Value] {
    value.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn text<'v>(value: &'v Value, pointer: &str) -> &'v str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_the_needs_of_needs_but_none_for_tests() {
        let package =
            |name: &str| json!({ "id": name, "name": name, "version": "1.0.0", "license": "MIT/ISC" });
        let need = |name: &str, kind: Value| json!({ "pkg": name, "dep_kinds": [{ "kind": kind }] });
        let metadata = json!({
            "packages": [package(BINARY), package("direct"), package("indirect"), package("tester")],
            "resolve": { "nodes": [
                { "id": BINARY, "deps": [need("direct", Value::Null), need("tester", json!("dev"))] },
                { "id": "direct", "deps": [need("indirect", Value::Null)] },
                { "id": "indirect", "deps": [] },
            ] },
        });
        let list = list(&metadata).expect("a list");
        let names: Vec<&str> = items(&list, "/components").iter().map(|one| text(one, "/name")).collect();
        assert_eq!(names, ["direct", "indirect"]);
        assert_eq!(text(&list, "/components/0/licenses/0/expression"), "MIT OR ISC");
    }
}
