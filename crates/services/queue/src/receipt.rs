//! The name of one attempt on one message.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};

use crate::limits::ID_BYTES_MAX;

/// The name of one attempt on one message. As text, it is `LEASE-ID`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Receipt {
    /// The id of the message.
    pub id: String,
    /// The revision of the receive. It never returns, even if the queue is deleted or the id is used again.
    pub lease: u64,
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.lease, self.id)
    }
}

impl FromStr for Receipt {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parts = text.split_once('-').filter(|(_, id)| is_id(id));
        let receipt =
            parts.and_then(|(lease, id)| Some(Self { id: id.to_owned(), lease: lease.parse().ok()? }));
        receipt.ok_or_else(|| {
            let shown: String = text.chars().take(40).collect();
            let message =
                format!("{shown:?} is not a receipt; use the field \"receipt\" of a received message");
            Error::new(ErrorKind::Invalid, message)
        })
    }
}

/// Whether a text can be the id of a message.
pub(crate) fn is_id(text: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&text.len())
}
