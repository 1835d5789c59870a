//! A running connection. One task receives and sends, and handles the messages that never block. The others go to its backlog.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{ErrorKind, limits};
use slipring_tasks::{LARGE_BYTES, coarse_sleep, let_others_run};
use slipring_wire::{Frame, Message, Reply};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::Shared;
use super::backlog::{Backlog, SLICE_PAUSE, TIME_SLICE, handle_until};
use super::failed::Failed;
use super::handshake::Proven;
use super::lobby::Seat;
use super::socket::{Incoming, Outgoing};
use crate::incident::PeerIncident;
use crate::link::{Link, PIECE_BYTES};

/// The most reads before answers are sent.
const READS_AT_ONCE: u8 = 8;
/// A handler may block for this many times the permitted silence. Then a new connection brings a new task for the backlog.
const STUCK_SILENCES: u32 = 5;
const PAUSED: &str = "this node was paused";

/// Reports the end of a connection, also if its task is aborted.
struct Connected<'a>(&'a Shared, &'a Arc<Link>, &'a Backlog);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.ended(self.1);
        self.2.end();
    }
}

/// The side that has opened a connection.
pub(super) enum Origin {
    /// This node has dialled.
    Dialled,
    /// The peer has dialled. It has the limits of a guest until it is known as a member.
    Accepted(Arc<Seat>),
}

/// Runs a connection until it ends.
pub(super) async fn run(
    shared: &Shared,
    proven: Proven,
    origin: Origin,
    mut incoming: Incoming,
    mut outgoing: Outgoing,
) {
    let is_ours = matches!(origin, Origin::Dialled);
    let link = &Arc::new(Link::new(proven.hello, is_ours, proven.version, shared.settings.queue_bytes_max));
    if !shared.establish(link) {
        return;
    }
    drop(proven.choice);
    let backlog = &Arc::new(Backlog::default());
    let _connected = Connected(shared, link, backlog);
    let settings = &shared.settings;
    let mut handler = slipring_tasks::spawn(Arc::clone(backlog).run(
        Arc::clone(&shared.inbox),
        Arc::clone(link),
        settings.silence,
    ));
    // A busy peer may read nothing for long. While it speaks, it lives.
    outgoing.remove_timeout();
    // A node that is no member has the far lower limit of a guest.
    incoming.allow(limits::CELL_FRAME_BYTES_MAX);
    let reason = tokio::select! {
        biased;
        reason = read(shared, link, backlog, &origin, &mut incoming) => reason,
        reason = write(shared, link, backlog, &mut outgoing) => reason,
        reason = watch(shared, link, backlog) => reason.to_owned(),
        ended = &mut handler => ended.map_or_else(|panic| panic.to_string(), |()| PAUSED.to_owned()),
    };
    if check_open(shared, link).is_ok() {
        PeerIncident::Disconnected.note(format_args!("node {}: {reason}", link.peer.node.short()));
        // A peer that stops sends its last replies just before it closes the connection.
        backlog.end();
        if !handler.is_finished() && !backlog.is_stuck_for(settings.ping) {
            let _is_late = timeout(settings.ping, handler).await;
        }
    }
}

/// Fails if the link was closed. A shutdown closes only the links that exist at that time, so later ones end here.
fn check_open(shared: &Shared, link: &Link) -> Result<(), String> {
    match link.is_closed() || *shared.stopping.borrow() {
        true => Err("another connection of the pair stays, or this node stops".to_owned()),
        false => Ok(()),
    }
}

async fn write(shared: &Shared, link: &Arc<Link>, backlog: &Arc<Backlog>, outgoing: &mut Outgoing) -> String {
    loop {
        if let Err(reason) = check_open(shared, link) {
            return reason;
        }
        let Some(next) = link.take() else {
            link.work.notified().await;
            continue;
        };
        let frame = Frame::new(shared.cluster(), next.credit, next.messages);
        let sent = if next.is_long {
            write_long(shared, link, backlog, outgoing, frame).await
        } else {
            outgoing.send(encode(link, backlog, frame)).await
        };
        if let Err(failed) = sent {
            return failed.reason();
        }
    }
}

