//! Describes one operation by the return type and the doc comment of its handler.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use syn::{ReturnType, Type};

use super::comment::{Comment, Text};
use super::routes::{Function, Route};
use super::schema::{Direction, Schemas, described, merge, type_arguments};
use crate::tree::Tree;

const OPERATION: &str = "# Operation";
const SHARED_PARAMETERS: &str = "# Parameters of all methods";
const JSON: &str = "application/json";

/// A list item: a kind, names in backticks, a colon and a text.
struct Entry<'c> {
    kind: &'c str,
    names: Vec<&'c str>,
    text: Text,
}

impl<'c> Entry<'c> {
    fn parse(item: &'c str) -> Result<Self> {
        let (head, text) = item.split_once(": ").unwrap_or((item, ""));
        Ok(Self {
            kind: head.split(['`', '[']).next().unwrap_or_default().trim(),
            names: head.split('`').skip(1).step_by(2).collect(),
            text: Text::parse(text)?,
        })
    }

    fn name(&self) -> Result<&'c str> {
        self.names.first().copied().with_context(|| format!("\"{}\" needs a name in backticks", self.kind))
    }
}

/// The part of a path item that the route contributes.
pub(super) fn describe(schemas: &mut Schemas<'_>, route: &Route<'_>) -> Result<Value> {
    let handler = &route.handler;
    let comment = Comment::of(&handler.item.attrs);
    let mut operation = json!({ "summary": comment.summary()?.prose });
    let mut parameters = Vec::new();
    let mut last_status = None;
    let items = comment.list(OPERATION);
    for item in &items {
        let entry = Entry::parse(item)?;
        let part = match entry.kind {
            "Tag" => json!({ "tags": [entry.text.prose] }),
            "Body" | "Optional body" => {
                let content = content(schemas, handler.module, &entry, Direction::Request)?;
                let body = json!({ "required": entry.kind == "Body", "content": content });
                json!({ "requestBody": described(body, &entry.text.prose) })
            }
            "Response header" => {
                let status: &str = last_status.context("a response header must follow its status")?;
                let header = described(json!({ "schema": scalar(&entry) }), &entry.text.prose);
                json!({ "responses": { status: { "headers": { entry.name()?: header } } } })
            }
            status if status.parse::<u16>().is_ok() => {
                last_status = Some(status);
                json!({ "responses": { status: response(schemas, handler, &entry)? } })
            }
            _ => {
                parameters.push(parameter(&entry)?);
                json!({ "parameters": parameters })
            }
        };
        merge(&mut operation, part);
    }
    ensure!(last_status.is_some(), "list the responses of its handler below \"{OPERATION}\"");

    let mut item = json!({ &route.method: operation });
    let shared = shared_parameters(schemas.tree, handler)?;
    if !shared.is_empty() {
        merge(&mut item, json!({ "parameters": shared }));
    }
    Ok(item)
}

fn shared_parameters(tree: &Tree, handler: &Function<'_>) -> Result<Vec<Value>> {
    let mut parameters = Vec::new();
    for item in Comment::of(&handler.item.attrs).list(SHARED_PARAMETERS) {
        let entry = Entry::parse(&item)?;
        if entry.kind == "As for" {
            let other = Function::find(tree, handler.module, &syn::parse_str(entry.name()?)?)?;
            parameters.extend(shared_parameters(tree, &other)?);
        } else {
            parameters.push(parameter(&entry)?);
        }
    }
    Ok(parameters)
}

fn parameter(entry: &Entry<'_>) -> Result<Value> {
    let mut parameter = match entry.kind {
        "Path" => json!({ "in": "path", "required": true }),
        "Query" => json!({ "in": "query" }),
        "Required query" => json!({ "in": "query", "required": true }),
        "Header" => json!({ "in": "header" }),
        other => bail!("\"{other}\" is no kind of entry; see docs/develop/http-routes.md"),
    };
    let mut schema = scalar(entry);
    if let Some(example) = schema.as_object_mut().and_then(|keywords| keywords.remove("example")) {
        merge(&mut parameter, json!({ "example": example }));
    }
    merge(&mut parameter, json!({ "name": entry.name()?, "schema": schema }));
    Ok(described(parameter, &entry.text.prose))
}

/// The schema of a parameter or a header, which is a string by default.
fn scalar(entry: &Entry<'_>) -> Value {
    let mut schema = json!({ "type": "string" });
    merge(&mut schema, entry.text.keywords.clone().unwrap_or(json!({})));
    schema
}

fn response(schemas: &mut Schemas<'_>, handler: &Function<'_>, entry: &Entry<'_>) -> Result<Value> {
    let content = if !entry.names.is_empty() {
        content(schemas, handler.module, entry, Direction::Response)?
    } else if entry.kind.starts_with(['4', '5']) {
        json!({ JSON: { "schema": { "$ref": "#/components/schemas/Error" } } })
    } else if let ReturnType::Type(_, returned) = &handler.item.sig.output
        && let Some(reply) = json_reply(returned)
    {
        json!({ JSON: { "schema": schemas.of_type(handler.module, reply, Direction::Response)? } })
    } else {
        return Ok(json!({ "description": entry.text.prose }));
    };
    Ok(json!({ "description": entry.text.prose, "content": content }))
}

/// The `T` of a `Json<T>` anywhere in a type.
fn json_reply(returned: &Type) -> Option<&Type> {
    match returned {
        Type::Tuple(tuple) => tuple.elems.iter().find_map(json_reply),
        Type::Path(path) => {
            let last = path.path.segments.last()?;
            let mut arguments = type_arguments(last).into_iter();
            if last.ident == "Json" { arguments.next() } else { arguments.find_map(json_reply) }
        }
        _ => None,
    }
}

/// The alternatives for a body. Each name of the entry is a media type, or a Rust type that is sent as JSON.
fn content(
    schemas: &mut Schemas<'_>,
    module: usize,
    entry: &Entry<'_>,
    direction: Direction,
) -> Result<Value> {
    let mut content = json!({});
    let mut alternatives = Vec::new();
    for name in &entry.names {
        if name.contains('/') {
            merge(&mut content, json!({ *name: {} }));
        } else {
            alternatives.push(schemas.of_name(module, name, direction)?);
        }
    }
    match alternatives.as_slice() {
        [] => {}
        [only] => merge(&mut content, json!({ JSON: { "schema": only } })),
        several => merge(&mut content, json!({ JSON: { "schema": { "anyOf": several } } })),
    }
    if let Some(keywords) = &entry.text.keywords {
        let media_type = if alternatives.is_empty() { entry.name()? } else { JSON };
        merge(&mut content, json!({ media_type: { "schema": keywords } }));
    }
    Ok(content)
}
