//! The textual forms of bytes, numbers and times in S3.

use std::borrow::Cow;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use http::HeaderMap;
use jiff::Timestamp;
use jiff::civil::date;
use jiff::fmt::temporal::Pieces;
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::Offset;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The bytes that S3 escapes in a parameter, and in a path.
const IN_PARAMETER: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_PARAMETER.remove(b'/');
/// The form of a time in a signature, such as `20130524T000000Z`.
const COMPACT: &str = "%Y%m%dT%H%M%SZ";

pub(crate) fn escape_parameter(text: &str) -> Cow<'_, str> {
    utf8_percent_encode(text, IN_PARAMETER).into()
}

pub(crate) fn escape_path(text: &str) -> Cow<'_, str> {
    utf8_percent_encode(text, IN_PATH).into()
}

/// Resolves escapes. `None` if the result is not UTF-8.
pub(crate) fn unescape(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(Cow::into_owned)
}

/// A number of decimal digits, without a sign.
pub(crate) fn number<N: FromStr>(text: &str) -> Option<N> {
    text.bytes().all(|digit| digit.is_ascii_digit()).then(|| text.parse().ok())?
}

/// The first value of a header. A value that is not UTF-8 counts as empty, so a check of its form refuses it.
pub(crate) fn header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| std::str::from_utf8(value.as_bytes()).unwrap_or_default())
}

/// A time in XML. It has whole seconds, so that clients find it equal to the time in a header.
pub(crate) fn xml_time(time_ms: u64) -> String {
    format!("{:.3}", timestamp(time_ms / 1_000))
}

/// A time in a header.
pub(crate) fn http_time(time_ms: u64) -> String {
    httpdate::fmt_http_date(
        UNIX_EPOCH + Duration::from_secs(timestamp(time_ms / 1_000).as_second().unsigned_abs()),
    )
}

/// The Unix seconds of a time in a header: a date of HTTP, or a date of a mail, which many clients send instead.
pub(crate) fn from_http_time(text: &str) -> Option<u64> {
    match httpdate::parse_http_date(text) {
        Ok(time) => Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs()),
        Err(_) => seconds(rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?),
    }
}

/// The Unix seconds of a time such as `20130524T000000Z`.
pub(crate) fn from_compact_time(text: &str) -> Option<u64> {
    let time = strtime::parse(COMPACT, text).ok()?.to_datetime().ok()?;
    seconds(Offset::UTC.to_timestamp(time).ok()?)
}

/// The Unix seconds of a time with a zone, such as `2013-05-24T00:00:00.000Z`.
pub(crate) fn from_iso_time(text: &str) -> Option<u64> {
    // A `Timestamp` lacks the last day of the year 9999, which clients write for "never".
    let pieces = Pieces::parse(text.trim()).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(date(1970, 1, 1).into());
    (local.as_secs() - i64::from(pieces.to_numeric_offset()?.seconds())).try_into().ok()
}

/// The form of a time that [`from_compact_time`] reads.
pub(crate) fn compact_time(time_s: u64) -> String {
    timestamp(time_s).strftime(COMPACT).to_string()
}

fn seconds(time: Timestamp) -> Option<u64> {
    time.as_second().try_into().ok()
}

/// A time beyond the year 9999 has no textual form, so it becomes the last one that has.
fn timestamp(time_s: u64) -> Timestamp {
    time_s.try_into().ok().and_then(|time_s| Timestamp::from_second(time_s).ok()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_survive_their_forms() {
        assert_eq!(from_compact_time("20130524T000001Z"), Some(1_369_353_601));
        assert_eq!(compact_time(1_369_353_601), "20130524T000001Z");
        assert_eq!(xml_time(1_369_353_601_999), "2013-05-24T00:00:01.000Z");
        assert_eq!(from_http_time(&http_time(1_369_353_601_999)), Some(1_369_353_601));
        assert_eq!(from_http_time("Friday, 24-May-13 00:00:01 GMT"), Some(1_369_353_601));
        assert_eq!(from_iso_time("2013-05-24T02:00:01.999+02:00"), Some(1_369_353_601));
        assert_eq!(from_iso_time("2013-05-24T00:00:01"), None);
        assert_eq!(from_iso_time("9999-12-31T23:59:59Z"), Some(253_402_300_799));
        assert!(http_time(u64::MAX).contains("9999") && xml_time(u64::MAX).starts_with("9999"));
        for wrong in ["", "20130524", "20131324T000000Z", "2013052ä000000Z", "20130524T000000Z0"] {
            assert_eq!(from_compact_time(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn time_in_a_header_may_have_any_zone() {
        for time in ["00:00:01 -0000", "00:00:01 +0000", "00:00:01 UTC", "05:30:01 +0530"] {
            assert_eq!(from_http_time(&format!("Fri, 24 May 2013 {time}")), Some(1_369_353_601), "{time}");
        }
        assert_eq!(from_http_time("Thu, 23 May 2013 23:00:01 -0100"), Some(1_369_353_601));
        for zone in ["+0060", "+2600", "00000", "+000", "ä000"] {
            assert_eq!(from_http_time(&format!("Fri, 24 May 2013 00:00:01 {zone}")), None, "{zone}");
        }
    }

    #[test]
    fn digits_have_no_sign() {
        assert_eq!((number::<u8>("7"), number::<u8>("+7"), number::<u8>("")), (Some(7), None, None));
        assert_eq!(hex::decode(hex::encode([0, 171, 255])).ok(), Some(vec![0, 171, 255]));
        assert_eq!((hex::decode("+1").ok(), hex::decode("abc").ok()), (None, None));
    }
}
