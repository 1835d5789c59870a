//! The JSON replies that only report success.

use serde::Serialize;

/// An object without fields.
#[derive(Serialize)]
pub(crate) struct Empty {}

/// The reply to an administrative request.
#[derive(Serialize)]
pub(crate) struct Done {
    /// Always true.
    pub(crate) ok: bool,
}
