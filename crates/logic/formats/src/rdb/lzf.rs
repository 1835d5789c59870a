//! Decompresses LZF, the compression of long strings in the payloads of Redis.
//!
//! The data is a list of runs. A run begins with a byte. If that is below 32, that many bytes and one more follow as they are.
//! Otherwise the run repeats earlier output: the first three bits and perhaps another byte give its length, the other five
//! bits and the last byte its distance.

/// A run of three bytes repeats at most 264 bytes.
const RATIO_MAX: usize = 88;

/// Decompresses data that has `length` bytes when it is whole. Returns `None` if the data is invalid.
pub(super) fn decompress(mut data: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(length.min(data.len().saturating_mul(RATIO_MAX)));
    while let Some((&first, rest)) = data.split_first() {
        data = if first < 32 {
            let (run, rest) = rest.split_at_checked(usize::from(first) + 1)?;
            output.extend_from_slice(run);
            rest
        } else {
            repeat(first, rest, &mut output)?
        };
        if output.len() > length {
            return None;
        }
    }
    (output.len() == length).then_some(output)
}

/// Repeats earlier output. Returns the data after the run.
fn repeat<'d>(first: u8, data: &'d [u8], output: &mut Vec<u8>) -> Option<&'d [u8]> {
    let (more, data) = if first >> 5 == 7 { data.split_first()? } else { (&0, data) };
    let (low, data) = data.split_first()?;
    let distance = usize::from(first & 31) << 8 | usize::from(*low);
    let start = output.len().checked_sub(distance + 1)?;
    // The run may reach into its own output.
    for at in start..start + usize::from(first >> 5) + usize::from(*more) + 2 {
        output.push(*output.get(at)?);
    }
    Some(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_repeats_earlier_output() {
        assert_eq!(decompress(b"\x02abc\x20\x02", 6).as_deref(), Some(&b"abcabc"[..]));
        assert_eq!(decompress(b"\x00a\xe0\x01\x00", 11).as_deref(), Some(&b"aaaaaaaaaaa"[..]));
    }

    #[test]
    fn invalid_data_is_refused() {
        for (data, length) in [
            (&b"\x02ab"[..], 3),
            (b"\x00a\x20", 4),
            (b"\x00a\xe0\x01", 11),
            (b"\x00a\x20\x01", 4),
            (b"\x20\x00", 3),
            (b"\x02abc", 2),
            (b"\x02abc", 4),
        ] {
            assert_eq!(decompress(data, length), None, "{data:?}");
        }
    }
}
