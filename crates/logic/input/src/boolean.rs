//! Booleans: `true`, `yes`, `on`, `1` and their opposites. Capitals do not matter.

use crate::Problem;

/// Reads a boolean.
///
/// # Errors
/// The text is another word.
pub fn parse(text: &str) -> Result<bool, Problem> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err("must be true or false"),
    }
}
