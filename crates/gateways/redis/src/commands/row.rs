//! A row of the command table.
//!
//! The row contains the grammar of the arguments. The arity, the positions of keys and the text for COMMAND DOCS are
//! derived from it when the table is first used.

use slipring_types::KeySpec;

use crate::session::Handler;
use crate::spec::flags::Flags;
use crate::spec::{CommandGroup, Facts, Spec, grammar};

pub(super) struct Row {
    name: &'static str,
    grammar: &'static str,
    flags: Flags,
    handler: Handler,
    since: &'static str,
    summary: &'static str,
    subcommands: &'static [Row],
    key_specs: &'static [KeySpec],
}

/// The row of a command. See [`grammar`] for the notation of its arguments.
pub(super) const fn row(
    name: &'static str,
    grammar: &'static str,
    flags: Flags,
    handler: Handler,
    doc: (&'static str, &'static str),
) -> Row {
    Row { name, grammar, flags, handler, since: doc.0, summary: doc.1, subcommands: &[], key_specs: &[] }
}

/// The row of a command that only groups subcommands.
pub(super) const fn family(
    name: &'static str,
    rows: &'static [Row],
    doc: (&'static str, &'static str),
) -> Row {
    // This handler never runs: the grammar requires a subcommand, and each has its own handler.
    row(name, "subcommand [argument...]", 0, Handler::Now(|_, _| {}), doc).with(rows)
}

impl Row {
    pub(super) const fn with(self, subcommands: &'static [Self]) -> Self {
        Self { subcommands, ..self }
    }

    pub(super) const fn handled_by(self, handler: Handler) -> Self {
        Self { handler, ..self }
    }

    pub(super) const fn with_keys(self, key_specs: &'static [KeySpec]) -> Self {
        Self { key_specs, ..self }
    }

    /// Parses a row and its subcommands. The id of each is the index of its handler.
    ///
    /// # Panics
    /// If the grammar is malformed; a test reads the whole table.
    pub(super) fn read(
        &self,
        group: CommandGroup,
        family: Option<&str>,
        handlers: &mut Vec<Handler>,
    ) -> Spec {
        let id = handlers.len();
        handlers.push(self.handler);
        let words = if family.is_some() { 2 } else { 1 };
        let arguments = grammar::read(self.grammar);
        Spec {
            name: family.map_or_else(|| self.name.to_owned(), |family| format!("{family}|{}", self.name)),
            id,
            group,
            arity: grammar::arity(&arguments, words),
            keys: grammar::keys(&arguments, words),
            flags: self.flags,
            since: self.since,
            summary: self.summary,
            grammar: self.grammar,
            arguments,
            subcommands: self
                .subcommands
                .iter()
                .map(|sub| sub.read(group, Some(self.name), handlers))
                .collect(),
            service: None,
            typed: None,
            key_specs: &[],
            facts: Facts::default(),
        }
        .with_keys(self.key_specs)
    }
}
