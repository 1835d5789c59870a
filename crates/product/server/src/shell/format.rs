//! The formats of replies.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};
use slipring_client::connection::Reply;
use slipring_client::output::{self, harmless, visible};

/// A format of replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// With types, quotes and numbered elements, as in redis-cli. No byte of a reply can control the terminal.
    Human,
    /// Strings as they are, and one element per line.
    Raw,
    Json,
}

impl Format {
    /// Prints a reply. Returns `false` if the reader of the output has closed it.
    pub(super) fn print(self, reply: &Reply) -> anyhow::Result<bool> {
        let mut text = match self {
            Self::Human => human(reply, "").into_bytes(),
            Self::Raw => raw(reply),
            Self::Json => harmless(&json(reply).to_string()).into_bytes(),
        };
        text.push(b'\n');
        output::is_written(&text)
    }
}

/// The reply as text. Each line after the first begins with `indent`.
fn human(reply: &Reply, indent: &str) -> String {
    match reply {
        Reply::Status(word) => visible(&String::from_utf8_lossy(word)),
        Reply::Error(error) => format!("(error) {}", visible(&String::from_utf8_lossy(error))),
        Reply::Integer(number) => format!("(integer) {number}"),
        Reply::Double(number) => format!("(double) {}", visible(number)),
        Reply::Boolean(value) => format!("({value})"),
        Reply::Text(text) => quoted(text),
        Reply::Nil => "(nil)".to_owned(),
        Reply::List(items) | Reply::Push(items) if items.is_empty() => "(empty array)".to_owned(),
        Reply::Map(fields) if fields.is_empty() => "(empty hash)".to_owned(),
        Reply::List(items) | Reply::Push(items) => {
            numbered(items.iter().map(|item| (None, item)), (items.len(), ')'), indent)
        }
        Reply::Map(fields) => {
            numbered(fields.iter().map(|(name, value)| (Some(name), value)), (fields.len(), '#'), indent)
        }
    }
}

/// One line for each element: its number with a mark, its name in a map, and its value.
fn numbered<'r>(
    elements: impl Iterator<Item = (Option<&'r Reply>, &'r Reply)>,
    (count, mark): (usize, char),
    indent: &str,
) -> String {
    let width = count.to_string().len();
    let inner = format!("{indent}{:1$}", "", width + 2);
    let mut text = String::new();
    for (number, (name, value)) in (1..).zip(elements) {
        let start = if number == 1 { "" } else { indent };
        let name = name.map(|name| format!("{} => ", human(name, &inner))).unwrap_or_default();
        let _ = write!(text, "{start}{number:>width$}{mark} {name}{}", human(value, &inner));
        if number < count {
            text.push('\n');
        }
    }
    text
}

/// A string in double quotes. The shell reads it as the same bytes.
pub(crate) fn quoted(text: &[u8]) -> String {
    let mut shown = String::with_capacity(text.len() + 2);
    shown.push('"');
    for byte in text {
        match byte {
            b'\'' => shown.push('\''),
            other => shown.extend(other.escape_ascii().map(char::from)),
        }
    }
    shown.push('"');
    shown
}

fn raw(reply: &Reply) -> Vec<u8> {
    match reply {
        Reply::Status(text) | Reply::Error(text) | Reply::Text(text) => text.clone(),
        Reply::Integer(number) => number.to_string().into(),
        Reply::Double(number) => number.clone().into(),
        Reply::Boolean(value) => value.to_string().into(),
        Reply::Nil => Vec::new(),
        Reply::List(items) | Reply::Push(items) => items.iter().map(raw).collect::<Vec<_>>().join(&b'\n'),
        Reply::Map(fields) => {
            fields.iter().flat_map(|(name, value)| [raw(name), raw(value)]).collect::<Vec<_>>().join(&b'\n')
        }
    }
}

fn json(reply: &Reply) -> Value {
    match reply {
        Reply::Status(_) | Reply::Text(_) => reply.text().into(),
        Reply::Error(_) => json!({ "error": reply.text() }),
        Reply::Integer(number) => (*number).into(),
        // JSON has no infinite numbers.
        Reply::Double(number) => serde_json::from_str(number).unwrap_or_else(|_| number.as_str().into()),
        Reply::Boolean(value) => (*value).into(),
        Reply::Nil => Value::Null,
        Reply::List(items) | Reply::Push(items) => items.iter().map(json).collect(),
        Reply::Map(fields) => {
            let field = |(name, value): &(Reply, Reply)| {
                (String::from_utf8_lossy(&raw(name)).into_owned(), json(value))
            };
            Value::Object(fields.iter().map(field).collect::<Map<_, _>>())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Reply {
        Reply::Text(text.into())
    }

    fn nested() -> Reply {
        let inner = Reply::List(vec![text("a"), Reply::Nil]);
        let map = Reply::Map(vec![(text("b"), Reply::List(vec![Reply::Integer(1), Reply::List(vec![])]))]);
        Reply::List(vec![inner, map, Reply::Boolean(true)])
    }

    #[test]
    fn lists_are_numbered_and_indented() {
        let expected =
            "1) 1) \"a\"\n   2) (nil)\n2) 1# \"b\" => 1) (integer) 1\n      2) (empty array)\n3) (true)";
        assert_eq!(human(&nested(), ""), expected);
        let ten = human(&Reply::List(vec![Reply::Integer(0); 10]), "");
        assert!(ten.starts_with(" 1) (integer) 0\n 2) ") && ten.ends_with("\n10) (integer) 0"), "{ten}");
    }

    #[test]
    fn other_formats_have_the_same_content() {
        assert_eq!(raw(&nested()), b"a\n\nb\n1\n\ntrue");
        assert_eq!(json(&nested()), json!([["a", null], { "b": [1, []] }, true]));
        assert_eq!(json(&Reply::Double("1.5".into())), json!(1.5));
        assert_eq!(json(&Reply::Double("inf".into())), json!("inf"));
    }

    #[test]
    fn control_characters_are_escaped() {
        let bytes = "it's \"\u{1b}[2J\u{9b}\"\\\n";
        assert_eq!(human(&text(bytes), ""), r#""it's \"\x1b[2J\xc2\x9b\"\\\n""#);
        assert_eq!(human(&Reply::Error(b"ERR \x1b[2J".to_vec()), ""), r"(error) ERR \u{1b}[2J");
        let json = harmless(&json(&text(bytes)).to_string());
        assert!(!json.chars().any(char::is_control), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).expect("JSON"), bytes);
    }
}
