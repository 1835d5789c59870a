//! Derives the JSON Schema of a serde type from its source.
//!
//! Invariant: schemas are inline unless a type names a component, so the name of a Rust type is no part of the API.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use quote::ToTokens;
use serde_json::{Map, Value, json};
use syn::{
    Attribute, Field, Fields, GenericArgument, Item, ItemEnum, LitStr, Path, PathArguments, PathSegment, Type,
};

use super::comment::Comment;
use crate::tree::{Place, Tree};

/// Types that are strings by a `Serialize` of their own.
const STRINGS: &str =
    "String str SocketAddr IpAddr NodeId ClusterId StorageId AuthorityId TokenId Signature Hash Zone";
const INTEGERS: &str = "u8 u16 u32 u64 usize i32 i64 NonZeroU64";
const ATTRIBUTES: &str = "borrow default deny_unknown_fields deserialize_with flatten into rename rename_all skip \
    skip_serializing_if transparent try_from untagged with";
/// The deepest nesting of types, which stops a recursive type.
const DEPTH_MAX: usize = 16;

/// A request may leave out a field with a default. A response has every field that serde does not skip.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Request,
    Response,
}

/// The schemas of one document.
pub(super) struct Schemas<'t> {
    pub(super) tree: &'t Tree,
    pub(super) components: Map<String, Value>,
}

/// The place at which a type is used.
#[derive(Clone, Copy)]
struct Scope {
    module: usize,
    direction: Direction,
    depth: usize,
}

/// The arguments of `#[serde(..)]`.
#[derive(Default)]
struct SerdeAttributes(BTreeMap<String, String>);

impl<'t> Schemas<'t> {
    pub(super) fn new(tree: &'t Tree) -> Self {
        Self { tree, components: Map::new() }
    }

    pub(super) fn of_name(&mut self, module: usize, name: &str, direction: Direction) -> Result<Value> {
        self.of_type(module, &syn::parse_str(name)?, direction)
    }

    pub(super) fn of_type(&mut self, module: usize, ty: &Type, direction: Direction) -> Result<Value> {
        self.derive(Scope { module, direction, depth: 0 }, ty)
    }

    fn derive(&mut self, scope: Scope, ty: &Type) -> Result<Value> {
        match ty {
            Type::Path(ty) => self.of_path(scope, &ty.path),
            Type::Reference(ty) => self.derive(scope, &ty.elem),
            Type::Array(ty) => Ok(json!({ "type": "array", "items": self.derive(scope, &ty.elem)? })),
            Type::Slice(ty) => Ok(json!({ "type": "array", "items": self.derive(scope, &ty.elem)? })),
            Type::Tuple(ty) => self.of_tuple(scope, ty.elems.iter().collect()),
            _ => bail!("`{}` has no schema", ty.to_token_stream()),
        }
    }

    fn of_tuple(&mut self, scope: Scope, types: Vec<&Type>) -> Result<Value> {
        let items: Result<Vec<Value>> = types.into_iter().map(|ty| self.derive(scope, ty)).collect();
        Ok(json!({ "type": "array", "prefixItems": items? }))
    }

    fn of_path(&mut self, scope: Scope, path: &Path) -> Result<Value> {
        let last = path.segments.last().expect("a path has a segment");
        let name = last.ident.to_string();
        Ok(match (name.as_str(), type_arguments(last).as_slice()) {
            (name, []) if lists(STRINGS, name) => json!({ "type": "string" }),
            (name, []) if lists(INTEGERS, name) => json!({ "type": "integer" }),
            ("f32" | "f64", []) => json!({ "type": "number" }),
            ("bool", []) => json!({ "type": "boolean" }),
            ("Value" | "RawValue", []) => json!({}),
            ("Option", [inner]) if scope.direction == Direction::Response => {
                nullable(self.derive(scope, inner)?)
            }
            ("Option" | "Box" | "Arc" | "Cow", [inner]) => self.derive(scope, inner)?,
            ("Vec" | "BTreeSet" | "Bounded", [item, ..]) => {
                json!({ "type": "array", "items": self.derive(scope, item)? })
            }
            ("BTreeMap" | "Map", [_, value]) => {
                json!({ "type": "object", "additionalProperties": self.derive(scope, value)? })
            }
            _ => self.of_definition(scope, path).with_context(|| format!("in the type {name}"))?,
        })
    }

