//! The grammar for the arguments of a command. The arity and the positions of keys follow from it.
//!
//! A `lower-case` word is an argument. An `UPPER-CASE` word or one of `*$=~` is a literal token, alone or before its
//! argument. `[...]` is optional, `a | b` is a choice, `(...)` is a group, and `...` after an item means that it may repeat.

/// One argument, as COMMAND DOCS describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Argument {
    pub(crate) name: String,
    /// The token before the argument, or the token that it consists of.
    pub(crate) token: Option<String>,
    pub(crate) kind: Kind,
    pub(crate) is_optional: bool,
    pub(crate) is_multiple: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A value. The text is its type in the Redis manual.
    Value(&'static str),
    /// A token without an argument.
    Token,
    OneOf(Vec<Argument>),
    Block(Vec<Argument>),
}

/// The positions of keys among the arguments: the first, the last (negative: from the end) and the step. Zeros if no
/// argument is a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) first: i64,
    pub(crate) last: i64,
    pub(crate) step: i64,
}

impl Keys {
    /// Whether the command accepts several keys.
    pub(crate) fn are_many(self) -> bool {
        self.last < 0
    }
}

/// The types of arguments that are not strings.
const TYPES: [(&str, &[&str]); 5] = [
    ("key", &["key", "key1", "key2", "newkey", "source", "destination", "destkey"]),
    ("pattern", &["pattern"]),
    ("double", &["decimal", "height", "latitude", "longitude", "radius", "score", "weight", "width"]),
    ("unix-time", &["unix-time-seconds", "unix-time-milliseconds"]),
    (
        "integer",
        &[
            "bit",
            "bits",
            "client-id",
            "count",
            "cursor",
            "db",
            "decrement",
            "end",
            "destination-db",
            "frequency",
            "increment",
            "index",
            "index1",
            "index2",
            "length",
            "maxage",
            "milliseconds",
            "limit",
            "numfields",
            "numids",
            "numkeys",
            "numreplicas",
            "offset",
            "port",
            "protover",
            "read-acks",
            "seconds",
            "slot",
            "start",
            "stop",
            "timeout",
            "ttl",
            "version",
            "write-acks",
        ],
    ),
];

/// Parses a grammar.
///
/// # Panics
/// If the grammar is malformed.
pub(crate) fn read(grammar: &str) -> Vec<Argument> {
    let spaced = ["[", "]", "(", ")", "|", "..."]
        .iter()
        .fold(grammar.to_owned(), |text, mark| text.replace(mark, &format!(" {mark} ")));
    let words: Vec<&str> = spaced.split_whitespace().collect();
    let mut rest = words.as_slice();
    let arguments = match read_level(&mut rest) {
        Kind::Block(arguments) => arguments,
        kind => vec![group(kind)],
    };
    assert!(rest.is_empty(), "`{grammar}` ends before `{}`", rest.join(" "));
    arguments
}

/// Parses up to the end of a bracket: a sequence, or alternatives.
fn read_level(rest: &mut &[&str]) -> Kind {
    let mut alternatives = vec![Vec::new()];
    while let Some((word, after)) = rest.split_first() {
        match *word {
            "]" | ")" => break,
            "|" => {
                *rest = after;
                alternatives.push(Vec::new());
            }
            _ => {
                let item = read_item(rest);
                alternatives.last_mut().expect("there is one from the start").push(item);
            }
        }
    }
    match alternatives.len() {
        1 => Kind::Block(alternatives.remove(0)),
        _ => Kind::OneOf(alternatives.into_iter().map(|items| group(Kind::Block(items))).collect()),
    }
}

/// Converts the content of a bracket to one argument. A single argument needs no group.
fn group(kind: Kind) -> Argument {
    let is_one_of = matches!(kind, Kind::OneOf(_));
    match kind {
        Kind::Block(mut items) if items.len() == 1 => items.remove(0),
        kind => Argument {
            name: if is_one_of { "option" } else { "block" }.to_owned(),
            token: None,
            kind,
            is_optional: false,
            is_multiple: false,
        },
    }
}

fn read_item(rest: &mut &[&str]) -> Argument {
    let (word, after) = rest.split_first().expect("the caller has seen a word");
    *rest = after;
    let mut item = match *word {
        "[" | "(" => {
            let mut inner = group(read_level(rest));
            let end = if *word == "[" { "]" } else { ")" };
            assert_eq!(rest.first(), Some(&end), "a bracket is not closed");
            *rest = rest.get(1..).unwrap_or_default();
            inner.is_optional |= *word == "[";
            inner
        }
        token if token.starts_with(|letter: char| letter.is_ascii_uppercase() || "*$=~".contains(letter)) => {
            read_token(token, rest)
        }
        name => {
            let kind =
                TYPES.iter().find(|(_, names)| names.contains(&name)).map_or("string", |(kind, _)| *kind);
            let (name, kind) = (name.to_owned(), Kind::Value(kind));
            Argument { name, token: None, kind, is_optional: false, is_multiple: false }
        }
    };
    if rest.first() == Some(&"...") {
        *rest = rest.get(1..).unwrap_or_default();
        item.is_multiple = true;
    }
    item
}

