//! The prompt: reads commands from a terminal, with history, completion and hints.

use std::borrow::Cow;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};
use slipring_client::output::{note, say};
use slipring_formats::resp::Command;
use tokio::signal::unix::{SignalKind, signal};

use super::docs::Docs;
use super::nodes::{Running, name_of};
use super::{Shell, is_end, read};

/// The most lines in the history.
const HISTORY_LINES_MAX: usize = 1_000;
/// Words of commands that contain a password.
const SECRET: [&str; 5] = ["AUTH", "AUTH2", "SETUSER", "REQUIREPASS", "MASTERAUTH"];
const HELP: &str = "Type a Redis command, such as SET key value. The Tab key completes its name.
  help COMMAND   shows the arguments of a command
  exit           leaves the shell, as Ctrl-D does
Ctrl-C ends a command that waits, such as SUBSCRIBE.";

/// Runs the commands that a person types, until the end of the input.
pub(super) fn run(shell: &mut Shell) -> anyhow::Result<()> {
    close_at_interrupts(shell.nodes.running())?;
    let docs = shell.nodes.send(&Command::from_iter(["COMMAND", "DOCS"].map(Into::into)))?;
    let config = Config::builder()
        .max_history_size(HISTORY_LINES_MAX)?
        .history_ignore_space(true)
        .completion_type(CompletionType::List);
    let mut editor: Editor<Assistant, FileHistory> = Editor::with_config(config.build())?;
    editor.set_helper(Some(Assistant(Docs::read(docs))));
    let history = history_file();
    if let Some(path) = &history {
        // Before the first command, there is no such file.
        let _ = editor.load_history(path);
    }
    loop {
        let line = match editor.readline(&format!("{}> ", shell.nodes.place())) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let done = read(line.clone()).and_then(|command| {
            if !is_secret(&command) && editor.add_history_entry(&line)? {
                // The shell also works without a history.
                let _ = history.as_ref().map(|path| editor.append_history(path));
            }
            let docs = editor.helper().map(|assistant| &assistant.0);
            run_line(shell, &command, docs)
        });
        match done {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) => note!("{error:#}"),
        }
    }
}

/// Runs one command. Returns `false` if it ends the shell.
fn run_line(shell: &mut Shell, command: &Command, docs: Option<&Docs>) -> anyhow::Result<bool> {
    if is_end(command) {
        return Ok(false);
    }
    if name_of(command) == "HELP" {
        let words: Vec<_> = command.iter().skip(1).map(|word| String::from_utf8_lossy(word)).collect();
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        say!("{}", docs.and_then(|docs| docs.help(&words)).as_deref().unwrap_or(HELP));
    } else if !command.is_empty() {
        shell.run(command)?;
    }
    Ok(true)
}

fn is_secret(command: &Command) -> bool {
    command.iter().any(|word| SECRET.iter().any(|secret| word.eq_ignore_ascii_case(secret.as_bytes())))
}

/// The file with the history, in a folder that only its user can read. `None` if the user has no folder.
fn history_file() -> Option<PathBuf> {
    let folder = |name: &str| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")))?;
    let own = state.join("slipring");
    DirBuilder::new().recursive(true).mode(0o700).create(&own).ok()?;
    Some(own.join("cli_history"))
}

/// Lets Ctrl-C close the connection of the running command, instead of ending the process.
fn close_at_interrupts(running: Running) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut interrupts = {
        let _entered = runtime.enter();
        signal(SignalKind::interrupt())?
    };
    std::thread::spawn(move || {
        runtime.block_on(async {
            while interrupts.recv().await.is_some() {
                if let Some(connection) = running.lock().take() {
                    connection.close();
                }
            }
        });
    });
    Ok(())
}

/// Completes commands, and shows their missing arguments.
struct Assistant(Docs);

/// The syntax of missing arguments. It is only shown, never inserted.
struct Syntax(String);

impl Hint for Syntax {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Completer for Assistant {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok((0, self.0.complete(line.get(..at).unwrap_or_default())))
    }
}

impl Hinter for Assistant {
    type Hint = Syntax;

    fn hint(&self, line: &str, at: usize, _: &Context<'_>) -> Option<Syntax> {
        if at == line.len() { self.0.hint(line).map(Syntax) } else { None }
    }
}

impl Highlighter for Assistant {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        format!("\x1b[2m{hint}\x1b[0m").into()
    }
}

impl Validator for Assistant {}

impl Helper for Assistant {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_with_passwords_are_secret() {
        let is_secret = |line: &'static str| is_secret(&read(line).expect("words"));
        for line in
            ["auth x", "HELLO 3 AUTH a b", "\"AUTH\" x", "CONFIG SET requirepass x", "ACL SETUSER a >x"]
        {
            assert!(is_secret(line), "{line}");
        }
        assert!(!is_secret("SET author x"));
    }
}
