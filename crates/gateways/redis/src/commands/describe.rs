//! COMMAND: describes the command table for clients.

use bytes::Bytes;
use slipring_formats::resp::Command;
use slipring_model::Pattern;
use slipring_types::Find;

use super::row::{Row, row};
use super::{SYNTAX, argument, help_row, word};
use crate::executor::keyless::{Context, write_each};
use crate::session::Handler::Anywhere;
use crate::spec::catalogue::Catalogue;
use crate::spec::flags::{ANY_TIME, CONNECTION, NO_MANDATORY_KEYS, VARYING_ORDER};
use crate::spec::grammar::{Argument, Kind};
use crate::spec::{Spec, keys};
use crate::write::Writer;

pub(super) const ROWS: &[Row] = &[row(
    "command",
    "[subcommand [argument...]]",
    LISTS,
    Anywhere(everything),
    ("2.8.13", "Describes all commands."),
)
.with(COMMAND)];

const COMMAND: &[Row] = &[
    row("count", "", TELLS, Anywhere(number_of_commands), ("2.8.13", "Returns the number of commands.")),
    row(
        "docs",
        "[command-name...]",
        LISTS,
        Anywhere(docs),
        ("7.0.0", "Returns the summary and the arguments of commands."),
    ),
    row(
        "getkeys",
        "command argument...",
        TELLS,
        Anywhere(get_keys),
        ("2.8.13", "Returns the keys of a command."),
    ),
    row(
        "getkeysandflags",
        "command argument...",
        TELLS,
        Anywhere(get_keys_and_flags),
        ("7.0.0", "Returns the keys of a command, and how the command uses them."),
    ),
    help_row(CONNECTION, "5.0.0"),
    row("info", "[command-name...]", LISTS, Anywhere(info), ("2.8.13", "Describes commands.")),
    row(
        "list",
        "[FILTERBY (MODULE module-name | ACLCAT category | PATTERN pattern)]",
        LISTS,
        Anywhere(list),
        ("7.0.0", "Returns the names of commands."),
    ),
];

const TELLS: u64 = ANY_TIME | CONNECTION;
const LISTS: u64 = TELLS | VARYING_ORDER;

fn everything(context: &mut dyn Context, _command: &[Bytes]) {
    let specs = context.catalogue().all();
    context.writer().array(specs.len());
    specs.iter().for_each(|spec| entry(spec, context.writer()));
}

fn number_of_commands(context: &mut dyn Context, _command: &[Bytes]) {
    let count = context.catalogue().all().len();
    context.writer().integer(count as i64);
}

fn info(context: &mut dyn Context, command: &[Bytes]) {
    if command.len() == 2 {
        return everything(context, command);
    }
    let catalogue = context.catalogue();
    write_each(context, Writer::array, command.iter().skip(2), |name, writer| match catalogue.named(name) {
        Some(spec) => entry(spec, writer),
        None => writer.null(),
    });
}

fn list(context: &mut dyn Context, command: &[Bytes]) {
    let filter = argument(command, 4);
    let mut pattern = match Pattern::read(&filter.to_ascii_lowercase()) {
        Ok(pattern) => pattern,
        Err(error) => return context.writer().error(format!("ERR {error}")),
    };
    let category = word(command, 4);
    let mut is_wanted = |spec: &Spec| match word(command, 3).as_str() {
        "pattern" => pattern.matches(spec.name.as_bytes()),
        "aclcat" => spec.categories().contains(&category.as_str()),
        _ => false,
    };
    let is_filter = command.len() == 5
        && word(command, 2) == "filterby"
        && matches!(word(command, 3).as_str(), "pattern" | "aclcat" | "module");
    let specs = context.catalogue().all().iter().flat_map(Spec::with_subcommands);
    let names: Vec<_> = match command.len() {
        2 => specs.map(|spec| &spec.name).collect(),
        _ if is_filter => specs.filter(|spec| is_wanted(spec)).map(|spec| &spec.name).collect(),
        _ => return context.writer().error(SYNTAX),
    };
    context.writer().bulks(&names);
}

/// Ten elements: name, arity, flags, first key, last key, step, categories, tips, key specs, subcommands.
fn entry(spec: &Spec, writer: &mut Writer) {
    writer.array(10);
    writer.bulk(spec.name.as_bytes());
    writer.integer(spec.arity);
    simple_set(&spec.flag_names(), writer);
    let keys = spec.keys;
    [keys.first, keys.last, keys.step].iter().for_each(|place| writer.integer(*place));
    let categories: Vec<_> = spec.categories().iter().map(|name| format!("@{name}")).collect();
    simple_set(&categories, writer);
    let tips = spec.tips();
    writer.set(tips.len());
    tips.iter().for_each(|tip| writer.bulk(tip.as_bytes()));
    let uses = spec.key_uses();
    writer.set(uses.len());
    uses.iter().for_each(|(keys, flags)| key_spec(*keys, flags, writer));
    writer.set(spec.subcommands.len());
    spec.subcommands.iter().for_each(|sub| entry(sub, writer));
}

fn simple_set<T: AsRef<str>>(items: &[T], writer: &mut Writer) {
    writer.set(items.len());
    items.iter().for_each(|item| writer.simple(item.as_ref()));
}

