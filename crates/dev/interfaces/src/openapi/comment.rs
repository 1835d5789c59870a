//! The parts of a doc comment that go into the OpenAPI document.

use anyhow::{Context, Result};
use serde_json::Value;
use syn::{Attribute, Expr, ExprLit, Lit};

/// A doc comment.
pub(super) struct Comment(Vec<String>);

/// Prose that may end with JSON Schema keywords, as an inline table of TOML: `{ minimum = 1 }`.
pub(super) struct Text {
    pub(super) prose: String,
    pub(super) keywords: Option<Value>,
}

impl Comment {
    pub(super) fn of(attributes: &[Attribute]) -> Self {
        let docs = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
        let lines = docs.filter_map(|doc| string_literal(&doc.meta.require_name_value().ok()?.value));
        Self(lines.map(|line| line.strip_prefix(' ').unwrap_or(&line).to_owned()).collect())
    }

    /// The first paragraph. Later paragraphs are for developers.
    pub(super) fn summary(&self) -> Result<Text> {
        Text::parse(&self.0.split(String::is_empty).next().unwrap_or_default().join(" "))
    }

    /// The name under which a type is listed in `components`.
    pub(super) fn component(&self) -> Option<&str> {
        self.0.iter().find_map(|line| line.strip_prefix("Component: `")?.strip_suffix('`'))
    }

    /// The items of the list below a heading.
    pub(super) fn list(&self, heading: &str) -> Vec<String> {
        let below = self.0.iter().skip_while(|line| *line != heading).skip(1);
        let mut items: Vec<String> = Vec::new();
        for line in below.take_while(|line| !line.starts_with('#')).filter(|line| !line.is_empty()) {
            match (line.strip_prefix("  "), items.last_mut()) {
                (Some(continuation), Some(item)) => *item = format!("{item} {continuation}"),
                _ => items.push(line.trim_start_matches("- ").to_owned()),
            }
        }
        items
    }
}

impl Text {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut prose = text;
        let mut keywords = None;
        if let Some((before, table)) = text.strip_suffix("}`").and_then(|text| text.rsplit_once("`{")) {
            let parsed: Value =
                toml::from_str(&format!("keywords = {{{table}}}")).context(text.to_owned())?;
            keywords = parsed.get("keywords").cloned();
            prose = before;
        }
        let prose = prose.trim().trim_end_matches('.').replace("`None`", "null");
        Ok(Self { prose: prose.replace("[`", "").replace("`]", "").replace('`', ""), keywords })
    }
}

pub(super) fn string_literal(expression: &Expr) -> Option<String> {
    match expression {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text.value()),
        _ => None,
    }
}
