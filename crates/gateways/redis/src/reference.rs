//! The list of all commands of Redis 7, with the state of each in this server, as text in Markdown.
//!
//! It is the middle of docs/reference/redis-commands.md. A test writes it there, and fails if the page differs.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use slipring_node::ServiceCommand;

use crate::commands::missing::MISSING;
use crate::commands::{InvalidCommand, catalogue};
use crate::spec::Spec;
use crate::spec::flags::DIFFERS;

/// The groups in the order of the page, with their names in the Redis manual and their titles.
const GROUPS: [(&str, &str); 16] = [
    ("string", "Strings"),
    ("bitmap", "Bitmaps"),
    ("generic", "Keys of any type"),
    ("transactions", "Transactions"),
    ("pubsub", "Publish/subscribe"),
    ("connection", "Connections"),
    ("server", "Server"),
    ("cluster", "Cluster"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sorted-set", "Sorted sets"),
    ("stream", "Streams"),
    ("geo", "Places"),
    ("hyperloglog", "HyperLogLog"),
    ("scripting", "Scripts"),
];

/// The state of a command in this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Same,
    Differs,
    Refused,
}

/// The commands of one group, by their state. Each has its name and a sentence.
type Listed = BTreeMap<State, Vec<(String, &'static str)>>;

/// The list as Markdown, for a server with the commands of these services.
///
/// # Errors
/// A command of a service cannot be offered.
pub fn command_reference(services: &[ServiceCommand]) -> Result<String, InvalidCommand> {
    let all: Vec<&Spec> = catalogue(services)?.all().iter().flat_map(leaves).collect();
    let (own, known): (Vec<&Spec>, Vec<&Spec>) = all.into_iter().partition(|spec| spec.name.contains('.'));
    let groups = GROUPS.map(|(group, title)| (title, listed(group, &known)));
    let mut page = String::from("| | as in Redis | different | refused |\n|---|---:|---:|---:|\n");
    for (title, listed) in &groups {
        let count = |state| listed.get(&state).map_or(0, Vec::len);
        let [same, differing, refused] = [State::Same, State::Differs, State::Refused].map(count);
        let anchor = title.to_lowercase().replace(' ', "-").replace('/', "");
        line(&mut page, format_args!("| [{title}](#{anchor}) | {same} | {differing} | {refused} |"));
    }
    for (title, listed) in &groups {
        add_group(&mut page, title, listed);
    }
    line(&mut page, format_args!("\n## Commands that Redis does not have\n\n| command | |\n|---|---|"));
    own.iter().for_each(|spec| line(&mut page, format_args!("| `{}` | {} |", shown(spec), spec.summary)));
    Ok(page)
}

/// A command, or its subcommands if it only groups them.
fn leaves(spec: &Spec) -> impl Iterator<Item = &Spec> {
    let is_leaf = |one: &&Spec| one.subcommands.is_empty() && one.word() != "help";
    spec.with_subcommands().filter(is_leaf)
}

fn listed(group: &str, known: &[&Spec]) -> Listed {
    let mut listed = Listed::new();
    for spec in known.iter().filter(|spec| spec.group.name() == group) {
        let state = match spec.summary {
            summary if summary.starts_with("Is refused") => State::Refused,
            summary if summary.starts_with("Is accepted") || spec.has(DIFFERS) => State::Differs,
            _ => State::Same,
        };
        listed.entry(state).or_default().push((shown(spec), spec.summary));
    }
    for missing in MISSING.iter().filter(|missing| missing.group == group) {
        let refused = listed.entry(State::Refused).or_default();
        refused.extend(missing.names.split(' ').map(|name| (upper(name), missing.why)));
    }
    listed
}

fn add_group(page: &mut String, title: &str, listed: &Listed) {
    line(page, format_args!("\n## {title}"));
    if let Some(same) = listed.get(&State::Same) {
        line(page, format_args!("\nAs in Redis: {}", names(same.iter().map(|(name, _)| name.as_str()))));
    }
    for (state, head) in [(State::Differs, "different"), (State::Refused, "refused")] {
        let Some(commands) = listed.get(&state) else { continue };
        line(page, format_args!("\n| {head} | |\n|---|---|"));
        let mut rows: Vec<(&str, Vec<&str>)> = Vec::new();
        for (name, sentence) in commands {
            match rows.iter_mut().find(|(other, _)| other == sentence) {
                Some((_, names)) => names.push(name),
                None => rows.push((sentence, vec![name])),
            }
        }
        for (sentence, commands) in rows {
            line(page, format_args!("| {} | {} |", names(commands.into_iter()), reason(sentence)));
        }
    }
}

/// A summary or a reason as a whole sentence. The heading of the table says already that a command is refused.
fn reason(text: &str) -> String {
    let text = text.strip_prefix("Is refused: ").unwrap_or(text).trim_end_matches('.');
    let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
    format!("{}{rest}.", first.to_uppercase())
}

fn line(page: &mut String, text: std::fmt::Arguments<'_>) {
    writeln!(page, "{text}").expect("writing to a string does not fail");
}

fn names<'n>(names: impl Iterator<Item = &'n str>) -> String {
    names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(" ")
}

fn shown(spec: &Spec) -> String {
    upper(&spec.name)
}

fn upper(name: &str) -> String {
    name.to_uppercase().replace('|', " ")
}
