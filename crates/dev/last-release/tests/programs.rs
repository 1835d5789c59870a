//! Runs the programs of the last release, each in a folder of its own and on loopback.

use std::net::{TcpListener, UdpSocket};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use ureq::http::Response;

/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);
const FREE_PORTS: [(&str, &str); 4] = [
    ("SLIPRING_PEER_PORT", "0"),
    ("SLIPRING_REDIS_PORT", "0"),
    ("SLIPRING_REDIS_CLUSTER_PORT", "0"),
    ("SLIPRING_HTTP_PORT", "0"),
];

struct Running(Child);

impl Running {
    fn start(program: &str, folder: &TempDir, arguments: &[&str], variables: &[(&str, &str)]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_slipring-last-release"));
        command.current_dir(folder).args(arguments).env("PROGRAM", program).env("HOME", folder.path());
        Self(command.envs(FREE_PORTS).envs(variables.iter().copied()).spawn().expect("it starts"))
    }

    /// The body of the first successful response.
    fn answer(&mut self, request: impl Fn() -> Result<Response<ureq::Body>, ureq::Error>) -> String {
        eventually(|| {
            assert_eq!(self.0.try_wait().expect("its state"), None, "the program has ended");
            request().ok()?.into_body().read_to_string().ok()
        })
    }

    fn succeeds(mut self) -> bool {
        eventually(|| self.0.try_wait().expect("its state")).success()
    }

    fn stops(self) -> bool {
        kill_process(Pid::from_child(&self.0), Signal::INT).expect("it runs");
        self.succeeds()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(began.elapsed() < PATIENCE, "the program takes too long");
        std::thread::sleep(PAUSE);
    }
}

/// A free port. The one 1000 above it is free too, because the manual's service takes that for its peers.
fn free_port() -> u16 {
    eventually(|| {
        let port = TcpListener::bind("127.0.0.1:0").ok()?.local_addr().ok()?.port();
        let peers = ("127.0.0.1", port.checked_add(1000)?);
        (TcpListener::bind(peers).is_ok() && UdpSocket::bind(peers).is_ok()).then_some(port)
    })
}

fn client() -> ureq::Agent {
    ureq::Agent::config_builder().proxy(None).timeout_global(Some(PATIENCE)).build().into()
}

/// Raises a score through the HTTP port of a node that runs the service `scores`.
fn raise(program: &mut Running, port: &str) -> String {
    let url = format!("http://127.0.0.1:{port}/v1/services/scores/season/ada");
    program.answer(|| client().post(&url).content_type("application/json").send(r#"{"Raise":{"score":7}}"#))
}

#[test]
#[cfg_attr(not(has_history), ignore = "this clone lacks the commit of the last release")]
fn programs_without_clients_succeed() {
    for program in ["readme", "store", "functions", "embedded", "leaderboard"] {
        let folder = tempfile::tempdir().expect("a folder");
        assert!(Running::start(program, &folder, &[], &[]).succeeds(), "{program}");
    }
}

#[test]
#[cfg_attr(not(has_history), ignore = "this clone lacks the commit of the last release")]
fn own_service_answers_over_http() {
    let folder = tempfile::tempdir().expect("a folder");
    let port = free_port().to_string();
    let mut program = Running::start("service", &folder, &["one", &port], &[]);
    assert_eq!(raise(&mut program, &port), "7");
    assert!(program.stops());
}

#[test]
#[cfg_attr(not(has_history), ignore = "this clone lacks the commit of the last release")]
fn own_server_has_the_command_line_and_the_service() {
    let folder = tempfile::tempdir().expect("a folder");
    let port = free_port().to_string();
    let mut server = Running::start("server", &folder, &["start", "--http-port", &port], &[]);
    let node = format!("http://127.0.0.1:{port}");
    server.answer(|| client().get(format!("{node}/readyz")).call());
    let create = ["bucket", "create", "season", "--set", "service=scores", "--node", &node];
    assert!(Running::start("server", &folder, &create, &[]).succeeds());
    assert_eq!(raise(&mut server, &port), "7");
    assert!(server.stops());
}

#[test]
#[cfg_attr(not(has_history), ignore = "this clone lacks the commit of the last release")]
fn shop_of_the_tutorial_keeps_its_orders_in_version_2() {
    let folder = tempfile::tempdir().expect("a folder");
    let address = format!("127.0.0.1:{}", free_port());
    let variables = [("TICKETS_ADDRESS", address.as_str())];
    let event = format!("http://{address}/events/concert");

    let mut first = Running::start("tickets", &folder, &[], &variables);
    first.answer(|| client().put(format!("{event}/orders/ada")).send_empty());
    let sold = first.answer(|| client().get(&event).call());
    assert!(sold.contains("ada") && first.stops(), "{sold}");

    let mut second = Running::start("tickets-v2", &folder, &[], &variables);
    assert_eq!(second.answer(|| client().get(&event).call()), sold);
    assert!(second.stops());
}
