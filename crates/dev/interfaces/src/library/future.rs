//! Functions that return a future, which callers can use like an `async fn`.
//!
//! Such a function promises more than an `async fn`: its future is `Send`, and a boxed one is also `Unpin` and has a
//! name. So it can replace an `async fn`, and an `async fn` cannot replace it.

use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{
    GenericArgument, GenericParam, Lifetime, PathArguments, ReturnType, Signature, Token, Type,
    TypeParamBound, parse_quote,
};

/// The `async fn` that a function can replace. `None` unless it returns a future that is `Send`.
pub(super) fn as_async(signature: &Signature) -> Option<Signature> {
    let ReturnType::Type(_, returned) = &signature.output else { return None };
    if signature.asyncness.is_some() {
        return None;
    }
    let output = output_of(returned)?;
    let mut replaced = signature.clone();
    replaced.asyncness = Some(parse_quote!(async));
    replaced.output = match output {
        Type::Tuple(unit) if unit.elems.is_empty() => ReturnType::Default,
        _ => parse_quote!(-> #output),
    };
    // A box needs a name for the lifetime of the arguments, which an `async fn` captures without one.
    let of_output = lifetimes_in(output);
    for lifetime in lifetimes_in(returned) {
        if lifetime.ident != "static" && !of_output.contains(&lifetime) {
            Elision(lifetime).visit_signature_mut(&mut replaced);
        }
    }
    Some(replaced)
}

fn output_of(future: &Type) -> Option<&Type> {
    if let Type::ImplTrait(opaque) = future {
        return output_of_bounds(&opaque.bounds);
    }
    if let Some(output) = type_argument(future, "BoxFuture") {
        return Some(output);
    }
    let Type::TraitObject(object) = type_argument(type_argument(future, "Pin")?, "Box")? else { return None };
    output_of_bounds(&object.bounds)
}

/// The `T` of `Future<Output = T> + Send`.
fn output_of_bounds(bounds: &Punctuated<TypeParamBound, Token![+]>) -> Option<&Type> {
    let named = |name: &str| {
        bounds.iter().find_map(|bound| match bound {
            TypeParamBound::Trait(bound) => bound.path.segments.last().filter(|last| last.ident == name),
            _ => None,
        })
    };
    named("Send")?;
    let GenericArgument::AssocType(output) = last_argument(&named("Future")?.arguments)? else { return None };
    Some(&output.ty)
}

/// The `T` of `wrapper<.., T>`.
fn type_argument<'t>(outer: &'t Type, wrapper: &str) -> Option<&'t Type> {
    let Type::Path(outer) = outer else { return None };
    let segment = outer.path.segments.last().filter(|last| last.ident == wrapper)?;
    let GenericArgument::Type(inner) = last_argument(&segment.arguments)? else { return None };
    Some(inner)
}

fn last_argument(arguments: &PathArguments) -> Option<&GenericArgument> {
    let PathArguments::AngleBracketed(list) = arguments else { return None };
    list.args.last()
}

fn lifetimes_in(kind: &Type) -> Vec<Lifetime> {
    struct Found(Vec<Lifetime>);

    impl VisitMut for Found {
        fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
            self.0.push(lifetime.clone());
        }
    }

    let mut found = Found(Vec::new());
    found.visit_type_mut(&mut kind.clone());
    found.0
}

/// Removes the name of one lifetime from a signature.
struct Elision(Lifetime);

impl VisitMut for Elision {
    fn visit_generics_mut(&mut self, generics: &mut syn::Generics) {
        let is_kept = |parameter: &&GenericParam| !matches!(parameter, GenericParam::Lifetime(own) if own.lifetime == self.0);
        generics.params = generics.params.iter().filter(is_kept).cloned().collect();
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let Some((_, lifetime)) = &mut receiver.reference {
            lifetime.take_if(|lifetime| *lifetime == self.0);
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.take_if(|lifetime| *lifetime == self.0);
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if *lifetime == self.0 {
            *lifetime = parse_quote!('_);
        }
    }
}
