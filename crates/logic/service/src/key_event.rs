//! An event of a key, for clients that watch keys.

use bytes::Bytes;
use slipring_model::EventClass;

/// A change of a key under the name that Redis gives it, such as `set`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key.
    pub key: Bytes,
    /// The class of the event.
    pub class: EventClass,
    /// The name of the event.
    pub name: &'static str,
}