/// The position of the first key, and the rule for the others.
fn key_spec((find, step): (Find, i64), flags: &[&str], writer: &mut Writer) {
    let range = |last, limit| ("range", [("lastkey", last), ("keystep", step), ("limit", limit)]);
    let (keyword, from, (kind, fields)) = match find {
        // The index of the last key is relative to the first one, or to the end of the command if negative.
        Find::Range(first, last) => {
            (None, first, range(if last < 0 { last } else { last - first as i64 }, 0))
        }
        Find::Counted(at) => (None, at, ("keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", step)])),
        Find::CountedPairs(at) => (None, at, ("keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", 2)])),
        Find::Streams(from) => (Some("STREAMS"), from, range(-1, 2)),
        Find::After(keyword, from) => (Some(keyword), from, range(0, 0)),
    };
    let begin = |writer: &mut Writer, name: &str, kind: &str, fields: usize| {
        writer.bulk(name.as_bytes());
        writer.map(2);
        ["type", kind, "spec"].iter().for_each(|word| writer.bulk(word.as_bytes()));
        writer.map(fields);
    };
    writer.map(3);
    writer.bulk(b"flags");
    simple_set(flags, writer);
    begin(writer, "begin_search", keyword.map_or("index", |_| "keyword"), 1 + usize::from(keyword.is_some()));
    let words = keyword.map_or_else(|| vec!["index"], |keyword| vec!["keyword", keyword, "startfrom"]);
    words.iter().for_each(|word| writer.bulk(word.as_bytes()));
    writer.integer(from as i64);
    begin(writer, "find_keys", kind, fields.len());
    for (field, number) in fields {
        writer.bulk(field.as_bytes());
        writer.integer(number);
    }
}

fn docs(context: &mut dyn Context, command: &[Bytes]) {
    let catalogue = context.catalogue();
    let asked: Vec<&Spec> = match command.len() {
        2 => catalogue.all().iter().collect(),
        _ => command.iter().skip(2).filter_map(|name| catalogue.named(name)).collect(),
    };
    write_each(context, Writer::map, asked.into_iter(), doc);
}

fn doc(spec: &Spec, writer: &mut Writer) {
    let texts = [("summary", spec.summary), ("since", spec.since), ("group", spec.group.name())];
    let (has_subcommands, has_arguments) = (!spec.subcommands.is_empty(), !spec.arguments.is_empty());
    writer.bulk(spec.name.as_bytes());
    writer.map(texts.len() + usize::from(has_subcommands || has_arguments));
    for (name, text) in texts {
        writer.bulk(name.as_bytes());
        writer.bulk(text.as_bytes());
    }
    if has_subcommands {
        writer.bulk(b"subcommands");
        writer.map(spec.subcommands.len());
        spec.subcommands.iter().for_each(|sub| doc(sub, writer));
    } else if has_arguments {
        writer.bulk(b"arguments");
        arguments(&spec.arguments, spec.key_uses().len(), writer);
    }
}

/// Describes arguments. `uses` is the number of key specs of the command.
fn arguments(items: &[Argument], uses: usize, writer: &mut Writer) {
    let mut indexes = (0..uses).chain(std::iter::repeat(uses.saturating_sub(1)));
    writer.array(items.len());
    for item in items {
        let (kind, inner) = match &item.kind {
            Kind::Value(kind) => (*kind, None),
            Kind::Token => ("pure-token", None),
            Kind::OneOf(inner) => ("oneof", Some(inner)),
            Kind::Block(inner) => ("block", Some(inner)),
        };
        let flags: Vec<_> = [(item.is_optional, "optional"), (item.is_multiple, "multiple")]
            .into_iter()
            .filter_map(|(is_set, flag)| is_set.then_some(flag))
            .collect();
        let is_key = kind == "key";
        let more = [is_key, item.token.is_some(), !flags.is_empty(), inner.is_some()];
        writer.map(2 + more.iter().filter(|is_there| **is_there).count());
        for (name, text) in [("name", item.name.as_str()), ("type", kind)] {
            writer.bulk(name.as_bytes());
            writer.bulk(text.as_bytes());
        }
        if is_key {
            writer.bulk(b"key_spec_index");
            writer.integer(indexes.next().unwrap_or_default() as i64);
        }
        if let Some(token) = &item.token {
            writer.bulk(b"token");
            writer.bulk(token.as_bytes());
        }
        if !flags.is_empty() {
            writer.bulk(b"flags");
            simple_set(&flags, writer);
        }
        if let Some(inner) = inner {
            writer.bulk(b"arguments");
            arguments(inner, uses, writer);
        }
    }
}

/// The inner command of COMMAND GETKEYS with its row, or the error for the reply.
fn inner(catalogue: &'static Catalogue, command: &[Bytes]) -> Result<(Command, &'static Spec), String> {
    let inner: Command = command.iter().skip(2).cloned().collect();
    let spec = catalogue.find(&inner);
    if !catalogue.is_listed(spec) {
        return Err("ERR Invalid command specified".to_owned());
    }
    if spec.keys.first == 0 && spec.key_specs.is_empty() {
        return Err("ERR The command has no key arguments".to_owned());
    }
    if !spec.accepts(inner.len()) {
        return Err("ERR Invalid number of arguments specified for command".to_owned());
    }
    if keys(spec, &inner).next().is_none() && !spec.has(NO_MANDATORY_KEYS) {
        return Err("ERR Invalid arguments specified for command".to_owned());
    }
    Ok((inner, spec))
}

fn get_keys(context: &mut dyn Context, command: &[Bytes]) {
    match inner(context.catalogue(), command) {
        Ok((inner, spec)) => {
            let keys: Vec<_> = keys(spec, &inner).collect();
            context.writer().bulks(&keys);
        }
        Err(error) => context.writer().error(error),
    }
}

fn get_keys_and_flags(context: &mut dyn Context, command: &[Bytes]) {
    let (inner, spec) = match inner(context.catalogue(), command) {
        Ok(found) => found,
        Err(error) => return context.writer().error(error),
    };
    let uses = spec.named_uses(&inner);
    context.writer().array(uses.len());
    for (key, flags) in uses {
        context.writer().array(2);
        context.writer().bulk(key);
        simple_set(&flags, context.writer());
    }
}
