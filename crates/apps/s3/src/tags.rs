//! Tags in XML and in the header `x-amz-tagging`, with the limits of S3.

use http::HeaderMap;
use slipring_blobs::Tags;

use crate::error::{Code, Result};
use crate::target::Target;
use crate::xml::{Document, Element, malformed};

pub(crate) const OBJECT_TAGS_MAX: usize = 10;
pub(crate) const BUCKET_TAGS_MAX: usize = 50;
const KEY_CHARS_MAX: usize = 128;
const VALUE_CHARS_MAX: usize = 256;

/// The tags of a new object. The header has the form of a query.
pub(crate) fn in_headers(headers: &HeaderMap) -> Result<Tags> {
    let mut pairs = Vec::new();
    for value in headers.get_all("x-amz-tagging") {
        let query = std::str::from_utf8(value.as_bytes()).ok().and_then(|text| Target::read("", text).ok());
        let wrong =
            || Code::InvalidArgument.because("x-amz-tagging must be URL-encoded UTF-8, such as a=1&b=2");
        pairs.extend(query.ok_or_else(wrong)?.parameters);
    }
    checked(pairs, OBJECT_TAGS_MAX)
}

/// The tags in a document `Tagging`.
pub(crate) fn read(document: &[u8], count_max: usize) -> Result<Tags> {
    let root = Element::read(document, "Tagging")?;
    root.allow_only(&["TagSet"])?;
    let set = root.single("TagSet")?.ok_or_else(|| malformed("it has no TagSet"))?;
    set.allow_only(&["Tag"])?;
    in_element(set, count_max)
}

/// The children `Tag` of an element.
pub(crate) fn in_element(parent: &Element, count_max: usize) -> Result<Tags> {
    let pairs = parent.all("Tag").map(|tag| {
        tag.allow_only(&["Key", "Value"])?;
        Ok((
            tag.value("Key")?.unwrap_or_default().to_owned(),
            tag.value("Value")?.unwrap_or_default().to_owned(),
        ))
    });
    checked(pairs.collect::<Result<_>>()?, count_max)
}

pub(crate) fn document(tags: &Tags) -> Document {
    let mut document = Document::new("Tagging");
    document.group("TagSet", |set| {
        for (key, value) in tags {
            set.group("Tag", |tag| _ = tag.field("Key", key).field("Value", value));
        }
    });
    document
}

fn checked(pairs: Vec<(String, String)>, count_max: usize) -> Result<Tags> {
    if pairs.len() > count_max {
        return Err(
            Code::InvalidTag.because(format!("there are {} tags; the limit is {count_max}", pairs.len()))
        );
    }
    let is_beyond_xml = |letter: char| letter.is_control() || matches!(letter, '\u{fffe}' | '\u{ffff}');
    let fits = |text: &str, chars_max| text.chars().count() <= chars_max && !text.contains(is_beyond_xml);
    let mut tags = Tags::new();
    for (key, value) in pairs {
        if key.is_empty() || !fits(&key, KEY_CHARS_MAX) || !fits(&value, VALUE_CHARS_MAX) {
            return Err(Code::InvalidTag.because(format!(
                "the key of a tag has 1 to {KEY_CHARS_MAX} printable characters, and its value at most {VALUE_CHARS_MAX}"
            )));
        }
        if tags.insert(key, value).is_some() {
            return Err(Code::InvalidTag.because("two tags have the same key"));
        }
    }
    Ok(tags)
}
