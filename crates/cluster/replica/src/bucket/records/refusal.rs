//! The failure of a request on a partition, which tells an outdated layout from an error.

use slipring_model::Error;

/// The reason why a partition did not run a request.
#[derive(Clone, Debug)]
pub enum Refusal {
    /// The request was made under an older layout of this partition. Nothing was changed.
    Stale,
    /// The request failed.
    Failed(Error),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Stale => Error::unavailable("the partition is moving; nothing was done, try again"),
            Refusal::Failed(error) => error,
        }
    }
}
