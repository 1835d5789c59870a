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
/// The file cannot be read, or is empty, or fails [`check_characters`].
pub fn read_secret(path: &Path, note: &dyn Fn(&str)) -> anyhow::Result<String> {
    let place = path.display();
    let text = read_small_text(path, SECRET_BYTES_MAX).with_context(|| format!("cannot read {place}"))?;
    let secret = first_line(&text).with_context(|| format!("{place} is empty"))?;
    check_characters(secret).with_context(|| format!("cannot read {place}"))?;
    // On Windows, `echo secret > FILE` writes such a space.
    if secret.trim() != secret {
        note(&format!("the line in {place} begins or ends with a space; in a password, that space counts"));
    }
    Ok(secret.to_owned())
}

/// Refuses a secret with a control character. In many alphabets, UTF-16 has those where Latin text has zero bytes.
///
/// # Errors
/// It has one other than a tab.
pub fn check_characters(secret: &str) -> anyhow::Result<()> {
    anyhow::ensure!(
        !secret.contains(|character: char| character.is_ascii_control() && character != '\t'),
        "it has a control character, so it is probably UTF-16 without a byte order mark; save it as UTF-8"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_in_utf_16_without_a_mark_or_a_zero_byte_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("password");
        for password in ["пароль", "κωδικός", "סיסמה"] {
            for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                std::fs::write(&path, Vec::from_iter(password.encode_utf16().flat_map(to_bytes))).unwrap();
                let refusal = format!("{:#}", read_secret(&path, &|_| {}).unwrap_err());
                assert!(refusal.contains("save it as UTF-8"), "{refusal}");
            }
            std::fs::write(&path, password).unwrap();
            assert_eq!(read_secret(&path, &|_| {}).unwrap(), password);
        }
    }
}
