//! Finds the path, the method and the handler of each route in the source of an axum router.

use anyhow::{Context, Result, bail};
use quote::ToTokens;
use syn::visit_mut::{self, VisitMut};
use syn::{Expr, ExprMethodCall, Item, ItemFn, Path, Stmt};

use super::comment::string_literal;
use crate::tree::{Place, Tree};

const METHODS: [&str; 5] = ["get", "put", "post", "patch", "delete"];

/// One method of one path.
pub(super) struct Route<'t> {
    pub(super) path: String,
    pub(super) method: String,
    pub(super) handler: Function<'t>,
}

/// A function, and the module in which its names are resolved.
pub(super) struct Function<'t> {
    pub(super) module: usize,
    pub(super) item: &'t ItemFn,
}

impl<'t> Function<'t> {
    pub(super) fn find(tree: &'t Tree, module: usize, path: &Path) -> Result<Self> {
        let mut names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        let name = names.pop().unwrap_or_default();
        // A module may have the name of a function, so the tree resolves only the prefix.
        if let Some(Place::Module(module)) = tree.resolve(module, &names) {
            for item in tree.items(module) {
                if let Item::Fn(item) = item
                    && item.sig.ident == name
                {
                    return Ok(Self { module, item });
                }
            }
        }
        bail!("cannot find the function {name}; name it with its module")
    }
}

/// The calls of `route` in a function.
struct RouteCalls(Vec<ExprMethodCall>);

impl VisitMut for RouteCalls {
    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        if call.method == "route" {
            self.0.push(call.clone());
        }
        visit_mut::visit_expr_method_call_mut(self, call);
    }
}

pub(super) fn of_module(tree: &Tree, module: usize) -> Result<Vec<Route<'_>>> {
    let mut calls = RouteCalls(Vec::new());
    for item in tree.items(module) {
        if let Item::Fn(function) = item {
            calls.visit_item_fn_mut(&mut function.clone());
        }
    }
    let mut routes = Vec::new();
    for call in calls.0 {
        let path =
            call.args.first().and_then(string_literal).context("the path of a route must be a literal")?;
        let methods = call.args.last().expect("the call has an argument");
        routes.extend(of_methods(tree, module, &path.replace("{*", "{"), methods).context(path)?);
    }
    Ok(routes)
}

/// Reads an expression such as `get(read).put(write).layer(limit)`.
fn of_methods<'t>(tree: &'t Tree, module: usize, path: &str, methods: &Expr) -> Result<Vec<Route<'t>>> {
    let route = |method: String, handler: Option<&Expr>| {
        let handler = function_in(tree, module, handler.context("the handler is missing")?)?;
        anyhow::Ok(Route { path: path.to_owned(), method, handler })
    };
    match methods {
        Expr::MethodCall(call) => {
            let mut routes = of_methods(tree, module, path, &call.receiver)?;
            let name = call.method.to_string();
            if METHODS.contains(&name.as_str()) {
                routes.push(route(name, call.args.first())?);
            } else if !matches!(name.as_str(), "layer" | "route_layer" | "with_state") {
                bail!("`{name}` is unknown; add it to openapi/routes.rs");
            }
            Ok(routes)
        }
        Expr::Call(call) => {
            let name = call.func.to_token_stream().to_string();
            if METHODS.contains(&name.as_str()) {
                return Ok(vec![route(name, call.args.first())?]);
            }
            let function = function_in(tree, module, &call.func)?;
            match function.item.block.stmts.last() {
                Some(Stmt::Expr(result, None)) => of_methods(tree, function.module, path, result),
                _ => bail!("{name} must end with its methods"),
            }
        }
        _ => bail!("write the methods in the call of `route`"),
    }
}

/// The function that an expression names, also inside a wrapper such as `erased(read)`.
fn function_in<'t>(tree: &'t Tree, module: usize, expression: &Expr) -> Result<Function<'t>> {
    match expression {
        Expr::Path(name) => Function::find(tree, module, &name.path),
        Expr::Call(call) => function_in(tree, module, call.args.first().context("the handler is missing")?),
        _ => bail!("a handler must be a function with a doc comment"),
    }
}
