//! The leaderboard on several processes: one is killed and another is drained while clients raise scores.

use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);

struct Process {
    child: Child,
    folder: PathBuf,
    ports: Ports,
}

/// The addresses that a process has printed, and the number of the bucket.
#[derive(Clone)]
struct Ports {
    peers: String,
    redis: String,
    bucket: String,
    http: String,
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Process {
    fn start(folder: &Path, peer: Option<&str>) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_slipring-example-leaderboard"));
        command.arg(folder).args(peer).stdout(Stdio::piped());
        let mut child = command.spawn().expect("it starts");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("it is piped")).read_line(&mut line).expect("it prints");
        let mut words = line.split_whitespace().skip(1).step_by(2).map(str::to_owned);
        let mut next = || words.next().expect("it prints four addresses");
        let ports = Ports { peers: next(), redis: next(), bucket: next(), http: next() };
        Self { child, folder: folder.to_owned(), ports }
    }
}

/// Sends Redis commands, and returns all replies.
fn redis(Ports { redis, bucket, .. }: &Ports, commands: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(redis)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "SELECT {bucket}\r\n{commands}\r\nQUIT\r\n")?;
    let mut replies = String::new();
    stream.read_to_string(&mut replies)?;
    Ok(replies)
}

fn post(address: &str, path: &str, body: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let length = body.len();
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// The request of `slipring.v1.Services/Call`.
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

/// Its response.
#[derive(Clone, PartialEq, prost::Message)]
struct CallResponse {
    #[prost(string, tag = "1")]
    response: String,
}

/// Sends a JSON request to a board by gRPC.
fn call(address: &str, request: String) -> Result<String, Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let endpoint = tonic::transport::Endpoint::new(format!("http://{address}"))?.timeout(PATIENCE);
        let mut client = tonic::client::Grpc::new(endpoint.connect().await?);
        client.ready().await?;
        let (service, bucket, key) = ("leaderboard".to_owned(), "boards".to_owned(), b"chess".to_vec());
        let request = tonic::Request::new(CallRequest { service, bucket, key, request });
        let codec = tonic_prost::ProstCodec::<CallRequest, CallResponse>::default();
        let response = client.unary(request, "/slipring.v1.Services/Call".parse()?, codec).await?;
        Ok(response.into_inner().response)
    })
}

/// Raises the score of one player through all nodes in turn, by Redis, HTTP and gRPC. Notes each acknowledged score.
fn play(player: usize, nodes: &Mutex<Vec<Ports>>, is_over: &AtomicBool, acknowledged: &AtomicU64) {
    for score in 1.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let node = {
            let nodes = nodes.lock().expect("no client panics");
            nodes.get(score as usize % nodes.len()).expect("there are nodes").clone()
        };
        let json = format!(r#"{{"Raise":{{"player":"player{player}","score":{score}}}}}"#);
        let is_done = match score % 3 {
            0 => {
                let command = format!("BOARD.RAISE chess player{player} {score}");
                redis(&node, &command).is_ok_and(|replies| replies.contains(&format!(":{score}\r\n")))
            }
            1 => post(&node.http, "/v1/services/leaderboard/boards/chess", &json)
                .is_ok_and(|answer| answer.starts_with("HTTP/1.1 200")),
            _ => call(&node.http, json).is_ok_and(|answer| answer.contains(&score.to_string())),
        };
        if is_done {
            acknowledged.store(score, Ordering::Relaxed);
        }
    }
}

/// Repeats a check until it succeeds.
fn wait_for(what: &str, mut check: impl FnMut() -> bool) {
    let began = Instant::now();
    while !check() {
        assert!(began.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn scores_survive_a_killed_and_a_drained_node() {
    let folder = tempfile::tempdir().expect("a folder");
    let first = Process::start(&folder.path().join("0"), None);
    let peer = first.ports.peers.clone();
    let mut nodes = vec![first];
    for number in 1..4 {
        nodes.push(Process::start(&folder.path().join(number.to_string()), Some(&peer)));
    }
    let moves = |address: &str| {
        let mut stream = TcpStream::connect(address).expect("it serves");
        write!(stream, "GET /v1/layout/moves HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")
            .expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("an answer");
        answer
    };
    let http = nodes[0].ports.http.clone();
    let is_settled = || moves(&http).contains(r#""moving":0"#);
    wait_for("the data moves to the new nodes", is_settled);
    let (addresses, is_over) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
    *addresses.lock().expect("it is new") = nodes.iter().map(|node| node.ports.clone()).collect();
    let scores: Arc<[AtomicU64]> = (0..4).map(|_| AtomicU64::new(0)).collect();
    let clients: Vec<_> = (0..4)
        .map(|player| {
            let (nodes, is_over, scores) =
                (Arc::clone(&addresses), Arc::clone(&is_over), Arc::clone(&scores));
            std::thread::spawn(move || play(player, &nodes, &is_over, &scores[player]))
        })
        .collect();
    let now = || scores.iter().map(|score| score.load(Ordering::Relaxed)).collect::<Vec<_>>();
    let go_on = |what: &str| {
        let before = now();
        wait_for(what, || now().iter().zip(&before).all(|(now, before)| *now > before + 5));
    };
    go_on("every client scores");
    let killed = nodes.remove(2);
    let again = killed.folder.clone();
    drop(killed);
    go_on("every client scores without the killed node");
    nodes.push(Process::start(&again, Some(&peer)));
    *addresses.lock().expect("no client panics") = nodes.iter().map(|node| node.ports.clone()).collect();
    let drained = format!(r#"{{"changes":[{{"node":"{}","state":"drained"}}]}}"#, nodes[1].ports.peers);
    wait_for("a node is drained", || {
        post(&http, "/v1/layout/changes", &drained).is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
    });
    wait_for("its data moves", is_settled);
    is_over.store(true, Ordering::Relaxed);
    clients.into_iter().for_each(|client| client.join().expect("it plays"));
    let acknowledged = now();
    assert!(acknowledged.iter().all(|score| *score > 10), "{acknowledged:?}");
    for node in &nodes {
        let replies = redis(&node.ports, "BOARD.TOP chess 9").expect("it answers");
        let lines: Vec<&str> = replies.lines().collect();
        for (player, least) in acknowledged.iter().enumerate() {
            let name = format!("player{player}");
            let at = lines.iter().position(|line| *line == name).expect("the player is ranked");
            let best: u64 = lines[at + 1].trim_start_matches(':').parse().expect("a score");
            assert!(best >= *least, "{name} has {best}, but {least} was acknowledged");
        }
    }
}
