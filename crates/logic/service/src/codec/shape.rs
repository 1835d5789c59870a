//! The fingerprint of a value's shape: the names and places of its variants and fields, and the kinds of their values.
//!
//! Invariant: it ignores what may differ between two programs that read each other correctly: the names of types, variants that the
//! value does not use, the width of integers, and the order and number of elements.

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

type Done = Result<(), std::fmt::Error>;

/// Returns `None` if the value cannot be written, or leaves a field out. Its postcard would then be read as another value.
pub(super) fn fingerprint(value: &impl Serialize) -> Option<[u8; 4]> {
    let mut marks = Marks::new();
    value.serialize(Place { marks: &mut marks, path: 0, fields: 0 }).ok()?;
    Some((marks.into_iter().fold(0, u64::wrapping_add) as u32).to_le_bytes())
}

/// The distinct hashes of the places in a value, each with its kind. The type limits their number.
type Marks = SmallVec<u64, 16>;

/// One place in a value.
struct Place<'m> {
    marks: &'m mut Marks,
    /// The hash of the nearest variant or field around it.
    path: u64,
    /// The number of its fields so far.
    fields: u64,
}

impl Place<'_> {
    fn mark(&mut self, kind: &str) {
        let mark = xxh3_64_with_seed(kind.as_bytes(), self.path);
        if !self.marks.contains(&mark) {
            self.marks.push(mark);
        }
    }

    fn variant(mut self, index: u32, name: &str) -> Self {
        self.path = xxh3_64_with_seed(name.as_bytes(), index.into());
        self.mark("variant");
        self
    }

    fn field(&mut self, name: &str, value: &(impl Serialize + ?Sized)) -> Done {
        self.fields += 1;
        let path = xxh3_64_with_seed(name.as_bytes(), self.fields);
        let mut field = Place { marks: self.marks, path, fields: 0 };
        field.mark("field");
        value.serialize(field)
    }

    fn element(&mut self, value: &(impl Serialize + ?Sized)) -> Done {
        value.serialize(Place { marks: self.marks, path: self.path, fields: 0 })
    }
}

macro_rules! kinds {
    ($($kind:literal: $($method:ident($type:ty))+;)+) => {$($(
        fn $method(mut self, _: $type) -> Done {
            self.mark($kind);
            Ok(())
        }
    )+)+};
}

impl Serializer for Place<'_> {
    type Ok = ();
    type Error = std::fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    kinds! {
        "bool": serialize_bool(bool);
        "i8": serialize_i8(i8);
        "signed": serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128);
        "unsigned": serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128);
        "f32": serialize_f32(f32);
        "f64": serialize_f64(f64);
        "text": serialize_char(char) serialize_str(&str);
    }

    // A `Vec<u8>` and `Bytes` have the same encoding, and may be long. So bytes leave no mark.
    fn serialize_u8(self, _: u8) -> Done {
        Ok(())
    }

    fn serialize_bytes(self, _: &[u8]) -> Done {
        Ok(())
    }

    fn serialize_none(self) -> Done {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Done {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Done {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &'static str, index: u32, name: &'static str) -> Done {
        self.variant(index, name);
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Done {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        index: u32,
        name: &'static str,
        value: &T,
    ) -> Done {
        value.serialize(self.variant(index, name))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Self::Error> {
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Self::Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, Self::Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        index: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Self, Self::Error> {
        Ok(self.variant(index, name))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Self::Error> {
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Self::Error> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        index: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Self, Self::Error> {
        Ok(self.variant(index, name))
    }

    /// As postcard, so that types take the same form.
    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! compounds {
    ($($name:ident: $($method:ident($($key:ident)?) => $visit:ident($($argument:expr)?))+ $(, $skip:ident)?;)+) => {$(
        impl $name for Place<'_> {
            type Ok = ();
            type Error = std::fmt::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: &'static str,)? value: &T) -> Done {
                self.$visit($($argument,)? value)
            })+

            $(fn $skip(&mut self, _: &'static str) -> Done {
                Err(std::fmt::Error)
            })?

            fn end(self) -> Done {
                Ok(())
            }
        }
    )+};
}

compounds! {
    SerializeSeq: serialize_element() => element();
    SerializeMap: serialize_key() => element() serialize_value() => element();
    // An array is a tuple, and may be long.
    SerializeTuple: serialize_element() => element();
    SerializeTupleStruct: serialize_field() => field("");
    SerializeTupleVariant: serialize_field() => field("");
    SerializeStruct: serialize_field(name) => field(name), skip_field;
    SerializeStructVariant: serialize_field(name) => field(name), skip_field;
}
