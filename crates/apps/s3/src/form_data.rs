//! A parser for `multipart/form-data` that takes its input in pieces.
//!
//! Invariant: the result does not depend on how the input is cut, and the parser holds back at most the head of one part.
//! Source: RFC 7578.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, BytesMut};
use memchr::memmem::{self, Finder};

use crate::error::{Code, Error, Result};

const BOUNDARY_BYTES_MAX: usize = 200;
const HEAD_BYTES_MAX: usize = 4 * 1024;
const HEAD_END: &[u8] = b"\r\n\r\n";

/// Values by their names in lower case.
pub(crate) type Fields = BTreeMap<String, String>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A field begins. Its name is in lower case.
    Field {
        name: String,
        filename: String,
    },
    /// More of the current field, or of the text before the first one.
    Data(Bytes),
    End,
}

pub(crate) struct Parser {
    delimiter: Finder<'static>,
    buffer: BytesMut,
    is_after_delimiter: bool,
}

impl Parser {
    pub(crate) fn new(content_type: &str) -> Result<Self> {
        let boundary =
            parameters(content_type, "multipart/form-data").and_then(|mut all| all.remove("boundary"));
        let boundary = boundary
            .filter(|text| (1..=BOUNDARY_BYTES_MAX).contains(&text.len()))
            .ok_or_else(|| malformed("its Content-Type must be multipart/form-data with a boundary"))?;
        Ok(Self {
            delimiter: Finder::new(&format!("\r\n--{boundary}")).into_owned(),
            // The first delimiter has no line end before it.
            buffer: BytesMut::from("\r\n"),
            is_after_delimiter: false,
        })
    }

    pub(crate) fn push(&mut self, input: &[u8]) {
        self.buffer.extend_from_slice(input);
    }

    /// The next event. `None` if it needs more input.
    pub(crate) fn next(&mut self) -> Result<Option<Event>> {
        if !self.is_after_delimiter {
            let length = self.delimiter.needle().len();
            let found = self.delimiter.find(&self.buffer);
            if found != Some(0) {
                // The last bytes may be the beginning of a delimiter.
                let certain = found.unwrap_or(self.buffer.len().saturating_sub(length));
                return Ok((certain > 0).then(|| Event::Data(self.buffer.split_to(certain).freeze())));
            }
            self.buffer.advance(length);
            self.is_after_delimiter = true;
        }
        if self.buffer.starts_with(b"--") {
            return Ok(Some(Event::End));
        }
        match memmem::find(self.buffer.get(..HEAD_BYTES_MAX).unwrap_or(&self.buffer), HEAD_END) {
            Some(length) => {
                self.is_after_delimiter = false;
                let field = read_head(&self.buffer.split_to(length + HEAD_END.len()));
                field
                    .map(Some)
                    .ok_or_else(|| malformed("each part needs a Content-Disposition with a name, in UTF-8"))
            }
            None if self.buffer.len() < HEAD_BYTES_MAX => Ok(None),
            None => Err(malformed(&format!("the headers of a part have more than {HEAD_BYTES_MAX} bytes"))),
        }
    }
}

fn read_head(head: &[u8]) -> Option<Event> {
    let mut lines = std::str::from_utf8(head).ok()?.split("\r\n");
    lines.next().filter(|rest_of_delimiter| rest_of_delimiter.trim().is_empty())?;
    let mut headers = lines.filter_map(|line| line.split_once(':'));
    let (_, disposition) = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"))?;
    let mut parameters = parameters(disposition, "form-data")?;
    let name = parameters.get("name")?.to_ascii_lowercase();
    Some(Event::Field { name, filename: parameters.remove("filename").unwrap_or_default() })
}

/// The parameters of a header such as `kind; a=1; b="2"`.
fn parameters(header: &str, kind: &str) -> Option<Fields> {
    let (_, mut rest) = header.split_once(';').filter(|(own, _)| own.trim().eq_ignore_ascii_case(kind))?;
    let mut found = Fields::new();
    while let Some((name, after)) = rest.split_once('=') {
        let value;
        (value, rest) = match after.strip_prefix('"') {
            Some(quoted) => split_at_quote(quoted)?,
            None => after.split_once(';').unwrap_or((after, "")),
        };
        found.insert(name.trim_matches([';', ' ', '\t']).to_ascii_lowercase(), value.replace("\\\"", "\""));
    }
    Some(found)
}

/// Libraries escape a quote with a backslash, while browsers send backslashes as they are. So only `\"` is an escape.
fn split_at_quote(text: &str) -> Option<(&str, &str)> {
    let mut splits =
        text.match_indices('"').filter_map(|(index, _)| text.get(..index).zip(text.get(index + 1..)));
    splits.find(|(before, _)| !before.ends_with('\\'))
}

pub(crate) fn malformed(reason: &str) -> Error {
    Code::MalformedPOSTRequest.because(format!("the form is rejected: {reason}; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn file_survives_any_cuts(file in "(\r\n|\r|--|\r\n--x|a){0,20}", step in 1..40_usize) {
            let head = r#"Content-Disposition: form-data; filename="a;name=\"b"; name=File"#;
            let body = format!("--xy\r\n{head}\r\n\r\n{file}\r\n--xy--");
            let mut parser = Parser::new("multipart/form-data; boundary=\"xy\"").expect("valid");
            let mut pieces = body.as_bytes().chunks(step);
            let mut seen = Vec::new();
            loop {
                match parser.next().expect("valid") {
                    None => parser.push(pieces.next().expect("the form has an end")),
                    Some(Event::Field { name, filename }) => seen.extend(format!("{name} {filename} ").bytes()),
                    Some(Event::Data(data)) => seen.extend(data),
                    Some(Event::End) => break,
                }
            }
            prop_assert_eq!(seen, format!("file a;name=\"b {file}").into_bytes());
        }
    }
}
