//! Reads a [`Proposal`], whose commands have no tag of their own.
//!
//! The derived code for an untagged variant buffers its input, and then cannot read the numbers that JSON uses as keys.

use std::fmt;

use serde::de::value::{EnumAccessDeserializer, StringDeserializer};
use serde::de::{DeserializeSeed, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::Proposal;
use crate::layout::Command;

impl<'de> Deserialize<'de> for Proposal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum("Proposal", &[], ProposalVisitor)
    }
}

struct ProposalVisitor;

impl<'de> Visitor<'de> for ProposalVisitor {
    type Value = Proposal;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a change to the layout")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Proposal, A::Error> {
        let (name, content) = access.variant::<String>()?;
        if name == "Amendment" {
            return content.newtype_variant().map(Proposal::Amendment);
        }
        Command::deserialize(EnumAccessDeserializer::new(NamedVariant { name, content }))
            .map(Proposal::Command)
    }
}

/// A variant whose name has been read already.
struct NamedVariant<V> {
    name: String,
    content: V,
}

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for NamedVariant<V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        let name = seed.deserialize(StringDeserializer::<V::Error>::new(self.name))?;
        Ok((name, self.content))
    }
}
