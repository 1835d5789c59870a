//! Lets other ports look at keys, clients and slow commands.
//!
//! Invariant: the caller of the current request sees only what its Redis commands would show, and changes nothing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use serde::de::DeserializeOwned;
use slipring_formats::resp::Sink;
use slipring_model::{BucketId, Error, ErrorKind, NodeId};
use slipring_node::accounts::{Caller, current_caller};
use slipring_node::{Held, Internals, Node};
use slipring_tasks::Boxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::JoinHandle;

use crate::commands::{self, responder::Responder};
use crate::connection;
use crate::server::Server;
pub use crate::server::clients::ActiveClients;
use crate::server::peers::{self, Question};
use crate::server::reports::Reports;
pub use crate::server::slow_log::Entry as SlowCommand;
use crate::session::{Session, View, login};

/// The commands of [`read`]. Each has one reply, never blocks, and can read a large key in pages.
const COMMANDS: &str = "scan type pttl memory|usage strlen getrange hlen hscan llen lrange scard sscan zcard zrange \
                        xlen xrange xrevrange xinfo|groups xinfo|consumers";
/// The most bytes of all replies to one call of [`read`].
const REPLIES_BYTES_MAX: usize = 20 << 20;
const CHUNK_BYTES: usize = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(10);

/// The answers of the nodes with a Redis port.
pub struct Survey<A> {
    /// The answers, ordered by node.
    pub answers: Vec<(NodeId, A)>,
    /// The nodes without an answer.
    pub silent: Vec<NodeId>,
}

/// Ends a connection when its request ends or is cancelled.
struct ConnectionTask(JoinHandle<()>);

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs commands as one pipeline of a new connection. Returns their replies in RESP2, followed by the reply to `QUIT`.
/// The replies count in `held`. They end early if the node closes the connection.
///
/// # Errors
/// `Invalid`: a command is not offered here, or the replies are too large. `Forbidden`: the caller may run none of the commands.
/// `Overloaded`: the port or the memory is full. `Unavailable`: the replies are late.
pub fn read<'a>(
    node: &'a Node,
    bucket: BucketId,
    pipeline: &'a [Vec<Bytes>],
    held: &'a mut Held,
) -> Boxed<'a, Result<Vec<u8>, Error>> {
    Boxed::new(async move {
        let server = server_of(node)?;
        for words in pipeline {
            let name = &server.catalogue.find(words).name;
            if !COMMANDS.split(' ').any(|offered| offered == name) {
                let offered = COMMANDS.replace(' ', ", ").replace('|', " ").to_uppercase();
                let message = format!("this route runs only {offered}; nothing was done: use a Redis client");
                return Err(Error::new(ErrorKind::Invalid, message));
            }
        }
        let caller = authorize_any(&server, Some(bucket), pipeline)?;
        let full = || Error::new(ErrorKind::Overloaded, "the Redis port is full; raise `connections`");
        let registration =
            server.clients.register(format!("{}:0", caller.address()).into()).ok_or_else(full)?;
        let client = Arc::clone(&registration.client);
        client.relabel(|label| label.name = Bytes::from_static(b"http-inspect"));
        let mut session = Session::new(node.clone(), server, registration, View::Plain);
        login::accept(&mut session, caller);
        session
            .select_database(Ok(node.layout().databases().number_of(bucket)))
            .map_err(Error::unavailable)?;

        let request = encode(pipeline);
        let (mut near, far) = tokio::io::duplex(request.len().max(CHUNK_BYTES));
        near.write_all(&request).await.expect("the pipe is open, and has room for the request");
        let stopping = node.stopping();
        // The session checks each command. In the caller's task, the node would also demand the rights of HTTP reads.
        let task = ConnectionTask(slipring_tasks::spawn(async move {
            // The caller notices a failure by the missing replies.
            let _ = connection::serve(far, session, stopping).await;
        }));
        client.served_by(task.0.abort_handle());
        let late = |_| Error::unavailable("the commands took too long; send fewer at a time");
        tokio::time::timeout(TIMEOUT, receive(near, held)).await.map_err(late)?
    })
}

