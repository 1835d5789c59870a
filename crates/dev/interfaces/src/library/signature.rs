//! The lines of one item: all of it that a program can rely on, without names of parameters and without paths.
//!
//! If programs can rely on a list being complete, one line has the whole list: the variants of an exhaustive enum, the
//! fields of a struct that they can build, the required items of a trait. An addition then changes that line.

use quote::{ToTokens, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{
    Attribute, Field, FnArg, ImplItem, Item, ItemEnum, ItemImpl, ItemStruct, ItemTrait, Signature, TraitItem,
    Visibility,
};

use super::future;
use crate::tree::is_hidden;

/// The lines of an item, and the paths that they name.
#[derive(Default)]
pub(super) struct Described {
    pub(super) lines: Vec<String>,
    pub(super) paths: Vec<Vec<String>>,
}

/// An item without its `#[doc(hidden)]` members. `None` if the whole item is hidden.
///
/// Hidden variants and required methods stay, because programs must match or implement them.
pub(super) fn documented(item: &Item) -> Option<Item> {
    let mut item = item.clone();
    let attributes = match &mut item {
        Item::Struct(item) => {
            for field in item.fields.iter_mut().filter(|field| is_hidden(&field.attrs)) {
                field.vis = Visibility::Inherited;
            }
            &item.attrs
        }
        Item::Impl(item) => {
            item.items.retain(|member| !matches!(member, ImplItem::Fn(method) if is_hidden(&method.attrs)));
            &item.attrs
        }
        Item::Trait(item) => {
            item.items.retain(|member| !matches!(member, TraitItem::Fn(method) if method.default.is_some() && is_hidden(&method.attrs)));
            &item.attrs
        }
        _ => return Some(item),
    };
    if is_hidden(attributes) { None } else { Some(item) }
}

/// Describes an item.
pub(super) fn of(item: &Item) -> Described {
    let mut described = Described::default();
    match item.clone() {
        Item::Struct(item) => described.add_struct(item),
        Item::Enum(item) => described.add_enum(item),
        Item::Trait(item) => described.add_trait(item),
        Item::Impl(item) => described.add_impl(item),
        Item::Fn(item) => described.add_function("", item.sig),
        Item::Const(item) => described.add_value(&item.ident.to_string(), *item.ty),
        Item::Static(item) => described.add_value(&item.ident.to_string(), *item.ty),
        Item::Type(item) => described.add_value(&format!("type {}", item.ident), *item.ty),
        _ => {}
    }
    described.lines = described.lines.iter().map(|line| tight(line)).collect();
    described
}

impl Described {
    fn add_struct(&mut self, item: ItemStruct) {
        self.add_type(&item.ident, "a struct", &item.attrs);
        if is_exhaustive(&item.attrs) && item.fields.iter().all(|field| is_public(&field.vis)) {
            let names = item.fields.members().map(|member| member.to_token_stream().to_string());
            self.add_complete_list(&item.ident, "fields", names.collect());
        }
        for (index, field) in item.fields.into_iter().enumerate() {
            if is_public(&field.vis) {
                self.add_field(&item.ident.to_string(), index, field);
            }
        }
    }

    fn add_enum(&mut self, item: ItemEnum) {
        self.add_type(&item.ident, "an enum", &item.attrs);
        if is_exhaustive(&item.attrs) {
            let names = item.variants.iter().map(|variant| variant.ident.to_string());
            self.add_complete_list(&item.ident, "variants", names.collect());
        }
        for variant in item.variants {
            let name = format!("{}::{}", item.ident, variant.ident);
            if is_exhaustive(&variant.attrs) {
                self.lines.push(format!("{name} is a variant with {} fields", variant.fields.len()));
            } else {
                self.lines.push(format!("{name} is a non-exhaustive variant"));
            }
            for (index, field) in variant.fields.into_iter().enumerate() {
                self.add_field(&name, index, field);
            }
        }
    }

    fn add_complete_list(&mut self, owner: &syn::Ident, kind: &str, mut names: Vec<String>) {
        names.sort();
        self.lines.push(format!("{owner} has exactly the {kind} ({})", names.join(", ")));
    }

    fn add_type(&mut self, name: &syn::Ident, kind: &str, attributes: &[Attribute]) {
        self.lines.push(format!("{name} is {kind}"));
        for derive in attributes.iter().filter(|attribute| attribute.path().is_ident("derive")) {
            let note = |meta: syn::meta::ParseNestedMeta<'_>| {
                self.lines.extend(
                    meta.path.segments.last().map(|last| format!("{name} implements {}", last.ident)),
                );
                Ok(())
            };
            derive.parse_nested_meta(note).expect("the compiler accepts the list");
        }
    }

    fn add_field(&mut self, owner: &str, index: usize, field: Field) {
        let name = field.ident.map_or_else(|| index.to_string(), |name| name.to_string());
        self.add_value(&format!("{owner}.{name}"), field.ty);
    }

    fn add_value(&mut self, name: &str, mut kind: syn::Type) {
        self.visit_type_mut(&mut kind);
        self.lines.push(format!("{name}: {}", kind.to_token_stream()));
    }

    /// Adds a function that programs call, and do not implement.
    fn add_function(&mut self, owner: &str, signature: Signature) {
        if let Some(replaced) = future::as_async(&signature) {
            self.add_signature(owner, replaced);
        }
        self.add_signature(owner, signature);
    }

    fn add_signature(&mut self, owner: &str, mut signature: Signature) {
        self.visit_signature_mut(&mut signature);
        let Signature { asyncness, ident, generics, inputs, output, .. } = &signature;
        let inputs = inputs.iter().map(|input| match input {
            FnArg::Receiver(own) if own.reference.is_none() && own.colon_token.is_none() => quote!(self),
            FnArg::Receiver(own) => own.to_token_stream(),
            FnArg::Typed(parameter) => parameter.ty.to_token_stream(),
        });
        let bounds = &generics.where_clause;
        self.lines.push(format!(
            "{owner}{ident}: {}",
            quote!(#asyncness fn #generics (#(#inputs),*) #output #bounds)
        ));
    }

    fn add_trait(&mut self, mut item: ItemTrait) {
        let (name, mut required) = (item.ident.clone(), Vec::new());
        item.supertraits.iter_mut().for_each(|bound| self.visit_type_param_bound_mut(bound));
        for member in item.items {
            match member {
                TraitItem::Fn(member) => {
                    required.extend(member.default.is_none().then(|| member.sig.ident.to_string()));
                    self.add_signature(&format!("{name}::"), member.sig);
                }
                TraitItem::Const(member) => {
                    required.extend(member.default.is_none().then(|| member.ident.to_string()));
                    self.add_value(&format!("{name}::{}", member.ident), member.ty);
                }
                TraitItem::Type(member) => {
                    required.push(member.ident.to_string());
                    self.lines.push(format!("{name}::{}: {}", member.ident, member.bounds.to_token_stream()));
                }
                _ => {}
            }
        }
        required.sort();
        self.lines.push(format!(
            "{name} is a trait of ({}), and needs ({})",
            item.supertraits.to_token_stream(),
            required.join(", ")
        ));
    }

    fn add_impl(&mut self, mut item: ItemImpl) {
        let syn::Type::Path(own) = &*item.self_ty else { return };
        let Some(name) = own.path.segments.last().map(|last| last.ident.clone()) else { return };
        if let Some((_, implemented, _)) = &mut item.trait_ {
            // A trait of this workspace is offered only if a path or a signature names it.
            let known = self.paths.len();
            self.visit_path_mut(implemented);
            self.paths.truncate(known);
            self.lines.push(format!("{name} implements {}", implemented.to_token_stream()));
        }
        for member in item.items {
            match member {
                ImplItem::Fn(member) if is_public(&member.vis) => {
                    self.add_function(&format!("{name}::"), member.sig)
                }
                ImplItem::Const(member) if is_public(&member.vis) => {
                    self.add_value(&format!("{name}::{}", member.ident), member.ty)
                }
                ImplItem::Type(member) => {
                    self.add_value(&format!("type {name}::{}", member.ident), member.ty)
                }
                _ => {}
            }
        }
    }
}

impl VisitMut for Described {
    /// Notes a path, and removes its modules, which begin with a small letter.
    fn visit_path_mut(&mut self, path: &mut syn::Path) {
        self.paths.push(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        let is_module =
            |segment: &&syn::PathSegment| segment.ident.to_string().starts_with(char::is_lowercase);
        let modules = path.segments.iter().take_while(is_module).count().min(path.segments.len() - 1);
        path.segments = path.segments.iter().skip(modules).cloned().collect();
        visit_mut::visit_path_mut(self, path);
    }

    /// Lists such as that of all hunts may grow.
    fn visit_type_array_mut(&mut self, array: &mut syn::TypeArray) {
        if array.elem.to_token_stream().to_string() != "u8" {
            array.len = syn::parse_quote!(_);
        }
        visit_mut::visit_type_array_mut(self, array);
    }
}

fn is_exhaustive(attributes: &[Attribute]) -> bool {
    !attributes.iter().any(|attribute| attribute.path().is_ident("non_exhaustive"))
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// Removes the spaces and last commas that only the printing of tokens or the formatter adds.
pub(super) fn tight(line: &str) -> String {
    let rules = [
        (" :: ", "::"),
        (" < ", "<"),
        (" >", ">"),
        (" ,", ","),
        ("& ", "&"),
        (" : ", ": "),
        (",>", ">"),
        (",)", ")"),
    ];
    rules
        .iter()
        .fold(line.to_owned(), |line, (wide, tight)| line.replace(wide, tight))
        .trim_end_matches(',')
        .to_owned()
}
