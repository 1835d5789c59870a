//! The XML of requests and responses.
//!
//! Invariant: a document of a client has no declared entities, and a bounded depth and number of elements.

use std::fmt::{Display, Write};
use std::str::FromStr;

use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;

use crate::error::{Code, Error, Result};
use crate::text::number;

/// The deepest request of S3 that this port reads has six levels.
const DEPTH_MAX: usize = 8;
/// The completion of an upload has up to four elements for each of 10,000 parts.
const ELEMENTS_MAX: usize = 50_000;
const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// An element of a request, without its attributes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Element {
    pub(crate) name: String,
    pub(crate) text: String,
    pub(crate) children: Vec<Element>,
}

impl Element {
    /// Reads a document with the element `root`.
    pub(crate) fn read(bytes: &[u8], root: &str) -> Result<Self> {
        let text = std::str::from_utf8(bytes).map_err(|_| malformed("it is not UTF-8"))?;
        let mut reader = Reader::from_str(text.trim_start_matches('\u{feff}'));
        reader.config_mut().expand_empty_elements = true;
        // The first element stands for the document.
        let (mut open, mut elements) = (vec![Self::default()], 0);
        loop {
            let event = reader.read_event().map_err(|_| malformed("its syntax is wrong"))?;
            let current = open.last_mut().ok_or_else(|| malformed("an end has no start"))?;
            match event {
                Event::Start(start) => {
                    elements += 1;
                    if open.len() > DEPTH_MAX || elements > ELEMENTS_MAX {
                        return Err(malformed("it is nested too deeply, or has too many elements"));
                    }
                    open.push(Self { name: start.local_name().into_inner().to_owned(), ..Self::default() });
                }
                Event::End(_) => {
                    let ended = open.pop();
                    open.last_mut().ok_or_else(|| malformed("an end has no start"))?.children.extend(ended);
                }
                Event::Text(text) => current.text.push_str(&text.xml10_content()),
                Event::CData(text) => current.text.push_str(&text.xml10_content()),
                Event::GeneralRef(name) => match (name.resolve_char_ref(), resolve_xml_entity(&name)) {
                    (Ok(Some(letter)), _) => current.text.push(letter),
                    (_, Some(text)) => current.text.push_str(text),
                    _ => return Err(malformed("it names an entity")),
                },
                Event::DocType(_) => return Err(malformed("it has a DOCTYPE")),
                Event::Eof => break,
                Event::Empty(_) | Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
            }
        }
        let document = open.pop().filter(|document| open.is_empty() && document.text.trim().is_empty());
        match document.and_then(|document| <[Self; 1]>::try_from(document.children).ok()) {
            Some([element]) if element.name == root => Ok(element),
            _ => Err(malformed(&format!("it must be one whole element {root}"))),
        }
    }

    /// The children with a name.
    pub(crate) fn all<'e>(&'e self, name: &'e str) -> impl Iterator<Item = &'e Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// Fails if the element has text, or a child with another name. In a setting, a misspelled filter must not be ignored.
    pub(crate) fn allow_only(&self, names: &[&str]) -> Result<()> {
        let allowed = || format!("{:.40} can contain only the elements {}", self.name, names.join(", "));
        match self.children.iter().find(|child| !names.contains(&child.name.as_str())) {
            Some(other) => Err(malformed(&format!("{}, and not {:.40}", allowed(), other.name))),
            None if !self.text.trim().is_empty() => Err(malformed(&allowed())),
            None => Ok(()),
        }
    }

    /// The child with a name that must not be repeated.
    pub(crate) fn single<'e>(&'e self, name: &'e str) -> Result<Option<&'e Self>> {
        let mut found = self.all(name);
        match (found.next(), found.next()) {
            (first, None) => Ok(first),
            _ => Err(malformed(&format!("{name} is repeated"))),
        }
    }

    /// The text of a [`single`](Self::single) child that must contain no element.
    pub(crate) fn value<'e>(&'e self, name: &'e str) -> Result<Option<&'e str>> {
        match self.single(name)? {
            Some(child) if !child.children.is_empty() => {
                Err(malformed(&format!("{name} must contain only text")))
            }
            child => Ok(child.map(|child| child.text.as_str())),
        }
    }