/// Parses a token, with its argument if it has one.
fn read_token(token: &str, rest: &mut &[&str]) -> Argument {
    let is_alone = rest.first().is_none_or(|next| {
        matches!(*next, "]" | ")" | "|" | "[" | "...")
            || next.starts_with(|letter: char| letter.is_ascii_uppercase())
    });
    let token = Some(token.to_owned());
    match is_alone {
        true => {
            let name = token.as_deref().unwrap_or_default().to_ascii_lowercase();
            Argument { name, token, kind: Kind::Token, is_optional: false, is_multiple: false }
        }
        false => Argument { token, ..read_item(rest) },
    }
}

/// The minimum number of words for some arguments, and whether that number is fixed.
fn words(arguments: &[Argument]) -> (i64, bool) {
    arguments
        .iter()
        .map(words_of)
        .fold((0, true), |(sum, are_exact), (words, is_exact)| (sum + words, are_exact && is_exact))
}

fn words_of(argument: &Argument) -> (i64, bool) {
    let (least, is_exact) = match &argument.kind {
        Kind::Value(_) => (1, true),
        Kind::Token => (0, true),
        Kind::Block(items) => words(items),
        Kind::OneOf(items) => {
            let (least, most) = items
                .iter()
                .map(|item| words_of(item).0)
                .fold((i64::MAX, 0), |(least, most), words| (least.min(words), most.max(words)));
            (least, least == most && items.iter().all(|item| words_of(item).1))
        }
    };
    match argument.is_optional {
        true => (0, false),
        false => (least + i64::from(argument.token.is_some()), is_exact && !argument.is_multiple),
    }
}

/// The arity as in Redis: the number of words, plus `before` words of the name. If it varies, the negative minimum.
pub(crate) fn arity(arguments: &[Argument], before: i64) -> i64 {
    let (least, is_exact) = words(arguments);
    if is_exact { before + least } else { -before - least }
}

/// The positions of keys, after `before` words of the name.
pub(crate) fn keys(arguments: &[Argument], before: i64) -> Keys {
    let mut first = before;
    for (at, argument) in arguments.iter().enumerate() {
        let step = match &argument.kind {
            Kind::Value("key") => 1,
            // Cluster clients find the node for a sharded channel as that for a key.
            Kind::Value(_) if argument.name == "shardchannel" => 1,
            Kind::Block(items)
                if matches!(items.first().map(|item| &item.kind), Some(Kind::Value("key"))) =>
            {
                items.len() as i64
            }
            _ => {
                first += words_of(argument).0;
                continue;
            }
        };
        let is_key = |next: &&Argument| next.kind == Kind::Value("key") && !next.is_optional;
        let keys: Vec<_> = arguments.iter().skip(at + 1).take_while(is_key).chain([argument]).collect();
        let are_many = keys.iter().any(|key| key.is_multiple);
        let last = if are_many { -1 } else { first + keys.len() as i64 - 1 };
        return Keys { first, last, step };
    }
    Keys::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arity_and_keys_follow_from_the_grammar() {
        let keys_of = |first, last, step| Keys { first, last, step };
        for (grammar, expected, keyed) in [
            ("", 1, Keys::default()),
            ("key", 2, keys_of(1, 1, 1)),
            ("key value [NX | XX] [GET] [EX seconds | KEEPTTL]", -3, keys_of(1, 1, 1)),
            ("key...", -2, keys_of(1, -1, 1)),
            ("(key value)...", -3, keys_of(1, -1, 2)),
            ("[message]", -1, Keys::default()),
            ("numreplicas timeout", 3, Keys::default()),
            ("(ON | OFF)", 2, Keys::default()),
            ("(address | (ID client-id | USER name)...)", -2, Keys::default()),
            ("count key", 3, keys_of(2, 2, 1)),
            ("key newkey [REPLACE]", -3, keys_of(1, 2, 1)),
            ("operation destkey key...", -4, keys_of(2, -1, 1)),
        ] {
            let arguments = read(grammar);
            assert_eq!((arity(&arguments, 1), keys(&arguments, 1)), (expected, keyed), "{grammar}");
        }
    }

    #[test]
    fn token_belongs_to_the_next_argument() {
        let options = read("[EX seconds | PERSIST]");
        let [Argument { kind: Kind::OneOf(items), is_optional: true, .. }] = options.as_slice() else {
            panic!("one option: {options:?}")
        };
        let found: Vec<_> = items.iter().map(|item| (item.token.as_deref(), item.name.as_str())).collect();
        assert_eq!(found, [(Some("EX"), "seconds"), (Some("PERSIST"), "persist")]);
        assert_eq!(items[0].kind, Kind::Value("integer"));
    }

    #[test]
    #[should_panic(expected = "ends before")]
    fn unopened_bracket_is_refused() {
        read("key ] value");
    }
}
