//! The modules of all crates, and the lookup of names in them.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use quote::ToTokens;
use serde_json::Value;
use syn::{Ident, Item, UseTree};
use xtask::shell::output;

/// The most re-exports between a name and its item.
const DEPTH_MAX: u8 = 12;

/// A module, or an item of a module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    Module(usize),
    Item { module: usize, index: usize },
}

#[derive(Default)]
pub(crate) struct Tree {
    modules: Vec<Module>,
    roots: BTreeMap<String, usize>,
}

#[derive(Default)]
struct Module {
    root: usize,
    parent: usize,
    items: Vec<Item>,
    names: Vec<Name>,
}

/// A name that a module defines or imports. That of a glob is `*`.
struct Name {
    name: String,
    target: Target,
}

enum Target {
    Own(Place),
    Path(Vec<String>),
}

impl Tree {
    /// Reads the libraries of a workspace.
    pub(crate) fn of_workspace(checkout: &Path) -> Result<Self> {
        let manifest = format!("--manifest-path={}", checkout.join("Cargo.toml").display());
        let metadata: Value = serde_json::from_str(&output(
            "cargo",
            &["metadata", "--no-deps", "--format-version=1", &manifest],
        )?)?;
        let list =
            |value: &Value, key: &str| value.get(key).and_then(Value::as_array).cloned().unwrap_or_default();
        let mut tree = Self::default();
        for target in list(&metadata, "packages").iter().flat_map(|package| list(package, "targets")) {
            let text = |key| target.get(key).and_then(Value::as_str).unwrap_or_default();
            if list(&target, "kind") == ["lib"] {
                tree.add_crate(text("name"), Path::new(text("src_path")))?;
            }
        }
        Ok(tree)
    }

    pub(crate) fn add_crate(&mut self, name: &str, file: &Path) -> Result<()> {
        let root = self.modules.len();
        self.roots.insert(name.to_owned(), root);
        self.add_module(
            Module { root, parent: root, ..Module::default() },
            read(file)?,
            file.parent().unwrap_or(file),
        )
        .map(drop)
    }

    fn add_module(&mut self, mut module: Module, items: Vec<Item>, folder: &Path) -> Result<usize> {
        let id = self.modules.len();
        self.modules.push(Module::default());
        for (index, item) in items.iter().enumerate() {
            let mut add = |name: String, target| module.names.push(Name { name, target });
            match item {
                Item::Mod(inner)
                    if inner.attrs.iter().any(|one| {
                        one.path().is_ident("cfg") && one.to_token_stream().to_string().contains("test")
                    }) => {}
                Item::Mod(inner) => {
                    let path = folder.join(inner.ident.to_string());
                    let content = inner
                        .content
                        .clone()
                        .map_or_else(|| read(&path.with_extension("rs")), |(_, items)| Ok(items))?;
                    let child = Module { root: module.root, parent: id, ..Module::default() };
                    add(
                        inner.ident.to_string(),
                        Target::Own(Place::Module(self.add_module(child, content, &path)?)),
                    );
                }
                Item::Use(import) => {
                    imports(&import.tree, Vec::new())
                        .into_iter()
                        .for_each(|(name, path)| add(name, Target::Path(path)));
                }
                _ => {
                    if let Some(name) = name_of(item) {
                        add(name.to_string(), Target::Own(Place::Item { module: id, index }));
                    }
                }
            }
        }
        *self.modules.get_mut(id).expect("it was added above") = Module { items, ..module };
        Ok(id)
    }

    fn root(&self, name: &str) -> Option<Place> {
        self.roots.get(name).copied().map(Place::Module)
    }

    /// The items that a module contains.
    pub(crate) fn items(&self, module: usize) -> &[Item] {
        &self.module(module).items
    }

    /// The place that a path names in a module.
    pub(crate) fn resolve(&self, module: usize, path: &[String]) -> Option<Place> {
        self.resolve_at(module, path, 0)
    }

    fn resolve_at(&self, module: usize, path: &[String], depth: u8) -> Option<Place> {
        path.iter().try_fold(Place::Module(module), |place, name| match (place, name.as_str()) {
            (Place::Item { .. }, _) | (_, "self") => Some(place),
            (Place::Module(module), "crate") => Some(Place::Module(self.module(module).root)),
            (Place::Module(module), "super") => Some(Place::Module(self.module(module).parent)),
            (Place::Module(module), name) => self.root(name).or_else(|| self.look_up(module, name, depth)),
        })
    }

    fn look_up(&self, module: usize, wanted: &str, depth: u8) -> Option<Place> {
        let named = |wanted: &str| {
            let names =
                self.module(module).names.iter().filter(|name| name.name == wanted && depth < DEPTH_MAX);
            names.filter_map(|name| self.follow(module, &name.target, depth + 1)).next()
        };
        named(wanted).or_else(|| match named("*")? {
            Place::Module(inner) => self.look_up(inner, wanted, depth + 1),
            Place::Item { .. } => None,
        })
    }

    fn follow(&self, module: usize, target: &Target, depth: u8) -> Option<Place> {
        match target {
            Target::Own(place) => Some(*place),
            Target::Path(path) => self.resolve_at(module, path, depth),
        }
    }

    fn module(&self, id: usize) -> &Module {
        self.modules.get(id).expect("a place names a module of its tree")
    }
}

fn read(file: &Path) -> Result<Vec<Item>> {
    let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    Ok(syn::parse_file(&text).with_context(|| file.display().to_string())?.items)
}

/// The names of a `use`, each with its path.
fn imports(tree: &UseTree, path: Vec<String>) -> Vec<(String, Vec<String>)> {
    let with = |last: &Ident| [&path[..], &[last.to_string()]].concat();
    match tree {
        UseTree::Path(inner) => imports(&inner.tree, with(&inner.ident)),
        UseTree::Name(leaf) if leaf.ident == "self" => vec![(path.last().cloned().unwrap_or_default(), path)],
        UseTree::Name(leaf) => vec![(leaf.ident.to_string(), with(&leaf.ident))],
        UseTree::Rename(leaf) => vec![(leaf.rename.to_string(), with(&leaf.ident))],
        UseTree::Glob(_) => vec![("*".to_owned(), path)],
        UseTree::Group(group) => group.items.iter().flat_map(|inner| imports(inner, path.clone())).collect(),
    }
}

fn name_of(item: &Item) -> Option<&Ident> {
    Some(match item {
        Item::Const(item) => &item.ident,
        Item::Enum(item) => &item.ident,
        Item::Fn(item) => &item.sig.ident,
        Item::Static(item) => &item.ident,
        Item::Struct(item) => &item.ident,
        Item::Trait(item) => &item.ident,
        Item::Type(item) => &item.ident,
        _ => return None,
    })
}
