//! Lets other crates read a layout with the code that the group has anyway. A second copy would add 300 kB to every program.

use slipring_ring::Layout;

/// Reads a layout from JSON.
///
/// # Errors
/// The text is no layout.
#[inline(never)]
pub fn layout_from_json(json: &[u8]) -> serde_json::Result<Layout> {
    serde_json::from_slice(json)
}
