//! The textual forms of bytes, numbers and times in S3.

use std::borrow::Cow;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::HeaderMap;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The bytes that S3 escapes in a parameter, and in a path.
const IN_PARAMETER: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_PARAMETER.remove(b'/');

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
    humantime::format_rfc3339_millis(whole_seconds(time_ms)).to_string()
}

/// A time in a header.
pub(crate) fn http_time(time_ms: u64) -> String {
    httpdate::fmt_http_date(whole_seconds(time_ms))
}

/// The Unix seconds of a time in a header. Many clients write it as in a mail, with a zone such as `-0000` instead of `GMT`.
pub(crate) fn from_http_time(text: &str) -> Option<u64> {
    let read = |text: &str| seconds(httpdate::parse_http_date(text).ok()?);
    match text.trim().rsplit_once(' ').and_then(|(local, zone)| Some((local, zone_offset_s(zone)?))) {
        Some((local, offset_s)) => read(&format!("{local} GMT"))?.checked_add_signed(-offset_s),
        None => read(text),
    }
}

/// The seconds by which a zone such as `+0530` is ahead of UTC.
fn zone_offset_s(zone: &str) -> Option<i64> {
    if matches!(zone, "UTC" | "UT") {
        return Some(0);
    }
    let (sign, digits) = zone.split_at_checked(1).filter(|(_, digits)| digits.len() == 4)?;
    let clock = number::<i64>(digits).filter(|clock| clock / 100 < 24 && clock % 100 < 60)?;
    let offset_s = clock / 100 * 3_600 + clock % 100 * 60;
    match sign {
        "+" => Some(offset_s),
        "-" => Some(-offset_s),
        _ => None,
    }
}

/// The Unix seconds of a time such as `20130524T000000Z`.
pub(crate) fn from_compact_time(text: &str) -> Option<u64> {
    let part = |begin, end| text.get(begin..end).filter(|_| text.len() == 16 && text.is_ascii());
    let (year, month, day_and_hour) = (part(0, 4)?, part(4, 6)?, part(6, 11)?);
    let long = format!("{year}-{month}-{day_and_hour}:{}:{}", part(11, 13)?, part(13, 16)?);
    seconds(humantime::parse_rfc3339(&long).ok()?)
}

/// The Unix seconds of a time in UTC such as `2013-05-24T00:00:00.000Z`.
pub(crate) fn from_iso_time(text: &str) -> Option<u64> {
    let text = text.is_ascii().then(|| text.trim().replace("+00:00", "Z"))?;
    seconds(humantime::parse_rfc3339(&text).ok()?)
}

/// The form of a time that [`from_compact_time`] reads.
pub(crate) fn compact_time(time_s: u64) -> String {
    let time = whole_seconds(time_s.saturating_mul(1_000));
    humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], "")
}

fn seconds(time: SystemTime) -> Option<u64> {
    time.duration_since(UNIX_EPOCH).ok().map(|since| since.as_secs())
}

fn whole_seconds(time_ms: u64) -> SystemTime {
    // The libraries refuse to write a year after 9999.
    const LAST_S: u64 = 253_402_300_799;
    UNIX_EPOCH + Duration::from_secs((time_ms / 1_000).min(LAST_S))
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
        for zone in ["+0060", "+2400", "00000", "+000", "ä000"] {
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
