//! The JSON bodies of requests on locks and queues.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use slipring_http::{Failure, JsonBody, parse_json};

/// Reads a body. An empty one counts as `{}`. The error shows `example`.
pub(crate) fn read<T: DeserializeOwned>(JsonBody(body): &JsonBody, example: &str) -> Result<T, Failure> {
    let text = if body.trim_ascii().is_empty() { b"{}" } else { &body[..] };
    parse_json(text).map_err(|error| {
        // The parser repeats a wrong value, which may be large.
        let error = error.to_string();
        Failure::invalid(format!("the body must be like {example}: {error:.300}; nothing was changed"))
    })
}

/// A list with at most `MAX` items. The parser stops at the next one, so that a body of tiny items takes little memory.
pub(crate) struct Bounded<T, const MAX: usize>(pub(crate) Vec<T>);

impl<'d, T: Deserialize<'d>, const MAX: usize> Deserialize<'d> for Bounded<T, MAX> {
    fn deserialize<D: Deserializer<'d>>(list: D) -> Result<Self, D::Error> {
        list.deserialize_seq(Items(PhantomData))
    }
}

struct Items<T, const MAX: usize>(PhantomData<T>);

impl<'d, T: Deserialize<'d>, const MAX: usize> Visitor<'d> for Items<T, MAX> {
    type Value = Bounded<T, MAX>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'d>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            if items.len() == MAX {
                return Err(A::Error::custom(format_args!(
                    "a list has more than {MAX} items, so use several requests"
                )));
            }
            items.push(item);
        }
        Ok(Bounded(items))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_list_is_refused_before_its_end() {
        let read = |text| {
            serde_json::from_str::<Bounded<u8, 2>>(text).map(|list| list.0).map_err(|error| error.to_string())
        };
        assert_eq!(read("[1, 2]"), Ok(vec![1, 2]));
        assert!(read("[1, 2, 3, no JSON").is_err_and(|error| error.contains("more than 2 items")));
    }
}
