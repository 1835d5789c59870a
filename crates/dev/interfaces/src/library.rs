//! The public items of the library and of the simulator, read from their source.
//!
//! The record has each path that a program can name, and the signature of each item that it can reach from there: through a
//! result, a field or a `Deref`. Signatures name types without their paths, so an item may move between modules and crates.

mod signature;
mod tree;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;

use tree::{Place, Tree};

/// The crates that programs depend on.
const OFFERED: [&str; 2] = ["slipring", "slipring_sim"];
/// Parts of a node that some constructors take, and that no program can obtain.
const INTERNAL: [&str; 4] = ["Engine", "Peering", "Requests", "TransportFactory"];
/// A hidden module, which is public only because the built-in services are in other crates.
const HIDDEN: &str = "slipring::service::keyspace";

/// All entries of a checkout.
pub(crate) fn offered(checkout: &Path) -> Result<BTreeSet<String>> {
    Ok(describe(&Tree::of_workspace(checkout)?, &OFFERED))
}

fn describe(tree: &Tree, crates: &[&str]) -> BTreeSet<String> {
    let mut paths: Vec<(String, Place)> =
        crates.iter().filter_map(|name| Some(((*name).to_owned(), tree.root(name)?))).collect();
    let (mut lines, mut reached, mut described) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
    while let Some((path, place)) = paths.pop() {
        for (name, inner) in tree.exports(place) {
            if let Some(module) = inner.filter(|_| format!("{path}::{name}") == HIDDEN) {
                described.extend(tree.exports(module).into_iter().filter_map(|(_, item)| item));
                continue;
            }
            lines.insert(format!("{path}::{name}"));
            match inner {
                Some(module @ Place::Module(_)) => paths.push((format!("{path}::{name}"), module)),
                item => reached.extend(item),
            }
        }
    }
    while let Some(place) = reached.pop() {
        if !described.insert(place) {
            continue;
        }
        for (module, item) in tree.item_with_impls(place) {
            let found = signature::of(item);
            lines.extend(found.lines);
            let is_offered = |path: &&Vec<String>| !path.iter().any(|name| INTERNAL.contains(&name.as_str()));
            reached
                .extend(found.paths.iter().filter(is_offered).filter_map(|path| tree.resolve(module, path)));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(source: &str) -> Vec<String> {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("lib.rs"), source).expect("written");
        let mut tree = Tree::default();
        tree.add_crate("x", &folder.path().join("lib.rs")).expect("valid");
        describe(&tree, &["x"]).into_iter().collect()
    }

    #[test]
    fn record_has_reachable_items_and_no_others() {
        let source = "pub use a::Node; pub(crate) fn hidden() {}
            mod a { use crate::b::Status; pub struct Node(u8); pub struct Unused;
                impl Node { pub async fn status(&self, mut depth: u8) -> Option<Status> {} fn private() {} } }
            mod b { #[derive(Clone)] pub struct Status { pub epoch: std::num::NonZeroU8, secret: u8 } }";
        let expected = [
            "Node is a struct",
            "Node::status: async fn (& self , u8) -> Option < Status >",
            "Status implements Clone",
            "Status is a struct",
            "Status.epoch: NonZeroU8",
            "x::Node",
        ];
        assert_eq!(entries(source), expected.map(signature::tight));
    }

    #[test]
    fn only_a_new_required_method_changes_a_trait() {
        let before = entries("pub trait S { fn a(&self); }");
        let keeps_all = |source| before.iter().all(|entry| entries(source).contains(entry));
        assert!(keeps_all("pub trait S { fn a(&self); fn b(&self) {} }"));
        assert!(!keeps_all("pub trait S { fn a(&self); fn b(&self); }"));
    }
}
