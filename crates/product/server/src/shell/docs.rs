//! The commands of the nodes, from COMMAND DOCS: for completion, hints and help.

use std::collections::BTreeMap;

use slipring_client::connection::Reply;
use slipring_client::output::visible;

/// The commands by their names in capital letters, such as `GET` and `CLIENT LIST`.
#[derive(Debug, Default)]
pub(super) struct Docs(BTreeMap<String, Doc>);

#[derive(Debug, Default)]
struct Doc {
    summary: String,
    /// The syntax of each argument.
    arguments: Vec<String>,
}

impl Docs {
    /// Reads the reply to COMMAND DOCS.
    pub(super) fn read(reply: Reply) -> Self {
        let mut docs = Self::default();
        reply.fields().into_iter().for_each(|(name, doc)| docs.add(&name, doc));
        docs
    }

    fn add(&mut self, name: &Reply, fields: Reply) {
        let mut doc = Doc::default();
        for (field, value) in fields.fields() {
            match field.text().as_str() {
                "summary" => doc.summary = visible(&value.text()),
                "arguments" => doc.arguments = value.items().into_iter().flat_map(syntax).collect(),
                "subcommands" => value.fields().into_iter().for_each(|(name, doc)| self.add(&name, doc)),
                _ => {}
            }
        }
        // A subcommand is called `client|list`.
        self.0.insert(visible(&name.text()).replace('|', " ").to_uppercase(), doc);
    }

    /// The names that complete the beginning of a line.
    pub(super) fn complete(&self, start: &str) -> Vec<String> {
        let start = start.to_uppercase();
        let spaces = |name: &str| name.matches(' ').count();
        let is_completion = |name: &&String| name.starts_with(&start) && spaces(name) == spaces(&start);
        self.0.keys().filter(is_completion).cloned().collect()
    }

    /// The syntax of the arguments that a line lacks.
    pub(super) fn hint(&self, line: &str) -> Option<String> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let (name, doc) = self.find(&words)?;
        let given = words.len() - name.split(' ').count();
        let is_missing = |(at, argument): &(usize, &String)| *at >= given || argument.starts_with('[');
        let missing = doc.arguments.iter().enumerate().filter(is_missing);
        let missing: Vec<&str> = missing.map(|(_, argument)| argument.as_str()).collect();
        let space = if line.ends_with(' ') { "" } else { " " };
        (!missing.is_empty()).then(|| format!("{space}{}", missing.join(" ")))
    }

    /// The syntax and the summary of a command.
    pub(super) fn help(&self, words: &[&str]) -> Option<String> {
        let (name, doc) = self.find(words)?;
        Some(format!("{name} {}\n  {}", doc.arguments.join(" "), doc.summary))
    }

    /// The command or subcommand at the beginning of a line.
    fn find(&self, words: &[&str]) -> Option<(&String, &Doc)> {
        let named = |length: usize| {
            let name = words.get(..length)?.join(" ").to_uppercase();
            self.0.get_key_value(&name)
        };
        named(2).or_else(|| named(1))
    }
}

/// The syntax of one argument, such as `key` or `[EX seconds]`. An argument that may be repeated has a second part.
fn syntax(argument: Reply) -> Vec<String> {
    let mut fields: BTreeMap<String, Reply> =
        argument.fields().into_iter().map(|(name, value)| (name.text(), value)).collect();
    let inner = fields.remove("arguments").map(Reply::items).unwrap_or_default();
    let inner: Vec<String> = inner.into_iter().flat_map(syntax).collect();
    let flags = fields.remove("flags").map(Reply::items).unwrap_or_default();
    let has = |flag: &str| flags.iter().any(|other| other.text() == flag);
    let text = |name: &str| fields.get(name).map(|value| visible(&value.text())).unwrap_or_default();
    let value = match text("type").as_str() {
        "pure-token" => String::new(),
        "oneof" if has("optional") => inner.join(" | "),
        "oneof" => format!("<{}>", inner.join(" | ")),
        "block" => inner.join(" "),
        _ => text("name"),
    };
    let parts: Vec<String> = [text("token"), value].into_iter().filter(|part| !part.is_empty()).collect();
    let whole = parts.join(" ");
    match (has("optional"), has("multiple")) {
        (true, true) => vec![format!("[{whole} ...]")],
        (true, false) => vec![format!("[{whole}]")],
        (false, true) => vec![whole.clone(), format!("[{whole} ...]")],
        (false, false) => vec![whole],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Reply {
        Reply::Text(text.into())
    }

    fn map(fields: Vec<(&str, Reply)>) -> Reply {
        Reply::Map(fields.into_iter().map(|(name, value)| (text(name), value)).collect())
    }

    fn list(items: &[&str]) -> Reply {
        Reply::List(items.iter().map(|item| text(item)).collect())
    }

    fn docs() -> Docs {
        let key = || map(vec![("name", text("key")), ("type", text("key"))]);
        let seconds = map(vec![("name", text("seconds")), ("type", text("integer")), ("token", text("EX"))]);
        let keep =
            map(vec![("name", text("keepttl")), ("type", text("pure-token")), ("token", text("KEEPTTL"))]);
        let expiry = map(vec![
            ("type", text("oneof")),
            ("flags", list(&["optional"])),
            ("arguments", Reply::List(vec![seconds, keep])),
        ]);
        let keys = map(vec![("name", text("key")), ("type", text("key")), ("flags", list(&["multiple"]))]);
        let listing = map(vec![("client|list", map(vec![("summary", text("Lists."))]))]);
        Docs::read(map(vec![
            ("set", map(vec![("summary", text("Writes.")), ("arguments", Reply::List(vec![key(), expiry]))])),
            ("mget", map(vec![("arguments", Reply::List(vec![keys]))])),
            ("client", map(vec![("subcommands", listing)])),
        ]))
    }

    #[test]
    fn hint_shows_missing_arguments() {
        for (line, expected) in [
            ("set", Some(" key [EX seconds | KEEPTTL]")),
            ("SET ", Some("key [EX seconds | KEEPTTL]")),
            ("SET a", Some(" [EX seconds | KEEPTTL]")),
            ("MGET a b", Some(" [key ...]")),
            ("client list", None),
            ("NONE", None),
            ("", None),
        ] {
            assert_eq!(docs().hint(line).as_deref(), expected, "{line}");
        }
        let help = docs().help(&["set"]).expect("known");
        assert_eq!(help, "SET key [EX seconds | KEEPTTL]\n  Writes.");
    }

    #[test]
    fn names_and_subcommands_are_completed() {
        assert_eq!(docs().complete("s"), ["SET"]);
        assert_eq!(docs().complete("cl"), ["CLIENT"]);
        assert_eq!(docs().complete("Client l"), ["CLIENT LIST"]);
        assert!(docs().complete("set a").is_empty());
    }
}
