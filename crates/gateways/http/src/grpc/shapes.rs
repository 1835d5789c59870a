//! Measures a message before it is decoded, by the descriptors of its service.
//!
//! Only the descriptor tells a nested message from a value that looks like one.
//! Source: Protocol Buffers, "Encoding".

use std::collections::{BTreeMap, HashMap};

use prost::Message as _;
use prost::encoding::decode_varint;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};

use crate::decoded::VALUE_BYTES;

/// The deepest nesting of messages, as in the decoder.
const DEPTH_MAX: u32 = 100;
/// The memory of a number in a list that has grown to twice its length.
const NUMBER_BYTES: usize = 16;

/// The request messages of all methods.
#[derive(Default)]
pub(super) struct Shapes {
    /// The name of the request message for each path.
    methods: HashMap<String, String>,
    /// The fields of each message, by their numbers.
    messages: HashMap<String, BTreeMap<u64, Field>>,
}

struct Field {
    kind: Type,
    is_list: bool,
    /// The name of its type, if it is a message.
    message: String,
}

impl Shapes {
    /// Reads encoded `FileDescriptorSet`s.
    pub(super) fn of<'d>(descriptors: impl Iterator<Item = &'d [u8]>) -> Self {
        let mut shapes = Self::default();
        for file in descriptors.filter_map(|set| FileDescriptorSet::decode(set).ok()).flat_map(|set| set.file)
        {
            let package = file.package.map(|package| format!("{package}.")).unwrap_or_default();
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{package}{}/{}", service.name(), method.name());
                    shapes.methods.insert(path, method.input_type().to_owned());
                }
            }
            file.message_type.iter().for_each(|message| shapes.add(&format!(".{package}"), message));
        }
        shapes
    }

    /// The memory for the elements of the messages in a body, or a number above `bytes_max`. `None` if a message is
    /// malformed or nested too deeply.
    pub(super) fn decoded_bytes(&self, path: &str, mut body: &[u8], bytes_max: usize) -> Option<usize> {
        let Some(name) = self.methods.get(path) else { return Some(0) };
        let mut walk = Walk { shapes: self, bytes: 0, bytes_max };
        // The decoder refuses a message that is cut or still compressed.
        while let Some((&[0, length @ ..], rest)) = body.split_first_chunk::<5>()
            && let Some((message, rest)) = rest.split_at_checked(u32::from_be_bytes(length) as usize)
        {
            walk.message(name, message, 0)?;
            body = rest;
        }
        Some(walk.bytes)
    }

    fn add(&mut self, scope: &str, message: &DescriptorProto) {
        let name = format!("{scope}{}", message.name());
        message.nested_type.iter().for_each(|nested| self.add(&format!("{name}."), nested));
        let fields = message.field.iter().map(|field| {
            let (is_list, message) = (field.label() == Label::Repeated, field.type_name().to_owned());
            (field.number().unsigned_abs().into(), Field { kind: field.r#type(), is_list, message })
        });
        self.messages.insert(name, fields.collect());
    }
}

struct Walk<'s> {
    shapes: &'s Shapes,
    bytes: usize,
    bytes_max: usize,
}

impl Walk<'_> {
    fn message(&mut self, name: &str, mut rest: &[u8], depth: u32) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }
        let fields = self.shapes.messages.get(name);
        self.bytes += VALUE_BYTES * fields.map_or(1, BTreeMap::len).max(1);
        while !rest.is_empty() && self.bytes <= self.bytes_max {
            let key = decode_varint(&mut rest).ok()?;
            let content = take(key & 7, &mut rest)?;
            match fields.and_then(|fields| fields.get(&(key >> 3))) {
                Some(Field { kind: Type::Message, message, .. }) => {
                    self.message(message, content, depth + 1)?
                }
                Some(Field { kind: Type::String | Type::Bytes, is_list: true, .. }) => {
                    self.bytes += VALUE_BYTES
                }
                // A packed list has at most one number in each byte.
                Some(Field { is_list: true, .. }) => self.bytes += NUMBER_BYTES * content.len().max(1),
                _ => {}
            }
        }
        Some(())
    }
}

/// Takes the content of a field with this wire type.
fn take<'m>(wire_type: u64, rest: &mut &'m [u8]) -> Option<&'m [u8]> {
    let length = match wire_type {
        0 => decode_varint(rest).map(|_| 0).ok()?,
        1 => 8,
        2 => decode_varint(rest).ok()?.try_into().ok()?,
        // The marks of a group. Its fields count as those of the message around it.
        3 | 4 => 0,
        5 => 4,
        _ => return None,
    };
    rest.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::super::generated::{DESCRIPTORS, v1};
    use super::*;

    fn measure(method: &str, message: &[u8], bytes_max: usize) -> Option<usize> {
        let length = u32::try_from(message.len()).expect("a length").to_be_bytes();
        let path = format!("/slipring.v1.Channels/{method}");
        Shapes::of([DESCRIPTORS].into_iter()).decoded_bytes(
            &path,
            &[&[0], &length[..], message].concat(),
            bytes_max,
        )
    }

    #[test]
    fn lists_count_and_values_do_not() {
        let list = v1::SubscribeRequest { channels: vec![Default::default(); 1000], patterns: Vec::new() };
        let list = list.encode_to_vec();
        assert_eq!(measure("Subscribe", &list, usize::MAX), Some(1002 * VALUE_BYTES));
        assert_eq!(measure("Subscribe", &list, 10 * VALUE_BYTES), Some(11 * VALUE_BYTES), "it stops early");
        let behind_group = [&[0x7b, 0x7c], &list[..]].concat();
        assert_eq!(measure("Subscribe", &behind_group, usize::MAX), Some(1002 * VALUE_BYTES));
        let value = v1::PublishRequest { channel: Default::default(), message: list.into() }.encode_to_vec();
        assert_eq!(measure("Publish", &value, usize::MAX), Some(2 * VALUE_BYTES));
        assert_eq!(measure("Publish", &value[..100], usize::MAX), None);
    }
}
