//! All commands of one server, found by name.

use bytes::Bytes;
use slipring_node::RequestGroup;

use super::Spec;

/// The hash table has this many slots for each command, so that most names are found at the first try.
const SLOTS_PER_COMMAND: usize = 4;
/// The most letters of a name that its hash depends on.
const HASHED_LETTERS: usize = 16;

/// The commands of one server, and the two rows that refuse unknown ones.
pub(crate) struct Catalogue {
    /// A hash table with linear probing, of indices into `specs`. Its size is a power of two, and it is never full.
    slots: Vec<Option<u32>>,
    /// The commands, sorted by name.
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
        let mut slots = vec![None; (specs.len() * SLOTS_PER_COMMAND).next_power_of_two()];
        for (spec, index) in specs.iter().zip(0..) {
            let start = hash(spec.name.as_bytes()) & (slots.len() - 1);
            let (before, after) = slots.split_at_mut(start);
            let free = after.iter_mut().chain(before).find(|slot| slot.is_none());
            *free.expect("the table has more slots than commands") = Some(index);
        }
        Self { slots, specs, names, unknown, unknown_subcommand }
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
        let mut at = hash(name);
        loop {
            at &= self.slots.len() - 1;
            let index = (*self.slots.get(at)?)?;
            let spec = self.specs.get(index as usize)?;
            if spec.spelling(name).is_some() || spec.name.as_bytes().eq_ignore_ascii_case(name) {
                return Some(spec);
            }
            at += 1;
        }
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

/// A hash that ignores the case of letters.
#[inline]
fn hash(name: &[u8]) -> usize {
    const LOWER_CASE_BIT: u8 = 0x20;
    let mut hash = 0_usize;
    for letter in name.get(..HASHED_LETTERS).unwrap_or(name) {
        hash = hash.wrapping_mul(31).wrapping_add(usize::from(letter | LOWER_CASE_BIT));
    }
    hash
}