/// The most recently active connections of each node.
///
/// # Errors
/// `Forbidden`: the caller may not run `CLIENT LIST`.
pub fn clients(node: &Node, count: usize) -> Boxed<'_, Result<Survey<ActiveClients>, Error>> {
    Boxed::new(survey(node, ["client", "list"], Question::ActiveClients(count)))
}

/// The latest entries in the slow log of each node.
///
/// # Errors
/// `Forbidden`: the caller may not run `SLOWLOG GET`.
pub fn slow_log(node: &Node, count: usize) -> Boxed<'_, Result<Survey<Vec<SlowCommand>>, Error>> {
    Boxed::new(survey(node, ["slowlog", "get"], Question::SlowLog(count)))
}

async fn survey<A: DeserializeOwned>(
    node: &Node,
    command: [&'static str; 2],
    question: Question,
) -> Result<Survey<A>, Error> {
    authorize_any(&*server_of(node)?, None, &[command.map(Bytes::from).to_vec()])?;
    let mut asked = peers::reachable(node);
    asked.push(node.id());
    let mut survey = Survey { answers: Vec::new(), silent: peers::members(&node.layout()).collect() };
    let mut answers = peers::ask(node, asked, &question);
    while let Some((member, answer)) = answers.next().await {
        if let Ok(answer) = answer {
            survey.silent.retain(|other| *other != member);
            survey.answers.push((member, answer));
        }
    }
    survey.answers.sort_by_key(|(member, _)| *member);
    Ok(survey)
}

/// The state of the node's Redis ports. An embedded node without such a port gets an empty state.
fn server_of(node: &Node) -> Result<Arc<Server>, Error> {
    if let Some(responder) = Internals::of(node).application::<Responder>() {
        return Ok(Arc::clone(&responder.server));
    }
    let catalogue = commands::catalogue(Internals::of(node).redis_commands())
        .map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
    Ok(Arc::new(Server::new(
        (Internals::of(node).client_limits(), Internals::of(node).durations(), Reports::of(node)),
        catalogue,
        None,
    )))
}

/// Returns the current caller, if it may run at least one of the commands.
fn authorize_any(
    server: &Server,
    bucket: Option<BucketId>,
    pipeline: &[Vec<Bytes>],
) -> Result<Caller, Error> {
    let caller =
        current_caller().ok_or_else(|| Error::new(ErrorKind::Forbidden, "the request has no user"))?;
    if pipeline.iter().any(|words| server.catalogue.find(words).check(&caller, bucket, words).is_ok()) {
        return Ok(caller);
    }
    let first = pipeline.first().map_or("", |words| &server.catalogue.find(words).name);
    let message = format!(
        "the user \"{}\" may not run {} here. `slipring user list` shows the permissions, and `slipring user allow` adds some",
        caller.name(),
        first.replace('|', " ").to_uppercase()
    );
    Err(Error::new(ErrorKind::Forbidden, message))
}

fn encode(pipeline: &[Vec<Bytes>]) -> Vec<u8> {
    let mut request = Vec::new();
    let mut sink = Sink { out: &mut request, is_resp3: false };
    for words in pipeline.iter().chain([&vec![Bytes::from_static(b"quit")]]) {
        sink.array(words.len());
        for word in words {
            sink.bulk(word);
        }
    }
    request
}

async fn receive(mut stream: DuplexStream, held: &mut Held) -> Result<Vec<u8>, Error> {
    let mut replies = Vec::new();
    while let Ok(1..) = (&mut stream).take(CHUNK_BYTES as u64).read_to_end(&mut replies).await {
        if replies.len() > REPLIES_BYTES_MAX {
            let message = format!(
                "the replies exceed {} MiB; ask for fewer elements, or use a Redis client",
                REPLIES_BYTES_MAX >> 20
            );
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        if !held.try_set(replies.len()) {
            return Err(held.refusal());
        }
    }
    Ok(replies)
}
