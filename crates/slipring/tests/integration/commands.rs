//! The output and the exit codes of the command line.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// How long anything may take.
const PATIENCE: Duration = Duration::from_secs(60);
/// Flags of a node that takes whichever ports are free.
const ANY_PORTS: [&str; 6] = ["--redis-port", "0", "--http-port", "0", "--peer-port", "0"];

fn slipring(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_slipring"));
    command.args(arguments).stdin(Stdio::null());
    command
}

/// A pipe without a reader.
fn unread() -> Stdio {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    writer.into()
}

fn told(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Starts a node, calls a function while it serves, and stops it. Returns its output.
fn with_node<T>(folder: &Path, flags: &[&str], ask: impl FnOnce(&Value) -> T) -> (String, T) {
    let (ready, log) = (folder.join("ready"), folder.join("log"));
    // There is none before the first start.
    let _ = std::fs::remove_file(&ready);
    let file = File::create(&log).expect("a log");
    let mut command = slipring(&["start", "--exit-with-stdin", "--membership", "local"]);
    command
        .args(ANY_PORTS)
        .arg("--data")
        .arg(folder.join("data"))
        .arg("--ready-file")
        .arg(&ready)
        .args(flags);
    command.stdin(Stdio::piped()).stdout(file.try_clone().expect("a log")).stderr(file);
    let mut node = command.spawn().expect("the binary");
    let until = Instant::now() + PATIENCE;
    while !ready.exists() {
        let ended = node.try_wait().expect("a child");
        let log = || std::fs::read_to_string(&log).unwrap_or_default();
        assert!(ended.is_none() && Instant::now() < until, "it does not serve: {ended:?}\n{}", log());
        std::thread::sleep(Duration::from_millis(20));
    }
    let place = serde_json::from_slice(&std::fs::read(&ready).expect("read")).expect("JSON");
    let answer = ask(&place);
    drop(node.stdin.take());
    let status = node.wait().expect("a child");
    let log = std::fs::read_to_string(&log).expect("a log");
    assert!(status.success(), "{log}");
    (log, answer)
}

fn address(place: &Value, name: &str) -> String {
    place.get(name).and_then(Value::as_str).expect("an address").to_owned()
}

#[test]
fn closed_output_ends_a_command_silently() {
    let commands: [&[&str]; 4] =
        [&["config"], &["config", "--json"], &["completions", "bash"], &["recover", "--help"]];
    for arguments in commands {
        let output = slipring(arguments).stdout(unread()).output().expect("the binary");
        assert_eq!((output.status.code(), told(&output).as_str()), (Some(0), ""), "{arguments:?}");
    }
    let unreachable = ["--node", "127.0.0.1:1", "status"];
    let failed = slipring(&unreachable).stderr(unread()).output().expect("the binary");
    assert_eq!(failed.status.code(), Some(1), "it fails because of the node, not because of the output");
}

#[test]
fn full_output_is_an_error() {
    let full = OpenOptions::new().write(true).open("/dev/full").expect("a full disk");
    let output = slipring(&["config"]).stdout(full).output().expect("the binary");
    assert_eq!(output.status.code(), Some(1));
    assert!(told(&output).contains("cannot write to standard output"), "{}", told(&output));
}

#[test]
fn node_serves_with_closed_output() {
    let folder = tempfile::tempdir().expect("a folder");
    let (_, asked) = with_node(folder.path(), &[], |place| {
        let http = address(place, "http");
        [&["status"][..], &["ok-to-stop", "--wait"]].map(|command| {
            let output =
                slipring(&["--node", &http]).args(command).stdout(unread()).output().expect("the binary");
            (output.status.code(), told(&output))
        })
    });
    assert_eq!(asked, [(Some(0), String::new()), (Some(0), String::new())]);
}

#[test]
fn member_reports_flags_without_effect() {
    let folder = tempfile::tempdir().expect("a folder");
    let (first, node) = with_node(folder.path(), &["--zone", "a"], |place| address(place, "node"));
    assert!(!first.contains("has no effect"), "{first}");
    let node: String = node.chars().take(8).collect();
    let flags = ["--join", "127.0.0.1:1", "--zone", "b", "--weight", "300"];
    let (second, ()) = with_node(folder.path(), &flags, |_| ());
    assert!(second.contains("belongs to cluster") && second.contains("--join only helps"), "{second}");
    assert!(second.contains(&format!("slipring layout commit --zone {node}=b")), "{second}");
    assert!(second.contains(&format!("slipring layout commit --weight {node}=300")), "{second}");
    let (third, ()) = with_node(folder.path(), &["--zone", "a"], |_| ());
    assert!(!third.contains("has no effect") && !third.contains("--join"), "{third}");
}

#[test]
fn log_in_a_file_has_no_colours() {
    let folder = tempfile::tempdir().expect("a folder");
    let (log, ()) = with_node(folder.path(), &["--log", "debug"], |_| ());
    assert!(log.contains("DEBUG") || log.contains("INFO"), "{log}");
    assert!(!log.contains('\u{1b}'), "{log}");
}

#[test]
fn join_at_a_client_port_has_a_clear_error() {
    let folder = tempfile::tempdir().expect("a folder");
    with_node(folder.path(), &[], |place| {
        for port in ["http", "redis"] {
            let data = folder.path().join(port);
            let mut command = slipring(&["start", "--join", &address(place, port), "--data"]);
            let mut joiner =
                command.arg(data).args(ANY_PORTS).stderr(Stdio::piped()).spawn().expect("the binary");
            let said = read_until(joiner.stderr.take().expect("a pipe"), "waiting:");
            joiner.kill().expect("killed");
            joiner.wait().expect("a child");
            assert!(
                said.contains("the peer port (7946") || said.contains("not a peer port"),
                "{port}: {said}"
            );
        }
    });
}

/// All that comes up to the line with this in it, whole.
fn read_until(mut pipe: impl Read, sign: &str) -> String {
    let (mut said, mut byte) = (Vec::new(), [0]);
    loop {
        let is_over = pipe.read(&mut byte).expect("read") == 0;
        said.extend(byte);
        let line = said.rsplit(|byte| *byte == b'\n').nth(1).unwrap_or_default();
        if is_over || byte == *b"\n" && String::from_utf8_lossy(line).contains(sign) {
            return String::from_utf8_lossy(&said).into_owned();
        }
    }
}

#[test]
fn a_data_directory_that_is_a_file_is_called_one() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().display().to_string();
    let output = slipring(&["start", "--data", &path]).args(ANY_PORTS).output().expect("the binary");
    assert_eq!(output.status.code(), Some(1));
    assert!(told(&output).contains(&format!("the data directory {path} is a file")), "{}", told(&output));
}

