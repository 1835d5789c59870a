//! Bytes as text: base64 with the alphabet for addresses.
//!
//! Source: RFC 4648, 4 and 5.

use base64::Engine;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};

/// The text for `bytes`, without padding.
#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The bytes of a text in either alphabet, with or without padding. `None` if it is not base64.
#[must_use]
pub fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let in_one_alphabet = text.iter().map(|digit| match digit {
        b'+' => b'-',
        b'/' => b'_',
        digit => *digit,
    });
    let engine = if text.ends_with(b"=") { URL_SAFE } else { URL_SAFE_NO_PAD };
    engine.decode(in_one_alphabet.collect::<Vec<u8>>()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_texts_are_those_of_the_standard() {
        for (bytes, text) in [
            ("", ""),
            ("f", "Zg"),
            ("fo", "Zm8"),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg"),
            ("foobar", "Zm9vYmFy"),
        ] {
            assert_eq!(encode(bytes.as_bytes()), text);
            let padded = format!("{text:=<width$}", width = text.len().div_ceil(4) * 4);
            for text in [text, &padded] {
                assert_eq!(decode(text.as_bytes()).as_deref(), Some(bytes.as_bytes()), "{text}");
            }
        }
        assert_eq!(
            (encode(b"\xfb\xff"), decode(b"+/8="), decode(b"-_8")),
            ("-_8".into(), decode(b"-_8="), decode(b"+/8"))
        );
        assert_eq!(decode(b"-_8").as_deref(), Some(&b"\xfb\xff"[..]));
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(decode(encode(&all).as_bytes()), Some(all));
    }

    #[test]
    fn text_that_no_bytes_have_is_refused() {
        for bad in ["Z", "Zg=", "Zg===", "Zm9vZ", "Zh", "Zm9", "Z g", "Zg==Zg==", "=", "====", "Zm9v=", "é"]
        {
            assert_eq!(decode(bad.as_bytes()), None, "{bad}");
        }
    }
}
