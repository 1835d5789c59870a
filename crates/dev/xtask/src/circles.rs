//! Files that import each other in a circle: none of them can be understood, tested or moved alone.
//!
//! Paths that begin with `crate`, `super` or `self` are read as text. Files of one folder may import each
//! other, and so may a folder and its parent file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail};

use crate::crates::{self, Crate};
use crate::tidy::{collect, production};

/// The path of a module in its crate.
type Module = Vec<String>;
/// The modules that each module of a crate imports.
type Imports = BTreeMap<Module, BTreeSet<Module>>;

/// Fails if more than two files of a crate import each other.
pub(crate) fn check() -> Result<()> {
    let mut wrong = Vec::new();
    for Crate { name, folder, .. } in crates::all()? {
        for circle in circles(&imports(&folder.join("src"))?) {
            wrong.push(format!("{name}: {}", circle.join(", ")));
        }
    }
    wrong.sort();
    if wrong.is_empty() { Ok(()) } else { bail!("circles of files:\n  {}", wrong.join("\n  ")) }
}

/// The modules of a crate, and the others that each imports.
fn imports(source: &Path) -> Result<Imports> {
    let mut files = Vec::new();
    collect(source, &mut files)?;
    let mut texts = BTreeMap::new();
    for path in files {
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        texts.insert(module_of(path.strip_prefix(source)?), production(&text));
    }
    let targets = |module: &Module, text: &str| {
        let paths = paths(text).into_iter().filter_map(|path| resolve(module, path));
        let known = paths.filter_map(|path| {
            (0..=path.len())
                .rev()
                .filter_map(|length| path.get(..length))
                .find(|part| texts.contains_key(*part))
                .map(<[_]>::to_vec)
        });
        known.filter(|target| !target.starts_with(module)).collect()
    };
    Ok(texts.iter().map(|(module, text)| (module.clone(), targets(module, text))).collect())
}

fn module_of(file: &Path) -> Module {
    let parts = file.with_extension("");
    let parts: Module = parts.iter().map(|part| part.to_string_lossy().into_owned()).collect();
    if matches!(parts.first().map(String::as_str), Some("lib" | "main")) { Vec::new() } else { parts }
}

/// The absolute form of a path that a module names.
fn resolve(module: &Module, path: Vec<String>) -> Option<Module> {
    let mut base = module.clone();
    let mut rest = path.into_iter().peekable();
    if rest.next_if(|first| first == "crate").is_some() {
        base.clear();
    }
    while rest.next_if(|part| part == "super").is_some() {
        base.pop()?;
    }
    base.extend(rest.filter(|part| part != "self"));
    Some(base)
}

/// All paths in a text that begin with `crate`, `super` or `self`.
fn paths(text: &str) -> Vec<Vec<String>> {
    let code: String =
        text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
    let mut found = Vec::new();
    for start in ["crate::", "super::", "self::"] {
        for (at, _) in code.match_indices(start) {
            let before = code.get(..at).and_then(|before| before.chars().next_back());
            if !before.is_some_and(|letter| letter.is_alphanumeric() || matches!(letter, '_' | ':' | '$')) {
                read_path(code.get(at..).unwrap_or_default(), &mut Vec::new(), &mut found);
            }
        }
    }
    found
}

/// Reads one path with the content of its braces, and returns the text after it.
fn read_path<'t>(text: &'t str, before: &mut Vec<String>, found: &mut Vec<Vec<String>>) -> &'t str {
    let text = text.trim_start();
    let end = text.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let depth = before.len();
    if !name.is_empty() {
        before.push(name.to_owned());
    }
    let rest = match rest.strip_prefix("::").map(str::trim_start) {
        Some(inner) if inner.starts_with('{') => read_braces(inner, before, found),
        Some(inner) if !name.is_empty() => read_path(inner, before, found),
        _ => {
            found.push(before.clone());
            rest
        }
    };
    before.truncate(depth);
    rest
}

fn read_braces<'t>(text: &'t str, before: &mut Vec<String>, found: &mut Vec<Vec<String>>) -> &'t str {
    let mut rest = text.get(1..).unwrap_or_default();
    loop {
        rest = read_path(rest, before, found);
        // A name may be followed by `as other`.
        let next = rest.find([',', '}']).unwrap_or(rest.len());
        let is_last = !rest.get(next..).is_some_and(|rest| rest.starts_with(','));
        rest = rest.get(next + 1..).unwrap_or_default();
        if is_last || rest.trim_start().starts_with('}') {
            return rest;
        }
    }
}

/// Groups of more than two modules that can all be reached from each other.
fn circles(imports: &Imports) -> Vec<Vec<String>> {
    let reached: BTreeMap<&Module, BTreeSet<&Module>> =
        imports.keys().map(|module| (module, reached_from(module, imports))).collect();
    let mut circles = BTreeSet::new();
    for (module, others) in &reached {
        let back = |other: &&&Module| reached.get(**other).is_some_and(|reached| reached.contains(module));
        let circle: Vec<String> = others.iter().filter(back).map(|module| module.join("/")).collect();
        if circle.len() > 2 {
            circles.insert(circle);
        }
    }
    circles.into_iter().collect()
}

fn reached_from<'i>(module: &'i Module, imports: &'i Imports) -> BTreeSet<&'i Module> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![module]);
    while let Some(module) = next.pop() {
        let targets = imports.get(module).into_iter().flatten();
        next.extend(targets.filter(|target| reached.insert(*target)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn module(path: &str) -> Module {
        path.split('/').map(str::to_owned).collect()
    }

    #[test]
    fn paths_are_read_with_their_braces() {
        let text = "use crate::a::{b::C, d, e::{F, G as H}};\n// crate::no\nlet x = super::super::i::j(pub_crate::k);";
        let found: Vec<_> = paths(text).iter().map(|path| path.join("/")).collect();
        assert_eq!(found, ["crate/a/b/C", "crate/a/d", "crate/a/e/F", "crate/a/e/G", "super/super/i/j"]);
        assert_eq!(resolve(&module("x/y/z"), module("super/super/i")), Some(module("x/i")));
        assert_eq!(resolve(&module("x"), module("crate/self/i")), Some(module("i")));
        assert_eq!(resolve(&module("x"), module("super/super/i")), None);
    }

    #[test]
    fn three_files_are_a_circle_and_two_are_none() {
        let imports = |edges: &[(&str, &str)]| {
            let mut imports: BTreeMap<Module, BTreeSet<Module>> = BTreeMap::new();
            for (from, to) in edges {
                imports.entry(module(from)).or_default().insert(module(to));
                imports.entry(module(to)).or_default();
            }
            imports
        };
        assert!(circles(&imports(&[("a", "b"), ("b", "a"), ("b", "c")])).is_empty());
        assert_eq!(circles(&imports(&[("a", "b"), ("b", "c"), ("c", "a"), ("d", "a")])), [["a", "b", "c"]]);
    }
}