    /// A [`value`](Self::value) that must be a number.
    pub(crate) fn number<N: FromStr>(&self, name: &str) -> Result<Option<N>> {
        let wrong =
            || Code::InvalidArgument.because(format!("{name} must be a whole number within its range"));
        self.value(name)?.map(|text| number(text.trim()).ok_or_else(wrong)).transpose()
    }

    /// The text of the first child with a name.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.children.iter().find(|child| child.name == name).map(|child| child.text.as_str())
    }
}

pub(crate) fn malformed(reason: &str) -> Error {
    Code::MalformedXML.because(format!("the XML of the request is refused: {reason}"))
}

/// The document of a response, while it is written.
pub(crate) struct Document {
    root: &'static str,
    text: String,
}

impl Document {
    pub(crate) fn new(root: &'static str) -> Self {
        Self { root, text: format!("{DECLARATION}<{root} xmlns=\"{NAMESPACE}\">") }
    }

    /// The document of an error. Clients expect it without a namespace.
    pub(crate) fn of_error(error: &Error, request_id: &str) -> Self {
        let mut document = Self { root: "Error", text: format!("{DECLARATION}<Error>") };
        document
            .field("Code", error.code.name())
            .field("Message", &error.message)
            .field("RequestId", request_id);
        document
    }

    /// Adds an element with a text.
    pub(crate) fn field(&mut self, name: &str, value: impl Display) -> &mut Self {
        self.group(name, |document| {
            write!(Escaping(&mut document.text), "{value}").expect("a string accepts any text");
        })
    }

    /// Adds an element if there is a value.
    pub(crate) fn optional(&mut self, name: &str, value: Option<impl Display>) -> &mut Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }

    /// Adds an element with the children that `fill` adds.
    pub(crate) fn group(&mut self, name: &str, fill: impl FnOnce(&mut Self)) -> &mut Self {
        self.group_with(name, "", fill)
    }

    /// As [`group`](Self::group), with the XML of some attributes, each after a space.
    pub(crate) fn group_with(
        &mut self,
        name: &str,
        attributes: &'static str,
        fill: impl FnOnce(&mut Self),
    ) -> &mut Self {
        self.text.extend(["<", name, attributes, ">"]);
        fill(self);
        self.text.extend(["</", name, ">"]);
        self
    }

    pub(crate) fn end(mut self) -> String {
        self.text.extend(["</", self.root, ">"]);
        self.text
    }
}

/// Escapes the text of an element. A parser would change a line end, so control characters are escaped too.
struct Escaping<'t>(&'t mut String);

impl Write for Escaping<'_> {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        for letter in text.chars() {
            match letter {
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '&' => self.0.push_str("&amp;"),
                '\0'..' ' => write!(self.0, "&#x{:x};", u32::from(letter))?,
                _ => self.0.push(letter),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn hostile_documents_are_refused() {
        let deep = format!("{}{}", "<a>".repeat(100_000), "</a>".repeat(100_000));
        let wide = format!("<a>{}</a>", "<b/>".repeat(ELEMENTS_MAX));
        let declared = "<!DOCTYPE a [<!ENTITY e \"text\">]><a>&e;</a>";
        for text in
            [&deep, &wide, declared, "<a>&e;</a>", "<a>", "</a>", "<a/><a/>", "<b/>", "<a></b>", "x<a/>", ""]
        {
            let code = Element::read(text.as_bytes(), "a").map_err(|error| error.code);
            assert_eq!(code, Err(Code::MalformedXML), "{:.40}", text);
        }
    }

    #[test]
    fn text_keeps_its_spaces_and_references() {
        let text = "<?xml version=\"1.0\"?>\n<s:a xmlns:s=\"x\"><b> &#34;&amp;<![CDATA[<]]> </b></s:a>\n";
        assert_eq!(Element::read(text.as_bytes(), "a").expect("valid").field("b"), Some(" \"&< "));
    }

    proptest! {
        #[test]
        fn written_text_is_read_again(value in "[^\\x00]{0,20}|[<>&\r\n\t\"a]{0,9}") {
            let mut document = Document::new("a");
            document.field("b", &value);
            let read = Element::read(document.end().as_bytes(), "a").expect("valid");
            prop_assert_eq!(read.field("b"), Some(value.as_str()));
        }
    }
}
