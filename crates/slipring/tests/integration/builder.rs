//! A program has all that the server has: founding, protected ports, schedules, settings and a clean end.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slipring::StartError;
use slipring::discovery::Discovery;
use slipring::prelude::*;
use slipring_core::host::member;
use slipring_example_scores::{CARELESS, SCORES};
use slipring_node::backup_schedule;
use slipring_ring::{BackupSchedule, ScheduleOptions};
use slipring_security::{Secret, Token};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

pub(crate) fn small(folder: &Path) -> Builder {
    Node::builder(folder).set("partition_bits", 3)
}

fn loopback() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

fn everywhere() -> SocketAddr {
    ([0, 0, 0, 0], 0).into()
}

fn founding_token() -> String {
    Token { secret: Secret([7; 32]), cluster: None }.to_string()
}

async fn refusal(builder: Builder) -> String {
    builder.start().await.expect_err("refused").to_string()
}

pub(crate) async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            match attempt().await {
                Some(result) => return result,
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.expect("in time")
}

async fn connect(node: &Node) -> TcpStream {
    let port = node.redis_address().expect("a Redis port").port();
    TcpStream::connect(("127.0.0.1", port)).await.expect("connected")
}

/// Sends commands, and reads until `awaited` has arrived.
async fn exchange(stream: &mut TcpStream, commands: &str, awaited: &str) {
    stream.write_all(commands.as_bytes()).await.expect("sent");
    let mut replies = Vec::new();
    while !String::from_utf8_lossy(&replies).contains(awaited) {
        let read = tokio::time::timeout(PATIENCE, stream.read_buf(&mut replies)).await;
        assert!(matches!(read, Ok(Ok(1..))), "no {awaited} in {}", String::from_utf8_lossy(&replies));
    }
}

/// A source at which nodes register, so that they need no fixed ports.
#[derive(Default)]
struct Board(Mutex<Vec<String>>);

impl Discovery for Board {
    fn is_empty(&self) -> bool {
        false
    }

