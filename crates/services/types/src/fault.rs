//! The two ways in which a command fails.

use std::borrow::Cow;

use slipring_model::Error;

pub(crate) type Done<T = ()> = Result<T, Fault>;

pub(crate) const SYNTAX: &str = "ERR syntax error";
pub(crate) const NOT_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const NOT_FLOAT: &str = "ERR value is not a valid float";
pub(crate) const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";
pub(crate) const NO_KEY: &str = "ERR no such key";

#[derive(Debug)]
pub(crate) enum Fault {
    /// An error reply. The script or the transaction goes on.
    Refused(Cow<'static, str>),
    /// A limit or a failure of the node. The whole request has no effect.
    Failed(Error),
}

impl From<&'static str> for Fault {
    fn from(text: &'static str) -> Self {
        Self::Refused(text.into())
    }
}

impl From<String> for Fault {
    fn from(text: String) -> Self {
        Self::Refused(text.into())
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Refuses a command unless a condition holds.
pub(crate) fn ensure(holds: bool, error: &'static str) -> Done {
    if holds { Ok(()) } else { Err(error.into()) }
}

/// An argument for the text of an error.
pub(crate) fn shown(argument: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(
        argument.get(..128).unwrap_or(argument).split(|byte| *byte == 0).next().unwrap_or_default(),
    )
}
