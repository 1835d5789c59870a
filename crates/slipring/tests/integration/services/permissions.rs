//! A limited user tries each path to the keys of others, on the real ports of a node. Each planted bug must open its path.

use std::net::SocketAddr;

use slipring::prelude::*;
use slipring_core::host::member;
use slipring_model::Bug;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use super::{ANY_PORT, PATIENCE};

/// The user may use keys that contain the first word. Each key and its value are the same word.
const OWN: &str = "mine";
const FOREIGN: &str = "alien";
const BUGS: [Bug; 6] = [
    Bug("KeepUserToken"),
    Bug("UncheckedMget"),
    Bug("UncheckedScan"),
    Bug("UncheckedHttpScan"),
    Bug("UncheckedGrpcBatch"),
    Bug("UncheckedServiceCall"),
];

#[test]
fn limited_user_finds_no_open_path() {
    assert_eq!(open_paths_with(None), []);
}

#[test]
fn skipped_checks_are_caught() {
    let runs = BUGS.map(|mutant| (mutant, std::thread::spawn(move || open_paths_with(Some(mutant)))));
    for (mutant, run) in runs {
        let open = run.join().expect("allowed requests work");
        assert!(open.contains(&mutant), "{mutant:?} survives: {open:?}");
    }
}

fn open_paths_with(mutant: Option<Bug>) -> Vec<Bug> {
    let folder = tempfile::tempdir().expect("a folder");
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    // The workers keep the bug until they end.
    runtime.worker_threads(2).enable_all().on_thread_start(move || std::mem::forget(mutant.map(Bug::plant)));
    let _planted = mutant.map(Bug::plant);
    runtime.build().expect("a runtime").block_on(async {
        let builder = Node::builder(folder.path()).redis(ANY_PORT.into()).http(ANY_PORT.into());
        let node = builder.start().await.expect("it starts");
        let open = open_paths(&node).await;
        node.shutdown().await.expect("it stops");
        open
    })
}

/// The paths that allow too much. Each has the name of the mutant that opens it.
async fn open_paths(node: &Node) -> Vec<Bug> {
    for key in [OWN, FOREIGN] {
        node.bucket("default").expect("a bucket").set(key, key).await.expect("it is stored");
    }
    let users = member(node).users();
    users.set("app", vec!["on".into(), "+@all".into(), format!("~*{OWN}*")]).await.expect("valid rules");
    let client =
        Client { node, token: users.create_token("app", Default::default()).await.expect("a token") };
    assert_eq!(client.paths_to(OWN).await.map(|(_, is_open)| is_open), [true; 5]);
    let mut paths = client.paths_to(FOREIGN).await.to_vec();
    let id = client.token.split('_').nth(1).expect("a token contains its id");
    users.revoke_token(id).await.expect("the cluster agrees");
    let listed = client.http("GET /v1/kv/default", b"").await;
    paths.push((Bug("KeepUserToken"), !listed.starts_with("HTTP/1.1 401")));
    paths.into_iter().filter_map(|(path, is_open)| is_open.then_some(path)).collect()
}

struct Client<'n> {
    node: &'n Node,
    token: String,
}

impl Client<'_> {
    /// Whether each path reaches a key.
    async fn paths_to(&self, key: &str) -> [(Bug, bool); 5] {
        let list = self.http("GET /v1/kv/default", b"").await;
        let call = self.http(&format!("POST /v1/services/kv/default/{key}"), br#""Get""#).await;
        [
            (Bug("UncheckedMget"), self.redis(&format!("MGET {OWN} {key}")).await.contains(key)),
            (Bug("UncheckedScan"), self.redis("SCAN 0 COUNT 1000").await.contains(key)),
            (Bug("UncheckedHttpScan"), list.contains(key)),
            (Bug("UncheckedGrpcBatch"), self.may_count([OWN, key]).await),
            (Bug("UncheckedServiceCall"), call.starts_with("HTTP/1.1 200")),
        ]
    }

    /// Whether one gRPC request may count at both limits.
    async fn may_count(&self, names: [&str; 2]) -> bool {
        let address = format!("http://{}", self.node.http_address().expect("a port"));
        let endpoint = Endpoint::from_shared(address).expect("an address").timeout(PATIENCE);
        let mut grpc = Grpc::new(endpoint.connect().await.expect("it listens"));
        grpc.ready().await.expect("it is connected");
        let mut request = tonic::Request::new(Limits {
            domain: "web".to_owned(),
            descriptors: names.map(descriptor).into(),
        });
        let login = format!("Bearer {}", self.token).parse().expect("a token is ASCII");
        request.metadata_mut().insert("authorization", login);
        let method = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit".parse().expect("a path");
        let answer = grpc.unary(request, method, ProstCodec::<Limits, ()>::default()).await;
        answer
            .inspect_err(|status| assert_eq!(status.code(), tonic::Code::PermissionDenied, "{status}"))
            .is_ok()
    }

    async fn redis(&self, command: &str) -> String {
        let commands = format!("AUTH app {}\r\n{command}\r\nQUIT\r\n", self.token);
        exchange(self.node.redis_address().expect("a port"), commands.as_bytes()).await
    }

    async fn http(&self, line: &str, body: &[u8]) -> String {
        let (address, token, length) = (self.node.http_address().expect("a port"), &self.token, body.len());
        let head = format!(
            "{line} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\nConnection: close\r\n\r\n"
        );
        exchange(address, &[head.as_bytes(), body].concat()).await
    }
}

/// A request to Envoy's rate limit service.
#[derive(prost::Message)]
struct Limits {
    #[prost(string, tag = "1")]
    domain: String,
    #[prost(bytes = "vec", repeated, tag = "2")]
    descriptors: Vec<Vec<u8>>,
}

/// An encoded descriptor with one entry, and a limit of 100 requests a second.
fn descriptor(name: &str) -> Vec<u8> {
    let field = |number: u8, bytes: &[u8]| [&[(number << 3) | 2, bytes.len() as u8], bytes].concat();
    [field(1, &field(1, name.as_bytes())), field(2, &[1 << 3, 100, 2 << 3, 1])].concat()
}

/// Sends a request, and reads until the node closes the connection.
async fn exchange(address: SocketAddr, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    stream.write_all(request).await.expect("it reads");
    let mut answer = Vec::new();
    tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer))
        .await
        .expect("in time")
        .expect("it answers");
    String::from_utf8_lossy(&answer).into_owned()
}