/// Encodes a frame. If the peer would close the connection because of its size, its requests fail instead.
fn encode(link: &Link, backlog: &Backlog, mut frame: Frame) -> Bytes {
    let bytes_max = limits::CELL_FRAME_BYTES_MAX;
    // The weights spare the copy of a frame that cannot be sent.
    if frame.messages.iter().all(|message| message.weight() <= bytes_max) {
        let bytes = frame.encode_as(link.version);
        if bytes.len() <= bytes_max {
            return bytes;
        }
    }
    let failure = |id, kind| {
        let message = format!(
            "a message to node {} has more than {} MiB; write less at once",
            link.peer.node.short(),
            bytes_max >> 20
        );
        Message::Reply { id, reply: Reply::Failed { kind, message } }
    };
    for message in std::mem::take(&mut frame.messages) {
        match message {
            Message::Reply { id, .. } => frame.messages.push(failure(id, ErrorKind::OutcomeUnknown)),
            Message::Request { id, .. } => {
                link.credited(1);
                backlog.take_blocking(vec![failure(id, ErrorKind::Invalid)]);
            }
        }
    }
    frame.encode_as(link.version)
}

/// Sends a frame in pieces, and before each piece the messages that overtake it.
async fn write_long(
    shared: &Shared,
    link: &Arc<Link>,
    backlog: &Arc<Backlog>,
    outgoing: &mut Outgoing,
    frame: Frame,
) -> Result<(), Failed> {
    let mut rest = if frame.messages.iter().any(|message| message.weight() >= LARGE_BYTES) {
        let own = (Arc::clone(link), Arc::clone(backlog));
        let mut encoding = spawn_blocking(move || encode(&own.0, &own.1, frame));
        loop {
            tokio::select! {
                encoded = &mut encoding => break encoded.map_err(|panic| panic.to_string())?,
                () = link.work.notified() => write_overtaking(shared, link, outgoing, link.take_between_pieces()).await?,
            }
        }
    } else {
        encode(link, backlog, frame)
    };
    while !rest.is_empty() {
        let next = link.take_between_pieces();
        if !next.messages.is_empty() || next.credit > 0 {
            write_overtaking(shared, link, outgoing, next).await?;
        }
        outgoing.send_piece(&mut rest, PIECE_BYTES).await?;
    }
    Ok(())
}

async fn write_overtaking(
    shared: &Shared,
    link: &Link,
    outgoing: &mut Outgoing,
    next: crate::link::Outgoing,
) -> Result<(), Failed> {
    outgoing.send(Frame::new(shared.cluster(), next.credit, next.messages).encode_as(link.version)).await
}

async fn read(
    shared: &Shared,
    link: &Arc<Link>,
    backlog: &Backlog,
    origin: &Origin,
    incoming: &mut Incoming,
) -> String {
    let mut reads = 0;
    let mut last_wait = Instant::now();
    let mut slice_end = None;
    let mut unhandled = Vec::new().into_iter();
    loop {
        let now = Instant::now();
        // This node was paused and sent nothing, so the peer has given up the connection and all requests on it. To run them
        // now would overwrite later writes.
        if now - last_wait > shared.settings.silence {
            return PAUSED.to_owned();
        }
        if slice_end.take_if(|end| now >= *end).is_some() {
            last_wait = now;
            link.keep_alive();
            // The peer's frames wait unread, so this time is not its silence.
            link.heard();
            sleep(SLICE_PAUSE).await;
            continue;
        }
        if unhandled.len() == 0 {
            match next_messages(shared, link, backlog, incoming) {
                Ok(Received::Messages(messages)) => unhandled = messages.into_iter(),
                Ok(Received::LargeFrame(bytes)) => {
                    if let Err(reason) = read_large(shared, link, backlog, bytes).await {
                        return reason;
                    }
                    last_wait = Instant::now();
                    continue;
                }
                Err(reason) => return reason,
            }
        }
        if let Err(reason) = check_open(shared, link) {
            return reason;
        }
        if unhandled.len() > 0 {
            handle_until(&*shared.inbox, link, &mut unhandled, *slice_end.get_or_insert(now + TIME_SLICE));
            continue;
        }
        last_wait = now;
        slice_end = None;
        if backlog.is_full() {
            link.heard();
            let _is_late = timeout(shared.settings.ping, backlog.has_room.notified()).await;
            continue;
        }
        // The peer may be a member that this node does not know yet. Its bytes wait in the network, and take no memory here.
        if let Origin::Accepted(seat) = origin
            && seat.must_wait()
        {
            link.heard();
            let _is_late = timeout(shared.settings.ping, seat.decided.notified()).await;
            continue;
        }
        reads += 1;
        if reads == READS_AT_ONCE {
            reads = 0;
            let_others_run().await;
        }
        if let Err(failed) = incoming.receive().await {
            return failed.reason();
        }
        link.heard();
    }
}

