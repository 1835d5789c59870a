//! Commands that the services of a node bring along.

use std::panic::catch_unwind;

use slipring_node::ServiceCommand;
use slipring_types::{Find, KeySpec};

use crate::spec::flags::{BITMAPS, GENERIC, OW, READONLY, STRINGS, UPDATE, WRITE};
use crate::spec::{CommandGroup, Facts, Spec, grammar};

/// The most letters in the name of a command or subcommand.
const NAME_LETTERS_MAX: usize = 16;
/// The keys of `MSETEX`, which do not follow from its grammar.
const COUNTED_PAIRS: &[KeySpec] = &[(Find::CountedPairs(1), OW | UPDATE)];

/// The error for a command that a server cannot offer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a service's Redis command \"{name}\" cannot be offered: {reason}")]
pub struct InvalidCommand {
    name: String,
    reason: &'static str,
}

/// Adds a command with this id to the table. A name such as `object|encoding` is that of a subcommand.
///
/// # Errors
/// The name, the flags or the arguments are invalid.
pub(super) fn add(
    specs: &mut Vec<Spec>,
    command: &'static ServiceCommand,
    id: usize,
) -> Result<(), InvalidCommand> {
    let wrong = |reason| InvalidCommand { name: command.name.to_owned(), reason };
    let is_letter = |letter: u8| matches!(letter, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_');
    let is_word = |word: &str| (1..=NAME_LETTERS_MAX).contains(&word.len()) && word.bytes().all(is_letter);
    let family = command.name.split_once('|');
    if !family.map_or(is_word(command.name), |(family, sub)| is_word(family) && is_word(sub)) {
        return Err(wrong("its name must have 1 to 16 lower-case letters, digits, dots or hyphens"));
    }
    if (command.flags & (READONLY | WRITE)).count_ones() != 1 {
        return Err(wrong("its flags must say either that it reads or that it writes"));
    }
    let text = command.arguments;
    let arguments = catch_unwind(|| grammar::read(text)).map_err(|_| wrong("its arguments are malformed"))?;
    let words = if family.is_some() { 2 } else { 1 };
    let keys = grammar::keys(&arguments, words);
    let mut spec = Spec {
        name: command.name.to_owned(),
        id,
        group: match command.flags {
            flags if flags & STRINGS != 0 => CommandGroup::Strings,
            flags if flags & BITMAPS != 0 => CommandGroup::Bitmaps,
            flags if flags & GENERIC != 0 => CommandGroup::Generic,
            _ => CommandGroup::Service,
        },
        arity: grammar::arity(&arguments, words),
        keys,
        flags: command.flags,
        since: command.since,
        summary: command.summary,
        grammar: command.arguments,
        arguments,
        subcommands: Vec::new(),
        service: Some(command),
        typed: None,
        key_specs: &[],
        facts: Facts::default(),
    };
    let keys_begin = if spec.is_one_request() { words..words + 2 } else { words..words + 1 };
    if command.service == "kv" && command.name == "msetex" {
        spec = spec.with_keys(COUNTED_PAIRS);
    } else if !keys_begin.contains(&spec.keys.first)
        || spec.arguments.first().is_some_and(|first| first.is_optional)
    {
        return Err(wrong("its first argument must be `key`"));
    }
    let Some((family, _)) = family else {
        specs.retain(|known| known.name != spec.name || !gives_way(known));
        if !(gives_way(&spec) && specs.iter().any(|known| known.name == spec.name)) {
            specs.push(spec);
        }
        return Ok(());
    };
    let family = specs.iter_mut().find(|spec| spec.name == family && !spec.subcommands.is_empty());
    let family = family.ok_or(wrong("no command has such subcommands"))?;
    spec.group = family.group;
    family.subcommands.push(spec);
    family.subcommands.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(())
}

/// Programs had commands such as `zadd` or `digest` before the server had them, and they keep their meaning.
fn gives_way(spec: &Spec) -> bool {
    let is_later =
        |command: &ServiceCommand| command.service == "kv" && matches!(command.name, "digest" | "msetex");
    matches!(spec.group, CommandGroup::Typed(_) | CommandGroup::Scripting)
        || spec.service.is_some_and(is_later)
}

/// Fails if two commands have the same name.
pub(super) fn check_names(specs: &[Spec]) -> Result<(), InvalidCommand> {
    let mut names = std::collections::BTreeSet::new();
    match specs.iter().flat_map(Spec::with_subcommands).find(|spec| !names.insert(&spec.name)) {
        Some(spec) => Err(InvalidCommand {
            name: spec.name.clone(),
            reason: "another command has this name; rename it",
        }),
        None => Ok(()),
    }
}
