//! Links with other clusters over TLS. The dialler sends [`OPENING`] in place of a greeting, and the acceptor repeats it.
//!
//! Each later frame begins with the number of its question, four bytes in big-endian order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use slipring_model::NodeId;
use slipring_model::limits::{CELL_FRAME_BYTES_MAX, FRAME_BYTES_MAX};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::Shared;
use super::failed::Failed;
use super::handshake::Secured;
use super::lobby::Pass;
use super::socket::{Incoming, Outgoing};
use crate::cluster_link::{ClusterLink, LINK_MESSAGE_BYTES_MAX, LinkSession};

/// The first frame of a link. No greeting begins like it.
pub(super) const OPENING: &[u8] = b"slipring link 1";
/// The most questions of one link that wait for their answers.
const QUESTIONS_MAX: usize = 64;
/// The most frames that wait for the socket.
const QUEUED_MAX: usize = 4;
/// A link without a question for this long is closed, because its other end may be gone.
const IDLE: Duration = Duration::from_secs(30);
/// That time for a member of the federation, which may wait for a comparison, or send a large value on a slow line.
const TRUSTED_IDLE: Duration = Duration::from_secs(900);

type Question = (Bytes, oneshot::Sender<Bytes>);

struct Dialled {
    node: NodeId,
    questions: mpsc::Sender<Question>,
    is_trusted: Arc<AtomicBool>,
}

impl ClusterLink for Dialled {
    fn node(&self) -> NodeId {
        self.node
    }

    fn ask(&self, question: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let (reply, answer) = oneshot::channel();
        match self.questions.try_send((question, reply)) {
            Ok(()) => answer.map(|answer| answer.map_err(|_| "the link has ended".to_owned())).boxed(),
            Err(_) => ready(Err("the link has ended, or is too slow".to_owned())).boxed(),
        }
    }

    fn trust(&self) {
        self.is_trusted.store(true, Ordering::Release);
    }
}

/// Opens a link on a connection that this node has dialled.
pub(super) async fn open(shared: &Shared, mut secured: Secured) -> Result<Arc<dyn ClusterLink>, Failed> {
    secured.outgoing.send(Bytes::from_static(OPENING)).await?;
    match secured.incoming.next().await {
        Ok(frame) if frame == OPENING => {}
        Ok(_) | Err(Failed::Refused(_)) => {
            return Err("it takes no links from other clusters".to_owned().into());
        }
        Err(failed) => return Err(failed),
    }
    secured.incoming.allow(FRAME_BYTES_MAX);
    let (node, (questions, asked)) = (secured.node(), mpsc::channel(QUESTIONS_MAX));
    let mut stopping = shared.stopping.subscribe();
    let is_trusted = Arc::new(AtomicBool::new(false));
    let link = Dialled { node, questions, is_trusted: Arc::clone(&is_trusted) };
    slipring_tasks::spawn(async move {
        let waiting = Mutex::default();
        // The askers learn of the end when their senders are dropped.
        tokio::select! {
            _ = send_questions(asked, &waiting, secured.outgoing) => {}
            _ = receive_answers(&waiting, &is_trusted, secured.incoming) => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    });
    Ok(Arc::new(link))
}

type Waiting = Mutex<BTreeMap<u32, oneshot::Sender<Bytes>>>;

async fn send_questions(
    mut asked: mpsc::Receiver<Question>,
    waiting: &Waiting,
    mut outgoing: Outgoing,
) -> Result<(), Failed> {
    let mut number = 0_u32;
    while let Some((question, reply)) = asked.recv().await {
        number = number.wrapping_add(1);
        waiting.lock().retain(|_, reply| !reply.is_closed());
        waiting.lock().insert(number, reply);
        outgoing.send(numbered(number, &question)).await?;
    }
    Ok(())
}

async fn receive_answers(
    waiting: &Waiting,
    is_trusted: &AtomicBool,
    mut incoming: Incoming,
) -> Result<(), Failed> {
    loop {
        if is_trusted.load(Ordering::Acquire) {
            incoming.allow(CELL_FRAME_BYTES_MAX);
        }
        let Some(frame) = incoming.take()? else {
            incoming.receive().await?;
            continue;
        };
        let (number, answer) = split(frame)?;
        if let Some(reply) = waiting.lock().remove(&number) {
            // The asker may have given up.
            drop(reply.send(answer));
        }
    }
}

/// Serves a link that another node has opened, until it ends.
pub(super) async fn serve(shared: &Shared, pass: Pass, mut secured: Secured) -> Result<(), Failed> {
    let listener = shared.link_listener.get().and_then(std::sync::Weak::upgrade);
    let Some(listener) = listener else {
        let failed = Failed::Unreachable("it is starting, or has no federation in its program".to_owned());
        secured.outgoing.refuse(&failed).await;
        return Err(failed);
    };
    let session = listener.accept(secured.node());
    shared.lobby.proven(pass, None);
    secured.outgoing.send(Bytes::from_static(OPENING)).await?;
    secured.incoming.allow(LINK_MESSAGE_BYTES_MAX + size_of::<u32>());
    let (answers, mut answered) = mpsc::channel(QUEUED_MAX);
    let sending = async {
        while let Some(frame) = answered.recv().await {
            secured.outgoing.send(frame).await?;
        }
        Ok(())
    };
    let mut stopping = shared.stopping.subscribe();
    tokio::select! {
        ended = answer_questions((shared, pass), &session, secured.incoming, answers) => ended,
        ended = sending => ended,
        _ = stopping.wait_for(|is_stopping| *is_stopping) => Ok(()),
    }
}

async fn answer_questions(
    (shared, pass): (&Shared, Pass),
    session: &Arc<dyn LinkSession>,
    mut incoming: Incoming,
    answers: mpsc::Sender<Bytes>,
) -> Result<(), Failed> {
    // Each answer is a task. Otherwise it would stand still, perhaps with a lock, while a slow link holds up an earlier one.
    let (mut running, mut place) = (JoinSet::new(), None);
    let mut idle_at = Instant::now() + IDLE;
    loop {
        // A guest gets one answer at a time.
        let has_room = running.len() < if place.is_some() { QUESTIONS_MAX } else { 1 };
        tokio::select! {
            frame = timeout_at(idle_at, incoming.next()), if has_room => {
                let Ok(Ok(frame)) = frame else { return Ok(()) };
                let (number, question) = split(frame)?;
                running.spawn(Arc::clone(session).answer(question).map(move |answer| numbered(number, &answer)));
                idle_at = Instant::now() + if place.is_some() { TRUSTED_IDLE } else { IDLE };
            }
            Some(frame) = running.join_next() => {
                let Ok(frame) = frame else { return Ok(()) };
                if place.is_none() && session.is_trusted() {
                    let full = |_| Failed::Unreachable("this node has too many links".to_owned());
                    place = Some(shared.link_places.try_acquire().map_err(full)?);
                    shared.lobby.admit(pass);
                    incoming.allow(CELL_FRAME_BYTES_MAX);
                    idle_at = Instant::now() + TRUSTED_IDLE;
                }
                if answers.send(frame).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

fn numbered(number: u32, message: &[u8]) -> Bytes {
    [&number.to_be_bytes(), message].concat().into()
}

fn split(mut frame: Bytes) -> Result<(u32, Bytes), Failed> {
    let number = frame.try_get_u32().map_err(|_| "it sent a frame without a number".to_owned())?;
    Ok((number, frame))
}
