//! The rows of the commands for collections. The package `slipring-types` has their descriptions and their functions.

use slipring_types::{COMMANDS, Command, Group};

use super::help_row;
use super::row::{Row, family, row};
use crate::session::Handler;
use crate::spec::{CommandGroup, Spec};

const FAMILIES: &[Row] = &[
    family("xgroup", &[help_row(0, "5.0.0")], ("5.0.0", "Manages the consumer groups of a stream.")),
    family("xinfo", &[help_row(0, "5.0.0")], ("5.0.0", "Describes a stream.")),
];

fn all() -> impl Iterator<Item = (Group, &'static Command)> {
    COMMANDS.iter().flat_map(|(group, commands)| commands.iter().map(|command| (*group, command)))
}

/// Adds the commands that no service has.
pub(super) fn add(specs: &mut Vec<Spec>, handlers: &mut Vec<Handler>) {
    specs.extend(
        FAMILIES.iter().map(|family| family.read(CommandGroup::Typed(Group::Stream), None, handlers)),
    );
    for (group, command) in all() {
        let (family, name) =
            command.name.split_once('|').map_or((None, command.name), |(family, name)| (Some(family), name));
        let row =
            row(name, command.arguments, command.flags, Handler::Executor, (command.since, command.summary));
        let spec = Spec {
            typed: Some(command),
            ..row.with_keys(command.keys).read(CommandGroup::Typed(group), family, handlers)
        };
        match specs.iter_mut().find(|spec| Some(spec.name.as_str()) == family) {
            Some(family) => family.subcommands.push(spec),
            None => specs.push(spec),
        }
    }
}
