//! An element of a packed collection: a text, or an integer that stands for its digits.

use bytes::Bytes;

use super::budget::{Budget, ELEMENT_BYTES};
use super::value::Invalid;
use crate::double;

/// The length of `i64::MIN`.
const INTEGER_BYTES_MAX: usize = 20;

#[derive(Clone, Copy)]
pub(super) enum Element<'d> {
    Text(&'d [u8]),
    Integer(i64),
}

impl<'d> Element<'d> {
    /// An integer if its digits give the same text again, or else the text.
    pub(super) fn of_text(text: &'d [u8]) -> Self {
        let digits = Some(text).filter(|text| text.len() <= INTEGER_BYTES_MAX);
        let number = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse::<i64>().ok());
        number.filter(|number| number.to_string().as_bytes() == text).map_or(Self::Text(text), Self::Integer)
    }

    pub(super) fn bytes(self, budget: &mut Budget) -> Result<Bytes, Invalid> {
        match self {
            Self::Text(text) => {
                budget.charge(ELEMENT_BYTES + text.len())?;
                Ok(Bytes::copy_from_slice(text))
            }
            Self::Integer(number) => Element::Text(number.to_string().as_bytes()).bytes(budget),
        }
    }

    pub(super) fn integer(self) -> Result<i64, Invalid> {
        match self {
            Self::Text(_) => Err(Invalid::Value),
            Self::Integer(number) => Ok(number),
        }
    }

    pub(super) fn unsigned(self) -> Result<u64, Invalid> {
        self.integer()?.try_into().map_err(|_| Invalid::Value)
    }

    pub(super) fn score(self) -> Result<f64, Invalid> {
        match self {
            Self::Text(text) => double::parse_bound(text).ok_or(Invalid::Value),
            Self::Integer(number) => Ok(number as f64),
        }
    }
}
