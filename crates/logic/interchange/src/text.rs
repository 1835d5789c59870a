//! Keys, numbers and the ids of streams as text.

use std::str::FromStr;

use slipring_formats::rdb::StreamId;

/// The most bytes of a key in a message.
const SHOWN_BYTES_MAX: usize = 100;

/// A key for a message: in quotes, shortened, and without a character that could control a terminal.
pub fn quoted(key: &[u8]) -> String {
    let shown = key.get(..SHOWN_BYTES_MAX).unwrap_or(key);
    let rest = if shown.len() < key.len() { "..." } else { "" };
    match str::from_utf8(shown) {
        Ok(text) => format!("{text:?}{rest}"),
        Err(_) => format!("\"{}\"{rest}", shown.escape_ascii()),
    }
}

/// The id of a stream's entry, as in `5-1`.
pub fn id_text((ms, sequence): StreamId) -> String {
    format!("{ms}-{sequence}")
}

/// Reads the text of an id.
pub fn parse_id(text: &[u8]) -> Option<StreamId> {
    let (ms, sequence) = str::from_utf8(text).ok()?.split_once('-')?;
    Some((ms.parse().ok()?, sequence.parse().ok()?))
}

pub(crate) fn number<N: FromStr>(digits: &[u8]) -> Option<N> {
    str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_key_has_no_control_character() {
        assert_eq!(quoted("é\x1b[2J\u{202e}".as_bytes()), r#""é\u{1b}[2J\u{202e}""#);
        assert_eq!(quoted(b"\xff\n"), r#""\xff\n""#);
        assert_eq!(quoted(&[b'a'; 500]).len(), SHOWN_BYTES_MAX + 5);
    }
}
