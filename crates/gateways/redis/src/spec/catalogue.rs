//! All commands of one server, found by name.

use bytes::Bytes;
use slipring_node::RequestGroup;

use super::Spec;

/// The letters of a name that are compared as one number.
pub(crate) const PACKED_LETTERS: usize = 16;

/// The commands of one server, and the two rows that refuse unknown ones.
pub(crate) struct Catalogue {
    /// The names of commands as numbers, sorted.
    packed: Vec<u128>,
    /// The commands, in the same order.
    specs: Vec<Spec>,
    /// The names of commands and subcommands by their ids.
    names: Vec<String>,
    unknown: Spec,
    unknown_subcommand: Spec,
}

impl Catalogue {
    /// Sorts the commands. `refusing` are the rows for an unknown command and an unknown subcommand.
    pub(crate) fn new(mut specs: Vec<Spec>, refusing: [Spec; 2]) -> Self {
        let [unknown, unknown_subcommand] = refusing;
        specs.iter_mut().for_each(Spec::derive_facts);
        let all = || specs.iter().flat_map(Spec::with_subcommands).chain([&unknown, &unknown_subcommand]);
        let mut names = vec![String::new(); all().map(|spec| spec.id + 1).max().unwrap_or_default()];
        for spec in specs.iter().flat_map(Spec::with_subcommands) {
            if let Some(name) = names.get_mut(spec.id) {
                name.clone_from(&spec.name);
            }
        }
        specs.sort_by(|one, other| one.name.cmp(&other.name));
        let packed = specs.iter().map(|spec| pack_beginning(spec.name.as_bytes())).collect();
        Self { packed, specs, names, unknown, unknown_subcommand }
    }

    /// The row of a command or its subcommand. If there is none, a row that refuses the command.
    pub(crate) fn find(&self, command: &[Bytes]) -> &Spec {
        let name = command.first().map(AsRef::as_ref).unwrap_or_default();
        match (self.command(name), command.get(1)) {
            (None, _) => &self.unknown,
            (Some(spec), Some(sub)) if !spec.subcommands.is_empty() => {
                spec.subcommand(sub).unwrap_or(&self.unknown_subcommand)
            }
            (Some(spec), _) => spec,
        }
    }

    /// The command with this name, in any case.
    pub(crate) fn command(&self, name: &[u8]) -> Option<&Spec> {
        let packed = pack_beginning(name);
        let at = self.packed.partition_point(|known| *known < packed);
        // Only long names share their beginning.
        let candidates =
            self.packed.iter().zip(&self.specs).skip(at).take_while(|(known, _)| **known == packed);
        let is_it = |spec: &&Spec| {
            spec.name.len() == name.len()
                && (name.len() <= PACKED_LETTERS || spec.name.as_bytes().eq_ignore_ascii_case(name))
        };
        candidates.map(|(_, spec)| spec).find(is_it)
    }

    /// The command or subcommand with this full name, such as `client|list`.
    pub(crate) fn named(&self, name: &[u8]) -> Option<&Spec> {
        let mut parts = name.splitn(2, |byte| *byte == b'|');
        let spec = self.command(parts.next().unwrap_or_default())?;
        parts.next().map_or(Some(spec), |sub| spec.subcommand(sub))
    }

    /// All commands, sorted by name.
    pub(crate) fn all(&self) -> &[Spec] {
        &self.specs
    }

    /// The group of each command and subcommand in the statistics of requests, by its id.
    pub(crate) fn groups(&self) -> Vec<RequestGroup> {
        let mut groups = vec![RequestGroup::Other; self.names.len()];
        for spec in self.specs.iter().flat_map(Spec::with_subcommands) {
            if let Some(group) = groups.get_mut(spec.id) {
                *group = spec.request_group();
            }
        }
        groups
    }

    /// Whether this is the row of a command, not one that refuses unknown commands.
    pub(crate) fn is_listed(&self, spec: &Spec) -> bool {
        spec.facts.is_listed
    }

    /// The name of the command or subcommand with this id.
    pub(crate) fn name_of(&self, id: usize) -> &str {
        self.names.get(id).map_or("", String::as_str)
    }
}

/// Packs the first letters of a name into a number, in lower case. Numbers sort like names.
fn pack_beginning(name: &[u8]) -> u128 {
    let (mut letters, length) = ([0; PACKED_LETTERS], name.len().min(PACKED_LETTERS));
    letters.split_at_mut(length).0.copy_from_slice(name.split_at(length).0);
    letters.make_ascii_lowercase();
    u128::from_be_bytes(letters)
}
