//! The context of a trace: it connects the parts of one request on several nodes.
//!
//! Source: W3C Trace Context, the header `traceparent`.

/// The trace of a request, and the span that later parts have as their parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The id of the trace.
    pub trace: u128,
    /// The id of the span.
    pub span: u64,
}

impl TraceContext {
    /// Reads a header `traceparent`. Also returns whether the caller records the trace. `None` if the header is invalid.
    #[must_use]
    pub fn of_header(header: &str) -> Option<(Self, bool)> {
        let mut parts = header.split('-');
        let mut number = |digits: usize| {
            let part = parts.next().filter(|part| part.len() == digits)?;
            let is_hex = part.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(part, 16).ok().filter(|_| is_hex)
        };
        let (version, trace, span, flags) = (number(2)?, number(32)?, number(16)?, number(2)?);
        // Later versions may have more parts.
        let is_valid = version != 0xff && trace != 0 && span != 0 && (version > 0 || parts.next().is_none());
        is_valid.then_some((Self { trace, span: span as u64 }, flags & 1 == 1))
    }

    /// The bytes of the context in a message.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 24] {
        let mut bytes = [0; 24];
        let (trace, span) = bytes.split_at_mut(16);
        trace.copy_from_slice(&self.trace.to_le_bytes());
        span.copy_from_slice(&self.span.to_le_bytes());
        bytes
    }

    /// Reverts [`TraceContext::to_bytes`]. `None` for any other number of bytes.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (trace, span) = bytes.split_first_chunk()?;
        Some(Self { trace: u128::from_le_bytes(*trace), span: u64::from_le_bytes(span.try_into().ok()?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_follows_the_standard() {
        let (trace, span) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        let context =
            TraceContext { trace: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736, span: 0xf0_67aa_0ba9_02b7 };
        let read = |header: String| TraceContext::of_header(&header);
        assert_eq!(read(format!("00-{trace}-{span}-01")), Some((context, true)));
        assert_eq!(read(format!("00-{trace}-{span}-00")), Some((context, false)));
        assert_eq!(read(format!("01-{trace}-{span}-03-later")), Some((context, true)));
        let zeros = "0".repeat(32);
        for bad in [
            String::new(),
            format!("ff-{trace}-{span}-01"),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-01-more"),
            format!("00-{zeros}-{span}-01"),
            format!("00-{trace}-0000000000000000-01"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-+{}-{span}-01", &trace[1..]),
        ] {
            assert_eq!(read(bad.clone()), None, "{bad}");
        }
    }

    #[test]
    fn context_survives_its_way_through_a_message() {
        let context = TraceContext { trace: 7 << 90, span: 9 << 50 };
        assert_eq!(TraceContext::from_bytes(&context.to_bytes()), Some(context));
        assert_eq!(TraceContext::from_bytes(&[0; 23]), None);
        assert_eq!(TraceContext::from_bytes(&[0; 25]), None);
    }
}
