//! Files that contain a password or the token of a user.

use std::path::Path;

use anyhow::Context;
use slipring_input::text::first_line;
use slipring_security::read_small_text;

/// The largest file with a secret.
pub const SECRET_BYTES_MAX: usize = 4 * 1024;

/// The first line of a file. `note` gets a warning about a line that is probably not as its author meant it.
///
/// # Errors
/// The file cannot be read, or is empty.
pub fn read_secret(path: &Path, note: &dyn Fn(&str)) -> anyhow::Result<String> {
    let place = path.display();
    let text = read_small_text(path, SECRET_BYTES_MAX).with_context(|| format!("cannot read {place}"))?;
    let secret = first_line(&text).with_context(|| format!("{place} is empty"))?;
    // On Windows, `echo secret > FILE` writes such a space.
    if secret.trim() != secret {
        note(&format!("the line in {place} begins or ends with a space; in a password, that space counts"));
    }
    Ok(secret.to_owned())
}
