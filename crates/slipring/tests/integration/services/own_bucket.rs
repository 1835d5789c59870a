//! The first request creates the own bucket of a service, on each way to a node.

use slipring::prelude::*;
use slipring_core::host::member;
use slipring_ring::Command;
use tempfile::TempDir;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use super::{ANY_PORT, ask, post};

const OWN: &str = "echoes";

/// Responds with the number of its request.
struct Echo;

static ECHO: Echo = Echo;

const fn command(
    name: &'static str,
    arguments: &'static str,
    flags: redis_flags::Flags,
) -> RedisCommand<Echo> {
    let run = |_: &RedisCall<'_>| Ok(RedisRequest::new(7, RedisReply::Integer));
    RedisCommand { name, arguments, summary: "Responds with 7.", since: "1.0.0", flags, run }
}

const ALL_OR_NONE: redis_flags::Flags =
    redis_flags::READS_AND_UPDATES | redis_flags::MINIMUM | redis_flags::ALL_OR_NONE;
static COMMANDS: [RedisCommand<Echo>; 2] = [
    command("seven.one", "key", redis_flags::READS_AND_UPDATES),
    command("seven.all", "(key number)...", ALL_OR_NONE),
];

impl Service for Echo {
    type Request = i64;
    type Response = i64;

    const NAME: &'static str = "echo";
    const NEEDS: Consistency = Consistency::Quorum;
    const BUCKET: Option<&'static str> = Some(OWN);

    fn access(&self, _request: &i64) -> Access {
        Access::ReadModifyWrite
    }

    fn execute(&self, _context: &Context, number: i64, _cells: &mut Cells<'_>) -> i64 {
        number
    }

    fn redis_commands(&self) -> &'static [RedisCommand<Self>] {
        &COMMANDS
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct CallRequest {
    #[prost(string, tag = "1")]
    service: String,
    #[prost(string, tag = "2")]
    bucket: String,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(string, tag = "4")]
    request: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CallResponse {
    #[prost(string, tag = "1")]
    response: String,
}

async fn start() -> (TempDir, Node) {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).redis(ANY_PORT.into()).http(ANY_PORT.into()).service(&ECHO);
    (folder, node.start().await.expect("it starts"))
}

/// Deletes a bucket that a request has created, so that the next request is the first one again.
async fn delete_created(node: &Node, name: &str) {
    assert!(node.bucket_named(name).is_some(), "{name} was not created");
    let name = name.parse().expect("a name");
    member(node).propose(Command::DeleteBucket { name }).await.expect("it is deleted");
}

async fn call_grpc(node: &Node, bucket: &str) -> Result<String, tonic::Code> {
    ask_grpc(node, "echo", bucket, "7").await
}

pub(crate) async fn ask_grpc(
    node: &Node,
    service: &str,
    bucket: &str,
    request: &str,
) -> Result<String, tonic::Code> {
    let url = format!("http://{}", node.http_address().expect("the port is open"));
    let mut client = Grpc::new(Endpoint::new(url).expect("a URL").connect().await.expect("it serves"));
    client.ready().await.expect("it is ready");
    let request = CallRequest {
        service: service.into(),
        bucket: bucket.into(),
        key: "k".into(),
        request: request.into(),
    };
    let method = "/slipring.v1.Services/Call".parse().expect("a path");
    let codec = ProstCodec::<CallRequest, CallResponse>::default();
    let response = client.unary(tonic::Request::new(request), method, codec).await;
    response.map(|response| response.into_inner().response).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn own_bucket_is_created_by_each_gateway() {
    let (_folder, node) = start().await;
    let (one, other) = tokio::join!(node.bucket_of(&ECHO), node.bucket_of(&ECHO));
    for bucket in [one, other] {
        assert_eq!(bucket.expect("a bucket").call(&ECHO, "k", 7).await, Ok(7));
    }
    delete_created(&node, OWN).await;

    for (commands, expected) in [
        ("SEVEN.ONE k", ":7"),
        ("PING\r\nSEVEN.ALL {a}1 1 {a}2 2\r\nSEVEN.ALL k 1\r\nPING", "+PONG\r\n:7\r\n:7\r\n+PONG"),
        ("MULTI\r\nSEVEN.ALL k 1\r\nSEVEN.ONE k\r\nEXEC", "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:7\r\n:7"),
    ] {
        let replies = ask(node.redis_address(), &format!("{commands}\r\nQUIT\r\n")).await;
        assert_eq!(replies, format!("{expected}\r\n+OK\r\n"));
        delete_created(&node, OWN).await;
    }
    for (path, body, bucket) in [
        ("/v1/services/echo/echoes/k", "7", OWN),
        ("/v1/limits/k", r#"{"rate": "1/1s"}"#, "limits"),
        ("/v1/limits/k?bucket=limits", r#"{"rate": "1/1s"}"#, "limits"),
    ] {
        let response = ask(node.http_address(), &post(path, body)).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
        delete_created(&node, bucket).await;
    }
    for bucket in ["", OWN] {
        assert_eq!(call_grpc(&node, bucket).await, Ok("7".to_owned()));
        delete_created(&node, OWN).await;
    }
    node.shutdown().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn other_buckets_are_not_created() {
    let (_folder, node) = start().await;
    for path in ["/v1/services/echo/other/k", "/v1/services/kv/echoes/k", "/v1/services/echo/limits/k"] {
        let response = ask(node.http_address(), &post(path, "7")).await;
        assert!(response.starts_with("HTTP/1.1 404"), "{path}: {response}");
    }
    assert_eq!(call_grpc(&node, "other").await, Err(tonic::Code::NotFound));
    assert_eq!(member(&node).layout().buckets().len(), 2);
    node.shutdown().await.expect("it stops");
}
