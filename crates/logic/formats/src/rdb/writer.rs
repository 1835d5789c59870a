//! Writes the parts of all values: lengths, times and strings. It never compresses.

use super::code;
use super::element::Element;

#[derive(Default)]
pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn raw(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// A length, or another number in the same encoding.
    pub(super) fn number(&mut self, number: u64) {
        match number {
            ..0x40 => self.raw(&[number as u8]),
            0x40..0x4000 => self.raw(&(0x4000 | number as u16).to_be_bytes()),
            0x4000..=0xffff_ffff => self.coded(code::LENGTH_32, &(number as u32).to_be_bytes()),
            _ => self.coded(code::LENGTH_64, &number.to_be_bytes()),
        }
    }

    pub(super) fn time(&mut self, ms: u64) {
        self.raw(&ms.to_le_bytes());
    }

    pub(super) fn string(&mut self, text: &[u8]) {
        match Element::of_text(text) {
            Element::Integer(number) if let Ok(number) = i8::try_from(number) => {
                self.coded(code::INTEGER_8, &number.to_le_bytes())
            }
            Element::Integer(number) if let Ok(number) = i16::try_from(number) => {
                self.coded(code::INTEGER_16, &number.to_le_bytes())
            }
            Element::Integer(number) if let Ok(number) = i32::try_from(number) => {
                self.coded(code::INTEGER_32, &number.to_le_bytes())
            }
            _ => {
                self.number(text.len() as u64);
                self.raw(text);
            }
        }
    }

    /// The number of the items, and each item.
    pub(super) fn counted<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T)) {
        self.number(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }

    fn coded(&mut self, code: u8, bytes: &[u8]) {
        self.0.push(code);
        self.raw(bytes);
    }
}
