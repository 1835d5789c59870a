//! A running connection. One task receives and sends, and handles the messages that never block. The others go to its backlog.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{ErrorKind, SizeLimits};
use slipring_tasks::{coarse_sleep, let_others_run};
use slipring_wire::{Frame, Message, Reply};
use tokio::time::{Instant, sleep, timeout};

use super::Shared;
use super::backlog::{Backlog, SLICE_PAUSE, TIME_SLICE, handle_until};
use super::failed::Failed;
use super::handshake::Proven;
use super::socket::{Incoming, Outgoing};
use crate::incident::PeerIncident;
use crate::link::{Link, PIECE_BYTES};

/// The most reads before answers are sent.
const READS_AT_ONCE: u8 = 8;
/// A handler may block for so many times the permitted silence. Then a new connection brings a new task for the backlog.
const STUCK_SILENCES: u32 = 5;
const PAUSED: &str = "this node was paused";
/// The first protocol version that accepts a frame in pieces.
const PIECES_VERSION: u8 = 13;

/// Reports the end of a connection, also if its task is aborted.
struct Connected<'a>(&'a Shared, &'a Arc<Link>, &'a Backlog);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.ended(self.1);
        self.2.end();
    }
}

/// Runs a connection until it ends. `is_ours` if this node dialled.
pub(super) async fn run(
    shared: &Shared,
    proven: Proven,
    is_ours: bool,
    mut incoming: Incoming,
    mut outgoing: Outgoing,
) {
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
    let reason = tokio::select! {
        biased;
        reason = read(shared, link, backlog, &mut incoming) => reason,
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

async fn write(shared: &Shared, link: &Link, backlog: &Backlog, outgoing: &mut Outgoing) -> String {
    loop {
        if let Err(reason) = check_open(shared, link) {
            return reason;
        }
        let Some(next) = link.take() else {
            link.work.notified().await;
            continue;
        };
        let frame = encode(link, backlog, Frame::new(shared.cluster(), next.credit, next.messages));
        let sent = if next.is_long {
            write_long(shared, link, outgoing, frame).await
        } else {
            outgoing.send(frame).await
        };
        if let Err(failed) = sent {
            return failed.reason();
        }
    }
}

/// Encodes a frame. If the peer would close the connection because of its size, its requests fail instead.
fn encode(link: &Link, backlog: &Backlog, mut frame: Frame) -> Bytes {
    let bytes = frame.encode_as(link.version);
    let bytes_max = SizeLimits::of_level(link.version).frame_bytes();
    if bytes.len() <= bytes_max {
        return bytes;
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
    link: &Link,
    outgoing: &mut Outgoing,
    mut rest: Bytes,
) -> Result<(), Failed> {
    while !rest.is_empty() {
        let next = link.take_between_pieces();
        if !next.messages.is_empty() || next.credit > 0 {
            outgoing
                .send(Frame::new(shared.cluster(), next.credit, next.messages).encode_as(link.version))
                .await?;
        }
        if link.version < PIECES_VERSION {
            return outgoing.send(rest).await;
        }
        outgoing.send_piece(&mut rest, PIECE_BYTES).await?;
    }
    Ok(())
}

async fn read(shared: &Shared, link: &Link, backlog: &Backlog, incoming: &mut Incoming) -> String {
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
                Ok(messages) => unhandled = messages.into_iter(),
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

/// The next messages for this task. Empty if none has arrived.
fn next_messages(
    shared: &Shared,
    link: &Link,
    backlog: &Backlog,
    incoming: &mut Incoming,
) -> Result<Vec<Message>, String> {
    while let Some(bytes) = incoming.take().map_err(|failed| failed.reason())? {
        let messages = backlog.take_blocking(open_frame(shared, link, bytes)?);
        if !messages.is_empty() {
            return Ok(messages);
        }
    }
    Ok(Vec::new())
}

/// Takes the credit of a frame, and rejects its unknown requests. Returns the other messages.
fn open_frame(shared: &Shared, link: &Link, bytes: Bytes) -> Result<Vec<Message>, String> {
    let frame = Frame::decode_as(link.version, bytes).map_err(|error| error.to_string())?;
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