    fn of_definition(&mut self, scope: Scope, path: &Path) -> Result<Value> {
        ensure!(scope.depth < DEPTH_MAX, "the type is recursive");
        let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        let Some(Place::Item { module, index }) = self.tree.resolve(scope.module, &names) else {
            bail!("the workspace does not define it; add it to openapi/schema.rs");
        };
        let scope = Scope { module, depth: scope.depth + 1, ..scope };
        let item = self.tree.items(module).get(index).expect("a place names an item");
        let attributes = match item {
            Item::Type(alias) => return self.derive(scope, &alias.ty),
            Item::Struct(item) => &item.attrs,
            Item::Enum(item) => &item.attrs,
            _ => bail!("it is no struct and no enum"),
        };
        ensure!(
            derives_serde(attributes, scope.direction),
            "it does not derive its JSON; add it to openapi/schema.rs"
        );
        let serde = SerdeAttributes::of(attributes)?;
        let mut schema = match (serde.get("into"), item) {
            (Some(stored), _) => self.derive(scope, &syn::parse_str(stored)?)?,
            (None, Item::Struct(item)) => self.of_fields(scope, &item.fields, &serde)?,
            (None, Item::Enum(item)) => self.of_enum(scope, item, &serde)?,
            _ => unreachable!("other items have returned"),
        };
        let comment = Comment::of(attributes);
        let summary = comment.summary()?;
        merge(&mut schema, summary.keywords.unwrap_or(json!({})));
        let Some(component) = comment.component() else { return Ok(schema) };
        self.components.insert(component.to_owned(), described(schema, &summary.prose));
        Ok(json!({ "$ref": format!("#/components/schemas/{component}") }))
    }

    fn of_enum(&mut self, scope: Scope, item: &ItemEnum, serde: &SerdeAttributes) -> Result<Value> {
        let mut alternatives = Vec::new();
        let mut words = Vec::new();
        let mut properties = Map::new();
        for variant in &item.variants {
            let own = SerdeAttributes::of(&variant.attrs)?;
            let name = own.name(&variant.ident.to_string(), serde)?;
            if serde.has("untagged") || own.has("untagged") {
                alternatives.push(self.of_fields(scope, &variant.fields, &own)?);
            } else if matches!(variant.fields, Fields::Unit) {
                words.push(name);
            } else {
                properties.insert(name, self.of_fields(scope, &variant.fields, &own)?);
            }
        }
        if !words.is_empty() {
            alternatives.push(json!({ "type": "string", "enum": words }));
        }
        if !properties.is_empty() {
            alternatives.push(json!({ "type": "object", "properties": properties, "maxProperties": 1 }));
        }
        Ok(if let [only] = alternatives.as_slice() { only.clone() } else { json!({ "anyOf": alternatives }) })
    }

    fn of_fields(&mut self, scope: Scope, fields: &Fields, serde: &SerdeAttributes) -> Result<Value> {
        let types: Vec<&Type> = fields.iter().map(|field| &field.ty).collect();
        match (fields, types.as_slice()) {
            (Fields::Unit, _) => return Ok(json!({ "type": "null" })),
            (Fields::Unnamed(_), [only]) => return self.derive(scope, only),
            (Fields::Unnamed(_), _) => return self.of_tuple(scope, types),
            (Fields::Named(_), _) => {}
        }
        let mut schema = json!({ "type": "object" });
        let mut required = Vec::new();
        for field in fields {
            let part = self.of_field(scope, field, serde)?;
            required.extend(part.get("required").and_then(Value::as_array).into_iter().flatten().cloned());
            if let Some(properties) = part.get("properties") {
                merge(&mut schema, json!({ "properties": properties }));
            }
        }
        if !required.is_empty() {
            merge(&mut schema, json!({ "required": required }));
        }
        // A later release may add fields to a response.
        if scope.direction == Direction::Request && serde.has("deny_unknown_fields") {
            merge(&mut schema, json!({ "additionalProperties": false }));
        }
        Ok(schema)
    }

