//! The range of bytes that a request names.
//!
//! Source: RFC 9110, section 14.

use std::ops::Range;

use slipring_blobs::Wanted;

use crate::error::{Code, Result};
use crate::text::number;

/// The bytes that a header `Range` selects in an object of `size` bytes. Like S3, it ignores a header that is malformed or
/// has several ranges.
pub(crate) fn of_read(text: &str, size: u64) -> Result<Option<Range<u64>>> {
    match Wanted::of(text, size) {
        Wanted::Whole => Ok(None),
        Wanted::Part(range) => Ok(Some(range)),
        Wanted::Beyond => {
            Err(Code::InvalidRange.because(format!("the range has none of the {size} bytes of the object")))
        }
    }
}

/// The bytes that `x-amz-copy-source-range` selects. All of them must exist.
pub(crate) fn of_copy(text: &str, size: u64) -> Result<Range<u64>> {
    match ends(text) {
        Some((Some(first), Some(last))) if first <= last && last < size => Ok(first..last + 1),
        _ => Err(Code::InvalidArgument.because(format!(
            "x-amz-copy-source-range must be bytes=FIRST-LAST, within the {size} bytes of the source"
        ))),
    }
}

fn ends(text: &str) -> Option<(Option<u64>, Option<u64>)> {
    let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
    let end = |text: &str| match text.trim() {
        "" => Some(None),
        // A number with too many digits is beyond the end of any object.
        text => {
            text.bytes().all(|digit| digit.is_ascii_digit()).then(|| Some(number(text).unwrap_or(u64::MAX)))
        }
    };
    end(first).zip(end(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_cut_ignored_or_refused() {
        for (text, expected) in [
            ("bytes=2-4", Ok(Some(2..5))),
            ("bytes=2-", Ok(Some(2..10))),
            ("bytes=2-99999999999999999999999", Ok(Some(2..10))),
            ("bytes=-3", Ok(Some(7..10))),
            ("bytes=-30", Ok(Some(0..10))),
            ("bytes=4-2", Ok(None)),
            ("bytes=1-2,4-5", Ok(None)),
            ("lines=1-2", Ok(None)),
            ("bytes=10-", Err(Code::InvalidRange)),
            ("bytes=-0", Err(Code::InvalidRange)),
        ] {
            assert_eq!(of_read(text, 10).map_err(|error| error.code), expected, "{text}");
        }
        assert!(of_read("bytes=0-", 0).is_err());
        assert_eq!((of_copy("bytes=0-9", 10).ok(), of_copy("bytes=0-10", 10).ok()), (Some(0..10), None));
    }
}
