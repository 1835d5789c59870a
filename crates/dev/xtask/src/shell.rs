//! Runs other programs from the root of the workspace.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::tally::{Tally, TallyReader};

/// Debian installs dnsmasq here, and leaves the folder out of the search path of users other than root.
const SYSTEM_PROGRAMS: &str = "/usr/sbin";

/// The root of the workspace.
pub fn root() -> PathBuf {
    // Cargo does not build this program again in a copy of the checkout, but it sets the variable at each run.
    let here =
        std::env::var_os("CARGO_MANIFEST_DIR").filter(|here| Path::new(here).ends_with("crates/dev/xtask"));
    let here = PathBuf::from(here.unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into()));
    here.ancestors().nth(3).expect("the crate is three folders below the root").to_owned()
}

/// Runs cargo with the output of this process.
pub fn cargo(arguments: &[&str]) -> Result<()> {
    run_with("cargo", arguments, &[])
}

/// Runs a program with some variables set.
pub fn run_with(program: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    run_in(&root(), program, arguments, variables)
}

/// As [`run_with`], in another folder.
pub fn run_in(folder: &Path, program: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    let (line, mut command) = prepare(program, arguments, variables);
    command.current_dir(folder);
    let status = command.status().with_context(|| format!("{program} cannot be run; is it installed?"))?;
    if !status.success() {
        bail!("`{line}` failed: {status}");
    }
    Ok(())
}

/// Runs suites of tests, passes their output on, and adds up their closing lines.
///
/// A program that fails without counting a failure, because it did not even build, counts as one.
pub fn tests(program: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Result<Tally> {
    tests_by_line(&root(), program, arguments, variables, &mut |_| {})
}

/// As [`tests`], in another folder. `each` gets every line of the output.
pub fn tests_by_line(
    folder: &Path,
    program: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
    each: &mut dyn FnMut(&str),
) -> Result<Tally> {
    let (line, mut command) = prepare(program, arguments, variables);
    let child = command.current_dir(folder).stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("{program} cannot be run; is it installed?"))?;
    let mut reader = TallyReader::default();
    for bytes in BufReader::new(child.stdout.take().expect("it was asked for")).split(b'\n') {
        let text = String::from_utf8_lossy(&bytes?).into_owned();
        println!("{text}");
        each(&text);
        reader.read(&text);
    }
    let mut tally = reader.finish();
    let status = child.wait()?;
    if !status.success() && tally.failed == 0 {
        println!("`{line}` failed: {status}");
        tally.failed = 1;
    }
    Ok(tally)
}

/// The output of a program.
pub fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let output = command(program).args(arguments).current_dir(root()).output();
    let output = output.with_context(|| format!("{program} cannot be run; is it installed?"))?;
    if !output.status.success() {
        bail!("`{program} {}` failed: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Borrows owned arguments.
pub fn words(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}

/// A command that also finds the programs in [`SYSTEM_PROGRAMS`], as do its children.
pub(crate) fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    if let Ok(path) = std::env::var("PATH")
        && !path.split(':').any(|folder| folder == SYSTEM_PROGRAMS)
    {
        command.env("PATH", format!("{path}:{SYSTEM_PROGRAMS}"));
    }
    command
}

fn prepare(program: &str, arguments: &[&str], variables: &[(&str, &str)]) -> (String, Command) {
    let line = format!("{program} {}", arguments.join(" "));
    println!("> {line}");
    let mut command = command(program);
    command.args(arguments).envs(variables.iter().copied()).current_dir(root());
    (line, command)
}
