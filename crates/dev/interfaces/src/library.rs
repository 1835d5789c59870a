//! The public items of the library and of the simulator, read from their source.
//!
//! The record has each path that a program can name, and the signature of each item that it can reach from there: through a
//! result, a field or a `Deref`. Signatures name types without their paths, so an item may move between modules and crates.

mod future;
mod signature;

use std::collections::BTreeSet;

use crate::tree::{Place, Tree};

/// The crates that programs depend on.
const OFFERED: [&str; 2] = ["slipring", "slipring_sim"];
/// Parts of a node that some constructors take, and that no program can obtain.
const INTERNAL: [&str; 4] = ["Engine", "Peering", "Requests", "TransportFactory"];
/// A hidden module, which is public only because the built-in services are in other crates.
const HIDDEN: &str = "slipring::service::keyspace";

/// Whether a description covers what programs reach only through `#[doc(hidden)]`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Documented,
    All,
}

/// All entries of a checkout. A hidden item is offered only if it is `recorded`, as those of release 0.1.2 are.
pub(crate) fn offered(tree: &Tree, recorded: &str) -> BTreeSet<String> {
    let all = describe(tree, &OFFERED, Scope::All);
    let mut entries = describe(tree, &OFFERED, Scope::Documented);
    entries.extend(recorded.lines().filter_map(|line| all.get(line)).cloned());
    entries
}

fn describe(tree: &Tree, crates: &[&str], scope: Scope) -> BTreeSet<String> {
    let mut paths: Vec<(String, Place)> =
        crates.iter().filter_map(|name| Some(((*name).to_owned(), tree.root(name)?))).collect();
    let (mut lines, mut reached, mut described) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
    while let Some((path, place)) = paths.pop() {
        for (name, inner) in tree.exports(place) {
            if let Some(module) = inner.filter(|_| format!("{path}::{name}") == HIDDEN) {
                described.extend(tree.exports(module).into_iter().filter_map(|(_, item)| item));
                continue;
            }
            if scope == Scope::Documented && tree.hides(place, &name) {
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
            let found = match scope {
                Scope::All => signature::of(item),
                Scope::Documented => {
                    signature::documented(item).map(|item| signature::of(&item)).unwrap_or_default()
                }
            };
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
        entries_beside(source, "")
    }

    fn entries_beside(source: &str, recorded: &str) -> Vec<String> {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("lib.rs"), source).expect("written");
        let mut tree = Tree::default();
        tree.add_crate("slipring", &folder.path().join("lib.rs")).expect("valid");
        offered(&tree, recorded).into_iter().collect()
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
            "slipring::Node",
        ];
        assert_eq!(entries(source), expected.map(signature::tight));
    }

    #[test]
    fn hidden_item_is_offered_only_if_it_is_recorded() {
        let source = "pub struct S(#[doc(hidden)] pub a::Inner); mod a { pub struct Inner(u8); }
            #[doc(hidden)] pub use a::Inner; impl S { #[doc(hidden)] pub fn f() -> a::Inner {} }";
        assert_eq!(entries(source), ["S is a struct", "slipring::S"]);
        let kept = entries_beside(source, "Gone is a struct\nInner is a struct");
        assert_eq!(kept, ["Inner is a struct", "S is a struct", "slipring::S"]);
    }

    fn keeps_all_entries(before: &str, after: &str) -> bool {
        let offered = entries(after);
        entries(before).iter().all(|entry| offered.contains(entry))
    }

    #[test]
    fn additions_that_break_programs_change_an_entry() {
        for (before, after) in [
            ("pub enum E { A }", "pub enum E { A, B }"),
            ("pub enum E { A }", "pub enum E { A, #[doc(hidden)] B }"),
            ("pub enum E { A }", "#[non_exhaustive] pub enum E { A }"),
            ("pub enum E { A }", "pub enum E { #[non_exhaustive] A }"),
            ("pub enum E { A { a: u8 } }", "pub enum E { A { a: u8, b: u8 } }"),
            ("#[non_exhaustive] pub enum E { A(u8) }", "#[non_exhaustive] pub enum E { A(u8, u8) }"),
            ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }"),
            ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub(crate) b: u8 }"),
            ("pub struct S { pub a: u8 }", "#[non_exhaustive] pub struct S { pub a: u8 }"),
            ("pub struct S(pub u8);", "pub struct S(pub u8, pub u8);"),
            ("pub struct S;", "pub struct S(u8);"),
            ("pub trait T { fn a(); }", "pub trait T { fn a(); fn b(); }"),
            ("pub trait T { fn a() {} }", "pub trait T { fn a(); }"),
        ] {
            assert!(!keeps_all_entries(before, after), "{after}");
        }
    }

    #[test]
    fn compatible_additions_keep_all_entries() {
        for (before, after) in [
            ("#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B }"),
            ("pub enum E { #[non_exhaustive] A {} }", "pub enum E { #[non_exhaustive] A { a: u8 } }"),
            ("pub(crate) enum E { A }", "pub(crate) enum E { A, B }"),
            ("pub struct S { a: u8 }", "pub struct S { a: u8, pub b: u8 }"),
            ("#[non_exhaustive] pub struct S {}", "#[non_exhaustive] pub struct S { pub a: u8 }"),
            ("pub trait T { fn a(); }", "pub trait T { fn a(); fn b() {} }"),
        ] {
            assert!(keeps_all_entries(before, after), "{after}");
        }
    }

    #[test]
    fn send_future_replaces_an_async_function_but_not_the_reverse() {
        let method = |signature: &str| format!("pub struct S; impl S {{ pub {signature} {{}} }}");
        for (plain, future) in [
            ("async fn f() -> u8", "fn f() -> impl Future<Output = u8> + Send"),
            ("async fn f() -> u8", "fn f() -> Pin<Box<dyn Future<Output = u8> + Send>>"),
            ("async fn f(&self)", "fn f(&self) -> futures::future::BoxFuture<'_, ()>"),
            ("async fn f(&self, a: &A<'_>)", "fn f<'a>(&'a self, a: &'a A<'a>) -> BoxFuture<'a, ()>"),
        ] {
            assert!(keeps_all_entries(&method(plain), &method(future)), "{future}");
            assert!(!keeps_all_entries(&method(future), &method(plain)), "{future}");
        }
    }

    #[test]
    fn other_futures_do_not_replace_an_async_function() {
        for (before, after) in [
            ("pub async fn f() {}", "pub fn f() -> Pin<Box<dyn Future<Output = ()>>> {}"),
            ("pub async fn f() {}", "pub fn f() -> BoxFuture<'static, u8> {}"),
            ("pub async fn f(a: &A) {}", "pub fn f(a: &'static A) -> BoxFuture<'static, ()> {}"),
            ("pub trait T { async fn f(); }", "pub trait T { fn f() -> BoxFuture<'static, ()>; }"),
        ] {
            assert!(!keeps_all_entries(before, after), "{after}");
        }
    }
}