#[test]
fn variable_of_another_tool_is_read_last() {
    let shown = |variables: &[(&str, &str)], flags: &[&str]| {
        let command = [&["config", "--json"], flags].concat();
        let output = slipring(&command).envs(variables.iter().copied()).output().expect("the binary");
        let settings: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");
        let port = settings.iter().find(|setting| setting.get("name") == Some(&"redis_port".into()));
        let field = |name| port.and_then(|port| port.get(name)).cloned().unwrap_or_default();
        (field("value"), field("source"))
    };
    let (own, other) = (("SLIPRING_REDIS_PORT", "7"), ("PORT", "8"));
    assert_eq!(shown(&[other], &[]), (8.into(), "PORT".into()));
    assert_eq!(shown(&[("PORT", "tcp://10.0.0.1:80")], &[]), (6379.into(), "default".into()));
    assert_eq!(shown(&[other, own], &[]), (7.into(), "SLIPRING_REDIS_PORT".into()));
    assert_eq!(shown(&[other, own], &["--redis-port", "9"]), (9.into(), "flag".into()));
}

#[test]
fn recovering_is_explained_without_the_settings_of_a_start() {
    let output = slipring(&["recover", "--help"]).output().expect("the binary");
    let help = String::from_utf8_lossy(&output.stdout);
    let at = |flag: &str| help.find(&format!("      {flag}"));
    assert!(at("--lost").is_some() && at("--lost") < at("--data"), "{help}");
    assert!(!help.contains("--redis-port") && !help.contains("--membership"), "{help}");
}

#[test]
fn a_file_says_where_to_recover_as_it_says_where_to_start() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("nowhere");
    let config = folder.path().join("slipring.toml");
    std::fs::write(&config, format!("data = {:?}\nredis_port = 1\n", data.display().to_string()))
        .expect("written");
    let output = slipring(&["recover", "--config"]).arg(&config).output().expect("the binary");
    assert!(told(&output).contains(&format!("no data directory at {}", data.display())), "{}", told(&output));
}