    fn candidates(&self) -> Pin<Box<dyn Future<Output = Vec<String>> + Send + '_>> {
        Box::pin(std::future::ready(self.0.lock().clone()))
    }

    fn announce(&self, address: &str) {
        let mut addresses = self.0.lock();
        if !addresses.iter().any(|known| known == address) {
            addresses.push(address.to_owned());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_programs_found_one_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let board = Arc::new(Board::default());
    let start = |name| {
        let builder = small(&folder.path().join(name)).listen(everywhere()).advertise("127.0.0.1");
        tokio::spawn(builder.token(founding_token()).discover(Arc::clone(&board)).expect(3).start())
    };
    let mut nodes = Vec::new();
    for starting in ["a", "b", "c"].map(start) {
        nodes.push(tokio::time::timeout(PATIENCE, starting).await.unwrap().unwrap().unwrap());
    }
    let [first, _, last] = &nodes[..] else { unreachable!() };
    assert!(nodes.iter().all(|node| member(node).cluster() == member(first).cluster()));
    assert!(nodes.iter().all(|node| node.addresses().peer.starts_with("127.0.0.1:")));
    eventually(async || first.bucket("default").unwrap().set("key", "value").await.ok()).await;
    let value = eventually(async || last.bucket("default").unwrap().get("key").await.ok()).await;
    assert_eq!(value.as_deref(), Some(&b"value"[..]));
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_method_to_call() {
    let folder = tempfile::tempdir().unwrap();
    let node = |name: &str| small(&folder.path().join(name));
    for (builder, expected) in [
        (node("a").expect(3), "Builder::join"),
        (node("b").expect(0), "Builder::expect"),
        (node("c").listen(everywhere()), "Builder::advertise"),
        (node("g").set("memory_limt", "1GiB"), "did you mean memory_limit?"),
        (node("h").set("weight", 0), "set by `Builder::set`"),
        (node("i").set("s3_port", 0), "Builder::serve_http"),
        (node("k").service(&SCORES).service(&CARELESS), "scores"),
    ] {
        let error = refusal(builder).await;
        assert!(error.contains(expected) && !error.contains(" --"), "{expected}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_tell_their_cause_by_their_variant() {
    let folder = tempfile::tempdir().unwrap();
    let node = || small(folder.path());
    assert!(matches!(node().join("portless").start().await, Err(StartError::Join(_))));
    assert!(matches!(node().token("no token").start().await, Err(StartError::Token(_))));
    let taken = TcpListener::bind(loopback()).await.unwrap();
    assert!(matches!(
        node().serve_redis(taken.local_addr().unwrap()).start().await,
        Err(StartError::Port { .. })
    ));
    let running = node().start().await.unwrap();
    assert!(matches!(node().start().await, Err(StartError::Folder(_))));
    assert_eq!((running.redis_address(), running.http_address()), (None, None));
    running.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn public_port_has_tls_and_the_program_needs_no_login() {
    let folder = tempfile::tempdir().unwrap();
    let node =
        small(folder.path()).serve_redis(everywhere()).tls_auto().password("a secret").start().await.unwrap();
    exchange(&mut connect(&node).await, "FLUSHALL\r\n", "TLS").await;
    eventually(async || folder.path().join("client-authority.pem").exists().then_some(())).await;
    node.bucket("default").unwrap().set("key", "value").await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn password_protects_the_first_request() {
    let folder = tempfile::tempdir().unwrap();
    let node = small(folder.path()).serve_redis(loopback()).password("secret").start().await.unwrap();
    let mut client = connect(&node).await;
    exchange(&mut client, "FLUSHALL\r\n", "NOAUTH").await;
    exchange(&mut client, "AUTH secret\r\nPING\r\n", "+PONG").await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_refuses_a_public_port_without_tls_or_a_login() {
    let methods: [fn(Builder, SocketAddr) -> Builder; 4] =
        [Builder::serve_redis, Builder::serve_http, Builder::redis, Builder::http];
    for open in methods {
        for (has_tls, step) in [(false, "Builder::tls_auto"), (true, "Builder::password")] {
            let folder = tempfile::tempdir().unwrap();
            let public = open(small(folder.path()), everywhere());
            let error = refusal(if has_tls { public.tls_auto() } else { public.password("a secret") }).await;
            assert!(error.contains(step) && error.contains("Builder::insecure"), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn insecure_port_is_open_and_tracks_keys() {
    let folder = tempfile::tempdir().unwrap();
    let node = small(folder.path()).redis(everywhere()).insecure(true).start().await.unwrap();
    let metrics = node.metrics();
    assert!(
        metrics.lines().any(|line| line.contains("clients_lack_tls") && line.ends_with(" 1")),
        "{metrics}"
    );
    let mut client = connect(&node).await;
    exchange(&mut client, "HELLO 3\r\nCLIENT TRACKING on\r\nGET key\r\nPING\r\n", "+PONG").await;
    node.bucket("default").unwrap().set("key", "value").await.unwrap();
    exchange(&mut client, "", "invalidate").await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_node_takes_scheduled_backups() {
    let folder = tempfile::tempdir().unwrap();
    let node = small(&folder.path().join("data")).start().await.unwrap();
    node.bucket("default").unwrap().set("key", "value").await.unwrap();
    std::fs::create_dir(folder.path().join("backups")).unwrap();
    let target = folder.path().join("backups").display().to_string();
    let schedule = BackupSchedule {
        target,
        every_ms: 60_000,
        keep: 1,
        key_file: None,
        since_ms: member(&node).wall_ms(),
    };
    backup_schedule::set(member(&node), schedule, ScheduleOptions::default(), false).await.unwrap();
    eventually(async || member(&node).layout().backups().scheduled_ms).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn file_overrides_the_program() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("slipring.toml");
    std::fs::write(
        &file,
        "zone = \"of-file\"
redis_port = 0
",
    )
    .unwrap();
    let builder = small(&folder.path().join("data")).config_file(&file);
    let node = builder.set("name", "of-program").set("zone", "of-program").start().await.unwrap();
    assert_eq!(node.addresses().name, "of-program");
    assert_eq!(member(&node).layout().nodes().get(&member(&node).id()).unwrap().role.zone, "of-file");
    assert!(node.redis_address().is_some() && node.http_address().is_none());

    node.reload().unwrap();
    std::fs::write(&file, "zone = [").unwrap();
    assert_eq!(node.reload().unwrap_err().kind, ErrorKind::Invalid);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_leaves_its_cluster_at_the_stop() {
    let folder = tempfile::tempdir().unwrap();
    let first = small(&folder.path().join("first")).start().await.unwrap();
    let second = small(&folder.path().join("second")).join(&first.addresses().peer).leave_on_stop(true);
    let second = second.start().await.unwrap();
    let ended = second.ended();
    second.clone().shutdown().await.unwrap();
    assert!(member(&second).has_left() && !ended.await.is_empty());
    first.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn founder_stops_only_when_the_nodes_that_have_just_joined_can_serve() {
    let folder = tempfile::tempdir().unwrap();
    let first = Node::builder(folder.path().join("first")).start().await.unwrap();
    first.bucket("default").unwrap().set("key", "value").await.unwrap();
    let join = |name| Node::builder(folder.path().join(name)).join(&first.addresses().peer).start();
    let others = [join("second").await.unwrap(), join("third").await.unwrap()];
    first.shutdown().await.unwrap();
    for node in &others {
        let value = eventually(async || node.bucket("default").unwrap().get("key").await.ok()).await;
        assert_eq!(value.as_deref(), Some(&b"value"[..]));
    }
    for node in others {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn program_whose_node_was_given_up_starts_as_a_new_member() {
    let folder = tempfile::tempdir().unwrap();
    let place = |number: usize| small(&folder.path().join(number.to_string())).set("membership", "local");
    let first = place(0).set("replace_after_ms", "1s").start().await.unwrap();
    first.bucket("default").unwrap().set("key", "value").await.unwrap();
    let mut others = Vec::new();
    for number in 1..4 {
        others.push(place(number).join(&first.addresses().peer).start().await.unwrap());
    }
    tokio::time::timeout(PATIENCE, first.wait_until_whole(4)).await.unwrap();
    let former = member(&first).id();
    let address = first.addresses().peer.parse().unwrap();
    first.shutdown().await.unwrap();
    let witness = member(others.first().unwrap());
    eventually(async || (!witness.layout().nodes().contains_key(&former)).then_some(())).await;

    let again = place(0).listen(address).start().await.unwrap();
    assert!(member(&again).id() != former && member(&again).cluster() == witness.cluster());
    tokio::time::timeout(PATIENCE, again.wait_until_whole(4)).await.unwrap();
    assert_eq!(again.bucket("default").unwrap().get("key").await.unwrap().as_deref(), Some(&b"value"[..]));
    for node in others.into_iter().chain([again]) {
        node.shutdown().await.unwrap();
    }
}

#[test]
fn dropped_node_runs_until_its_program_ends_and_loses_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let program = tokio::runtime::Runtime::new().unwrap();
    program.block_on(async {
        let node = small(folder.path()).serve_redis(loopback()).start().await.unwrap();
        let mut client = connect(&node).await;
        drop(node);
        assert!(matches!(small(folder.path()).start().await, Err(StartError::Folder(_))));
        exchange(&mut client, "SET key value\r\n", "+OK").await;
    });
    drop(program);

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let again = eventually(async || small(folder.path()).start().await.ok()).await;
        let value = eventually(async || again.bucket("default").unwrap().get("key").await.ok()).await;
        assert_eq!(value.as_deref(), Some(&b"value"[..]));
        again.shutdown().await.unwrap();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn loop_of_local_reads_lets_other_work_run() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).start().await.expect("it starts");
    let bucket = node.bucket("default").expect("every cluster has it");
    bucket.set("key", "value").await.expect("it is written");
    let reading = async {
        for _ in 0..10_000 {
            assert!(bucket.get("key").await.expect("it is read").is_some());
        }
    };
    tokio::select! {
        biased;
        () = reading => panic!("the reads have never given way"),
        () = std::future::ready(()) => {}
    }
    node.shutdown().await.expect("it stops");
}