    /// The `properties` and `required` that a field adds to its object.
    fn of_field(&mut self, scope: Scope, field: &Field, container: &SerdeAttributes) -> Result<Value> {
        let serde = SerdeAttributes::of(&field.attrs)?;
        let name = serde.name(&field.ident.to_token_stream().to_string(), container)?;
        let type_name = field.ty.to_token_stream().to_string();
        let is_option = type_name.starts_with("Option ");
        if serde.has("skip") {
            return Ok(json!({}));
        }
        if lists(&type_name, "BytesField") {
            let base64 =
                described(json!({ "type": "string" }), &format!("Replaces {name} if that is not UTF-8"));
            return Ok(
                json!({ "properties": { &name: { "type": "string" }, format!("{name}_base64"): base64 } }),
            );
        }
        let mut schema = match serde.get("with") {
            Some("copies") => json!({ "type": ["integer", "string"] }),
            Some(other) => bail!("the format {other} is unknown; add it to openapi/schema.rs"),
            None => self.derive(scope, &field.ty)?,
        };
        if serde.has("flatten") {
            ensure!(schema.get("type").is_some(), "{name} cannot be flattened; use a plain struct");
            if is_option {
                merge(&mut schema, json!({ "required": [] }));
            }
            return Ok(schema);
        }
        if scope.direction == Direction::Request && type_name == "bool" && serde.get("default") == Some("") {
            merge(&mut schema, json!({ "default": false }));
        }
        let summary = Comment::of(&field.attrs).summary()?;
        merge(&mut schema, summary.keywords.unwrap_or(json!({})));
        let is_optional = match scope.direction {
            Direction::Request => is_option || serde.has("default") || container.has("default"),
            Direction::Response => serde.has("skip_serializing_if"),
        };
        let required = if is_optional { Vec::new() } else { vec![&name] };
        Ok(json!({ "properties": { &name: described(schema, &summary.prose) }, "required": required }))
    }
}

impl SerdeAttributes {
    fn of(attributes: &[Attribute]) -> Result<Self> {
        let mut found = Self::default();
        for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("serde")) {
            attribute.parse_nested_meta(|meta| {
                let name = meta.path.to_token_stream().to_string();
                if !lists(ATTRIBUTES, &name) {
                    return Err(meta.error(format!("serde({name}) is unknown; add it to openapi/schema.rs")));
                }
                let has_value = meta.input.peek(syn::Token![=]);
                let value = if has_value { meta.value()?.parse::<LitStr>()?.value() } else { String::new() };
                found.0.insert(name, value);
                Ok(())
            })?;
        }
        Ok(found)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The name in JSON of the field or variant with these attributes.
    fn name(&self, rust_name: &str, container: &Self) -> Result<String> {
        if let Some(name) = self.get("rename") {
            return Ok(name.to_owned());
        }
        let Some(rule) = container.get("rename_all") else { return Ok(rust_name.to_owned()) };
        let mut name = String::new();
        let mut letters = rust_name.chars();
        while let Some(letter) = letters.next() {
            let begins_word = letter.is_ascii_uppercase() && !name.is_empty();
            match rule {
                "snake_case" if begins_word => name.extend(['_', letter.to_ascii_lowercase()]),
                "kebab-case" if begins_word => name.extend(['-', letter.to_ascii_lowercase()]),
                "kebab-case" if letter == '_' => name.push('-'),
                "camelCase" if begins_word => name.push(letter),
                "camelCase" if letter == '_' => {
                    name.extend(letters.next().map(|next| next.to_ascii_uppercase()))
                }
                "lowercase" | "snake_case" | "kebab-case" | "camelCase" => {
                    name.push(letter.to_ascii_lowercase())
                }
                _ => bail!("the rule {rule} is unknown; add it to openapi/schema.rs"),
            }
        }
        Ok(name)
    }
}

fn lists(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|listed| listed == word)
}

fn derives_serde(attributes: &[Attribute], direction: Direction) -> bool {
    let name = if direction == Direction::Request { "Deserialize" } else { "Serialize" };
    let mut derives = attributes.iter().filter(|attribute| attribute.path().is_ident("derive"));
    derives.any(|derive| derive.to_token_stream().to_string().contains(name))
}

fn nullable(mut schema: Value) -> Value {
    if let Some(Value::Array(words)) = schema.get_mut("enum") {
        words.push(Value::Null);
    }
    match schema.get_mut("type") {
        Some(name) if name.is_string() => *name = json!([name, "null"]),
        _ => return json!({ "anyOf": [schema, { "type": "null" }] }),
    }
    schema
}

pub(super) fn type_arguments(segment: &PathSegment) -> Vec<&Type> {
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else { return Vec::new() };
    let types = arguments.args.iter().filter_map(|argument| match argument {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    });
    types.collect()
}

pub(super) fn described(mut object: Value, description: &str) -> Value {
    if !description.is_empty() {
        merge(&mut object, json!({ "description": description }));
    }
    object
}

/// Adds the members of `more` to `all`, at every depth. Any other value is replaced.
pub(super) fn merge(all: &mut Value, more: Value) {
    match (all, more) {
        (Value::Object(members), Value::Object(more)) => {
            for (name, value) in more {
                merge(members.entry(name).or_insert(Value::Null), value);
            }
        }
        (all, more) => *all = more,
    }
}
