//! The keys of encrypted data directories and backups, and their files.

use std::path::Path;

use anyhow::{Context, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use slipring_security::{Secret, read_small};

/// No form of a key is longer.
const FILE_BYTES_MAX: usize = 1024;
const FORM: &str = "must have 32 random bytes, or their base64 or hexadecimal form; to create a key: openssl rand -base64 32";

/// Reads the key in a file. `purpose` names it in errors: `disk` or `backup`.
///
/// # Errors
/// The file cannot be read, or contains no key.
pub fn read_key(file: &Path, purpose: &str) -> anyhow::Result<Secret> {
    let place = file.display();
    let bytes = read_small(file, FILE_BYTES_MAX)
        .with_context(|| format!("cannot read the {purpose} key file {place}"))?;
    parse(&bytes).map_err(|problem| anyhow!("the {purpose} key file {place} {problem}"))
}

fn parse(bytes: &[u8]) -> Result<Secret, String> {
    if let Ok(key) = bytes.try_into() {
        return Ok(Secret(key));
    }
    // Random bytes of another length end here too, so the error names both causes.
    let text =
        slipring_input::text::to_utf8(bytes).map_err(|problem| format!("{FORM}. As text, it {problem}"))?;
    let text = String::from_utf8_lossy(&text);
    let key = match text.trim() {
        text if text.len() == 64 => hex::decode(text).ok(),
        text => STANDARD.decode(text).ok(),
    };
    key.and_then(|key| key.try_into().ok()).map(Secret).ok_or_else(|| FORM.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_key_is_read_in_each_of_its_forms() {
        let key = [0xab; 32];
        let forms =
            [key.to_vec(), "ab".repeat(32).into_bytes(), format!("{}\n", STANDARD.encode(key)).into()];
        assert!(forms.iter().all(|form| parse(form) == Ok(Secret(key))));
        let wrong: [&[u8]; 5] = [b"", &key[1..], b"secret", &[b'g'; 64], &[0xff; 44]];
        assert!(wrong.iter().all(|form| parse(form).is_err()));
    }

    #[test]
    fn only_the_binary_form_may_have_zero_bytes() {
        assert!(parse(&[0; 32]) == Ok(Secret([0; 32])));
        assert!(parse(&b"a\0b\0".repeat(32)).is_err_and(|problem| problem.contains("UTF-16")));
    }
}
