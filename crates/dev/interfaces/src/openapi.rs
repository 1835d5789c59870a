//! Derives the OpenAPI documents from the source of the routes. `docs/develop/http-routes.md` shows how to write a route.
//!
//! `routes` finds the handlers in a router, `operation` reads a handler, and `schema` reads a serde type.
//!
//! Invariant: a route or a type that cannot be read is an error, and is never left out.

mod comment;
mod operation;
mod routes;
mod schema;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use xtask::shell::root;

use crate::tree::{Place, Tree};
use schema::{Direction, Schemas, merge};

/// The modules of `slipring-apps` with a router. Each has its document in its folder.
const APPLICATIONS: [&str; 15] = [
    "backups",
    "blobs/http",
    "collections/http",
    "compatibility",
    "diagnosis",
    "federation/http",
    "kv/http",
    "limiter/http",
    "lock/http",
    "logs/http",
    "names/http",
    "queue/http",
    "rewinds",
    "transfers",
    "txn/http",
];
const DESCRIPTION: &str = "Every node serves every request. Every error is JSON: {\"error\": {\"kind\", \"message\"}}. The kind \
    outcome_unknown (504) means that the write may have happened. A node refuses unknown query parameters, \
    and unknown headers that begin with Slipring- (400). A request of a web page with a JSON body needs \
    Content-Type: application/json (else 415). A node refuses a request that names a host of another node, or \
    that comes from a web page of another origin (403, forbidden).";
/// An object with longer JSON gets one line for each member.
const LINE_BYTES_MAX: usize = 200;

/// Each document with its path.
pub(crate) fn generate(tree: &Tree) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let file = |folder: &str, document: &Value| {
        (root().join(folder).join("openapi.json"), format!("{}\n", to_text(document, 0)).into_bytes())
    };

    let mut schemas = Schemas::new(tree);
    // The port merges all documents, so the others can refer to this component.
    schemas.of_name(module_at(tree, "slipring_http/failure")?, "ErrorReply", Direction::Response)?;
    let mut port = document(schemas, module_at(tree, "slipring_http/router")?)?;
    let info = json!({ "title": "Slipring", "version": "1", "description": DESCRIPTION });
    merge(&mut port, json!({ "openapi": "3.1.0", "info": info }));

    let mut files = vec![file("crates/gateways/http/src", &port)];
    for application in APPLICATIONS {
        let module = module_at(tree, &format!("slipring_apps/{application}"))?;
        let document = document(Schemas::new(tree), module)?;
        files.push(file(&format!("crates/apps/routes/src/{application}"), &document));
    }
    Ok(files)
}

fn module_at(tree: &Tree, path: &str) -> Result<usize> {
    match tree.resolve(0, &path.split('/').map(str::to_owned).collect::<Vec<_>>()) {
        Some(Place::Module(module)) => Ok(module),
        _ => anyhow::bail!("there is no module {path}; correct it in openapi.rs"),
    }
}

/// Describes the routes that a module registers.
fn document(mut schemas: Schemas<'_>, module: usize) -> Result<Value> {
    let mut document = json!({});
    for route in routes::of_module(schemas.tree, module)? {
        let item = operation::describe(&mut schemas, &route)
            .with_context(|| format!("cannot describe {} {}", route.method, route.path))?;
        merge(&mut document, json!({ "paths": { route.path: item } }));
    }
    if !schemas.components.is_empty() {
        merge(&mut document, json!({ "components": { "schemas": schemas.components } }));
    }
    Ok(document)
}

/// JSON in which a changed field changes few lines.
fn to_text(value: &Value, depth: usize) -> String {
    let compact = value.to_string();
    let indent = " ".repeat(depth);
    match value {
        Value::Object(members) if compact.len() > LINE_BYTES_MAX => {
            let line = |(name, member)| format!("{indent} {}: {}", json!(name), to_text(member, depth + 1));
            format!("{{\n{}\n{indent}}}", members.iter().map(line).collect::<Vec<_>>().join(",\n"))
        }
        Value::Array(items) if compact.len() > LINE_BYTES_MAX => {
            let line = |item| format!("{indent} {}", to_text(item, depth + 1));
            format!("[\n{}\n{indent}]", items.iter().map(line).collect::<Vec<_>>().join(",\n"))
        }
        _ => compact,
    }
}
