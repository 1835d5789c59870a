//! The commands of the binary, their flags and variables, and the keys of its configuration file.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;

/// Variables of other tools that stand for a setting, with a valid value. The help does not list them.
const OTHER_VARIABLES: [(&str, &str); 7] = [
    ("NODE_NAME", "a"),
    ("PEER", "a:1"),
    ("PORT", "1"),
    ("HTTP_PORT", "1"),
    ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://localhost:1"),
    ("OTEL_METRIC_EXPORT_INTERVAL", "5000"),
    ("OTEL_TRACES_SAMPLER_ARG", "0.5"),
];

/// All entries, from the help and from `slipring config`.
pub(crate) fn offered(binary: &Path) -> Result<BTreeSet<String>> {
    let (mut lines, mut commands) = (BTreeSet::new(), vec![Vec::<String>::new()]);
    while let Some(command) = commands.pop() {
        let words: Vec<&str> = command.iter().map(String::as_str).chain(["--help"]).collect();
        let (entries, subcommands) = read_help(&run(binary, &words, None)?);
        let name = [&["slipring".to_owned()], &command[..]].concat().join(" ");
        lines.extend(entries.iter().map(|entry| format!("{name} {entry}")));
        lines.insert(name);
        commands.extend(subcommands.into_iter().map(|next| [&command[..], &[next]].concat()));
    }
    let defaults = settings(binary, None)?;
    lines.extend(defaults.iter().map(|(name, value)| format!("setting {name} = {value}")));
    for variable in OTHER_VARIABLES {
        let changed =
            settings(binary, Some(variable))?.into_iter().filter(|setting| !defaults.contains(setting));
        lines.extend(changed.map(|(name, _)| format!("variable {} sets {name}", variable.0)));
    }
    Ok(lines)
}

/// The description of each setting, in an environment with at most this variable.
pub(crate) fn config(binary: &Path, variable: Option<(&str, &str)>) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&run(binary, &["config", "--json"], variable)?)?)
}

/// Each key of the configuration file, and its value.
fn settings(binary: &Path, variable: Option<(&str, &str)>) -> Result<Vec<(String, Value)>> {
    let all = config(binary, variable)?;
    let read =
        |setting: &Value| Some((setting.get("name")?.as_str()?.to_owned(), setting.get("value")?.clone()));
    Ok(all.iter().filter_map(read).collect())
}

/// The entries and the subcommands in a help text.
fn read_help(help: &str) -> (Vec<String>, Vec<String>) {
    let (mut blocks, mut subcommands, mut heading) = (Vec::<String>::new(), Vec::new(), "");
    for line in help.lines().filter(|line| !line.is_empty()) {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        match (indent, heading) {
            (0, _) => heading = line,
            (2, "Commands:") => {
                subcommands.extend(text.split(' ').next().filter(|name| *name != "help").map(str::to_owned))
            }
            (_, "Commands:") => {}
            (2 | 6, _) if text.starts_with(['-', '<', '[']) => blocks.push(format!("{text}  ")),
            _ => blocks.last_mut().into_iter().for_each(|block| *block = format!("{block}{text} ")),
        }
    }
    let (flags, arguments): (Vec<_>, Vec<_>) = blocks.iter().partition(|block| block.starts_with('-'));
    let mut entries = Vec::new();
    for (block, number) in arguments.into_iter().zip(1..) {
        entries.extend(describe(&format!("argument {number}"), block));
    }
    for block in flags {
        let head = block.split("  ").next().unwrap_or_default();
        let value = if head.contains('<') { " VALUE" } else { "" };
        let names = head
            .split([' ', ',', '[', '.'])
            .filter(|word| word.starts_with('-') && !["-h", "--help"].contains(word));
        names.for_each(|name| entries.extend(describe(&format!("{name}{value}"), block)));
    }
    (entries, subcommands)
}

/// An entry for a flag or an argument, and one each for its variable, its default and its possible values.
fn describe(name: &str, block: &str) -> Vec<String> {
    let note = |key: &str| Some(block.split_once(&format!("[{key}: "))?.1.split_once(']')?.0.trim());
    let mut entries = vec![name.to_owned()];
    entries.extend(note("env").map(|variable| format!("{name} variable {}", variable.trim_end_matches('='))));
    entries.extend(note("default").map(|value| format!("{name} default {value}")));
    let values = note("possible values").into_iter().flat_map(|values| values.split(','));
    entries.extend(values.map(|value| format!("{name} accepts {}", value.trim())));
    entries
}

fn run(binary: &Path, words: &[&str], variable: Option<(&str, &str)>) -> Result<String> {
    let done = Command::new(binary).args(words).env_clear().envs(variable).output()?;
    ensure!(
        done.status.success(),
        "`slipring {}` failed: {}",
        words.join(" "),
        String::from_utf8_lossy(&done.stderr)
    );
    Ok(String::from_utf8(done.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_is_read_in_both_layouts() {
        let help = "Usage: x\n\nCommands:\n  put   Writes\n        more\n  help  Helps\n\nArguments:\n  <KEY>  A key\n\nOptions:\n  \
                    -n, --node <URL>  A node [env: NODE=] [default:\n                    here]\n      --json\n          As JSON\n\n          \
                    [possible values: a, b]\n  -h, --help  Help\n";
        let (entries, subcommands) = read_help(help);
        assert_eq!(subcommands, ["put"]);
        assert_eq!(
            entries.join("; "),
            "argument 1; -n VALUE; -n VALUE variable NODE; -n VALUE default here; --node VALUE; --node VALUE variable NODE; \
             --node VALUE default here; --json; --json accepts a; --json accepts b"
        );
    }
}