/// The next work of the task that reads.
enum Received {
    /// Empty if none has arrived.
    Messages(Vec<Message>),
    LargeFrame(Bytes),
}

fn next_messages(
    shared: &Shared,
    link: &Link,
    backlog: &Backlog,
    incoming: &mut Incoming,
) -> Result<Received, String> {
    while let Some(bytes) = incoming.take().map_err(|failed| failed.reason())? {
        if bytes.len() >= LARGE_BYTES {
            return Ok(Received::LargeFrame(bytes));
        }
        let frame = Frame::decode_as(link.version, bytes).map_err(|error| error.to_string())?;
        let messages = backlog.take_blocking(open_frame(shared, link, frame)?);
        if !messages.is_empty() {
            return Ok(Received::Messages(messages));
        }
    }
    Ok(Received::Messages(Vec::new()))
}

/// Decodes and handles a frame on another thread, so that the connection keeps sending.
async fn read_large(
    shared: &Shared,
    link: &Arc<Link>,
    backlog: &Backlog,
    bytes: Bytes,
) -> Result<(), String> {
    let version = link.version;
    let frame = run_apart(shared, link, move || Frame::decode_as(version, bytes)).await?;
    check_open(shared, link)?;
    let messages =
        backlog.take_blocking(open_frame(shared, link, frame.map_err(|error| error.to_string())?)?);
    let count = messages.len();
    if count > 0 {
        let inbox = Arc::clone(&shared.inbox);
        let peer = link.peer.node;
        run_apart(shared, link, move || inbox.messages(peer, &mut messages.into_iter())).await?;
        link.handled(count);
    }
    Ok(())
}

/// Runs work in place of reading. That time is not the peer's silence.
async fn run_apart<R: Send + 'static>(
    shared: &Shared,
    link: &Link,
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, String> {
    let mut running = spawn_blocking(work);
    loop {
        link.heard();
        let began = Instant::now();
        let ended = timeout(shared.settings.ping, &mut running).await;
        if began.elapsed() > shared.settings.silence {
            return Err(PAUSED.to_owned());
        }
        if let Ok(result) = ended {
            return result.map_err(|panic| panic.to_string());
        }
    }
}

/// Takes the credit of a frame, and rejects its unknown requests. Returns the other messages.
fn open_frame(shared: &Shared, link: &Link, frame: Frame) -> Result<Vec<Message>, String> {
    if shared.cluster.get().is_some_and(|ours| *ours != frame.cluster) {
        return Err("a frame came from another cluster".to_owned());
    }
    link.credited(frame.credit);
    for id in frame.unknown {
        link.handled(1);
        let message = "this node's version does not know that request".to_owned();
        // If the peer's queue is full, it gets no answer.
        let _ = link.push(Message::Reply { id, reply: Reply::Failed { kind: ErrorKind::Invalid, message } });
    }
    Ok(frame.messages)
}

/// Keeps a connection alive. Returns the reason once it must end.
async fn watch(shared: &Shared, link: &Link, backlog: &Backlog) -> &'static str {
    let settings = &shared.settings;
    let mut silence = Duration::ZERO;
    while silence < settings.silence {
        coarse_sleep(settings.ping).await;
        if backlog.is_stuck_for(settings.silence * STUCK_SILENCES + backlog.work_time())
            || backlog.is_stuck_for(settings.ping) && shared.inbox.is_hung()
        {
            return "one of its requests is stuck on this node";
        }
        link.keep_alive();
        silence = if link.take_heard() { Duration::ZERO } else { silence + settings.ping };
    }
    "the peer is silent"
}
