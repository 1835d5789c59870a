//! The keys of encrypted data directories and backups, and their files.

use std::path::Path;

use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use slipring_security::{Secret, read_small};

/// No form of a key is longer.
const FILE_BYTES_MAX: usize = 1024;

/// Reads the key in a file. `purpose` names it in errors: `disk` or `backup`.
///
/// # Errors
/// The file cannot be read, or contains no key.
pub fn read_key(file: &Path, purpose: &str) -> anyhow::Result<Secret> {
    let place = file.display();
    let bytes = read_small(file, FILE_BYTES_MAX)
        .with_context(|| format!("cannot read the {purpose} key file {place}"))?;
    parse(&bytes).with_context(|| {
        format!(
            "the {purpose} key file {place} must have 32 random bytes, or their base64 or hexadecimal form; to create a key: \
             openssl rand -base64 32"
        )
    })
}

fn parse(bytes: &[u8]) -> Option<Secret> {
    if let Ok(key) = bytes.try_into() {
        return Some(Secret(key));
    }
    let text = slipring_input::text::read(bytes).ok()?;
    let text = text.trim();
    let key = match text.len() {
        64 => hex::decode(text).ok()?,
        _ => STANDARD.decode(text).ok()?,
    };
    key.try_into().ok().map(Secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_key_is_read_in_each_of_its_forms() {
        let key = [0xab; 32];
        let forms =
            [key.to_vec(), "ab".repeat(32).into_bytes(), format!("{}\n", STANDARD.encode(key)).into()];
        assert!(forms.iter().all(|form| parse(form) == Some(Secret(key))));
        let wrong: [&[u8]; 5] = [b"", &key[1..], b"secret", &[b'g'; 64], &[0xff; 44]];
        assert!(wrong.iter().all(|form| parse(form).is_none()));
    }
}
