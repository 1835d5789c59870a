//! Reads `multipart/form-data` in pieces, with `multer`.
//!
//! `multer` buffers all that its input offers, and has no limit for the headers of a part. So the caller pushes a piece only
//! when the parser needs one.
//!
//! Invariant: the parser holds at most one piece and the headers of one part.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::{FutureExt, StreamExt};
use multer::{Field, Multipart};

use crate::error::{Code, Error, Result};

/// The most bytes of the headers of a part, and of the text before the first part.
const HEAD_BYTES_MAX: usize = 8 * 1024;

/// Values by their names in lower case.
pub(crate) type Fields = BTreeMap<String, String>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A field begins. Its name is in lower case.
    Field {
        name: String,
        filename: String,
    },
    /// More of the current field.
    Data(Bytes),
    End,
}

pub(crate) struct Parser {
    input: UnboundedSender<Bytes>,
    form: Multipart<'static>,
    field: Option<Field<'static>>,
    bytes_since_event: usize,
}

impl Parser {
    pub(crate) fn new(content_type: &str) -> Result<Self> {
        let boundary = multer::parse_boundary(content_type)
            .map_err(|_| malformed("its Content-Type must be multipart/form-data with a boundary"))?;
        let (input, pieces) = unbounded();
        let form = Multipart::new(pieces.map(Ok::<Bytes, Infallible>), boundary);
        Ok(Self { input, form, field: None, bytes_since_event: 0 })
    }

    pub(crate) fn push(&mut self, piece: Bytes) {
        self.bytes_since_event += piece.len();
        // The receiver is in `form`, so it is open.
        let _ = self.input.unbounded_send(piece);
    }

    /// The next event. `None` if it needs more input.
    pub(crate) fn next(&mut self) -> Result<Option<Event>> {
        let event = self.event().now_or_never().transpose()?;
        if event.is_some() {
            self.bytes_since_event = 0;
        } else if self.bytes_since_event > HEAD_BYTES_MAX {
            return Err(malformed(&format!("the headers of a part have more than {HEAD_BYTES_MAX} bytes")));
        }
        Ok(event)
    }

    async fn event(&mut self) -> Result<Event> {
        let unreadable = |_| malformed("a boundary or the headers of a part are malformed");
        if let Some(field) = &mut self.field {
            while let Some(data) = field.chunk().await.map_err(unreadable)? {
                if !data.is_empty() {
                    return Ok(Event::Data(data));
                }
            }
            self.field = None;
        }
        let Some(field) = self.form.next_field().await.map_err(unreadable)? else { return Ok(Event::End) };
        let unnamed = || malformed("each part needs a Content-Disposition with a name, in UTF-8");
        let name = field.name().ok_or_else(unnamed)?.to_ascii_lowercase();
        let filename = field.file_name().unwrap_or_default().to_owned();
        self.field = Some(field);
        Ok(Event::Field { name, filename })
    }
}

pub(crate) fn malformed(reason: &str) -> Error {
    Code::MalformedPOSTRequest.because(format!("the form is rejected: {reason}; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn endless_headers_are_not_buffered() {
        for begin in ["", "--xy\r\nContent-Disposition: form-data; name="] {
            let mut parser = Parser::new("multipart/form-data; boundary=xy").expect("valid");
            parser.push(begin.into());
            assert!(parser.next().is_ok_and(|event| event.is_none()));
            parser.push(vec![b'a'; HEAD_BYTES_MAX + 1].into());
            assert!(parser.next().is_err());
        }
    }

    proptest! {
        #[test]
        fn file_survives_any_cuts(file in "(\r\n|\r|--|\r\n--x|a){0,20}", step in 1..40_usize) {
            let head = r#"Content-Disposition: form-data; name=File; filename="a;name=\"b""#;
            let body = format!("--xy\r\n{head}\r\n\r\n{file}\r\n--xy--");
            let mut parser = Parser::new("multipart/form-data; boundary=\"xy\"").expect("valid");
            let mut pieces = body.as_bytes().chunks(step);
            let mut seen = Vec::new();
            loop {
                match parser.next().expect("valid") {
                    None => parser.push(Bytes::copy_from_slice(pieces.next().expect("the form has an end"))),
                    Some(Event::Field { name, filename }) => seen.extend(format!("{name} {filename} ").bytes()),
                    Some(Event::Data(data)) => seen.extend(data),
                    Some(Event::End) => break,
                }
            }
            prop_assert_eq!(seen, format!("file a;name=\"b {file}").into_bytes());
        }
    }
}
