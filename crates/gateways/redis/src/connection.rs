//! Serves one connection, from its first byte to its last reply, on any byte stream.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use slipring_formats::resp::ProtocolError;
use slipring_model::limits;
use slipring_node::Internals;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::Instant;

use super::blocking::Wait;
use super::input::{Input, READ_BYTES, STRANGER_BYTES_MAX, Transfer, send_now};
use super::reader::{Parsed, Reader};
use super::reply::error_text;
use super::server::reports::Closing;
use super::session::{Obstacle, Part, SMALL_BYTES, Session, View, login, quota};

/// The time limit for the next byte in or out of a connection that holds memory.
const STALL_TIME: Duration = Duration::from_secs(60);
/// The same limit for a connection with a full input buffer and a client that reads no replies.
const FULL_TIME: Duration = Duration::from_secs(10);

/// A node that is cut off closes its connections within this time after the first request has failed.
const DEMOTION_TIME: Duration = Duration::from_millis(1500);

/// The time that a worker has to record a popped job.
const HANDOVER_TIME: Duration = Duration::from_secs(1);

/// The time that a client has to log in, if it must.
const LOGIN_TIME: Duration = Duration::from_secs(60);
const TOO_LARGE_BEFORE_LOGIN: &str = "ERR Protocol error: unauthenticated bulk length; log in first";

/// A pipeline for a strong bucket is read up to about this many bytes before it starts, because each part costs a commit.
const READ_AHEAD_BYTES_MAX: usize = 256 * 1024;

/// Finished replies wait for later ones at most about this long.
const SHORT_TIME: Duration = Duration::from_millis(1);

/// The number of reads after the last reply, which discard their data, and the time limit of each.
const LINGER_READS: usize = 64;
const LINGER_TIME: Duration = Duration::from_millis(100);
/// The time limit of each such read if the client is still sending a rejected command.
const DISCARD_TIME: Duration = Duration::from_secs(2);
/// The time limit of all these reads after a protocol error, behind which the input may never end.
const GARBAGE_TIME: Duration = Duration::from_secs(5);

/// Runs commands until the client disconnects, a command closes the connection, or `stopping` holds `true`. Finishes
/// the commands that were read.
pub(super) fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    session: Session,
    stopping: watch::Receiver<bool>,
) -> impl Future<Output = std::io::Result<()>> {
    // The session keeps its bucket between commands, so each request must say how old that lookup is.
    slipring_node::resolved_under(session.database.epoch(), exchange(stream, session, stopping))
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut session: Session,
    mut stopping: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let mut reader = Reader::new(session.commands());
    let mut input = Input::new(Internals::of(&session.node).client_memory().bytes_max(), stopping.clone());
    let mut room = READ_BYTES.0;
    let mut stranger_since = None;
    // One future serves the whole connection. Once it has the task's waker, it needs a poll only after a change.
    let changes = stopping.clone();
    let mut is_stopping = pin!(stopping.wait_for(|is_stopping| *is_stopping));
    let mut has_waker = false;
    let mut stopped = poll_fn(|context| {
        if std::mem::replace(&mut has_waker, true)
            && changes.has_changed().is_ok_and(|has_changed| !has_changed)
        {
            return Poll::Pending;
        }
        tokio::task::coop::unconstrained(is_stopping.as_mut().map(drop)).poll_unpin(context)
    });
    let last_call = session.server.sentinel.drain.last_call();
    while !session.is_closing && !input.has_ended {
        let missing = reader.parser.missing(&input.buffer);
        let must_log_in = login::is_missing(&mut session) && !session.is_login_optional();
        stranger_since = must_log_in.then(|| stranger_since.unwrap_or_else(Instant::now));
        if session.is_closing {
            break;
        }
        if input.buffer.len() + missing > STRANGER_BYTES_MAX
            && let Err(error) = admit_large(&mut session)
        {
            refuse(&error, &mut session, &mut input, &mut stream).await?;
            break;
        }
        input.make_room(missing + reader.parser.likely_rest(), room);
        if !session.count_input(input.buffer.capacity() + reader.parser.held_bytes()) {
            session.registration.client.report(Closing::Memory, "");
            let refusal = error_text(&session.no_room(false));
            let error = format!("{refusal}; the node closes this connection");
            refuse(&error, &mut session, &mut input, &mut stream).await?;
            break;
        }
        let spare = input.buffer.capacity() - input.buffer.len();
        // A client that receives pushed lines may be silent.
        let silence = patience(&session).filter(|_| !session.registration.client.may_be_silent());
        let login_time = stranger_since.map(|since| LOGIN_TIME.saturating_sub(since.elapsed()));
        let silence = [silence, login_time].into_iter().flatten().min();
        let has_stalled = session.staleness.has_new_stall(&session.node);
        let read = tokio::select! {
            biased;
            read = stream.read_buf(&mut input.buffer) => Ok(read?),
            _ = &mut stopped => return Ok(()),
            line = session.pushes.next() => Err(line),
            () = stalled(silence) => {
                return Err(timed_out(&session, if silence == login_time { Closing::NoLogin } else { Closing::Silent }, ""));
            }
        };
        // A stall that an idle connection has slept through delays none of its commands. One that it has worked through may
        // have delayed those in the socket.
        if !has_stalled {
            session.staleness.skip_stalls(&session.node);
        }
        let read = match read {
            Ok(0) => return Ok(()),
            Ok(read) => read,
            Err(line) => {
                session.push_line(&line);
                push(&mut reader, &mut input, &mut session, &mut stream).await?;
                continue;
            }
        };
        input.may_have_more = read == spare;
        room = if input.may_have_more { READ_BYTES.1 } else { READ_BYTES.0 };
        session.writer.counts.input_bytes += read as u64;
        session.begin();
        run_all(&mut reader, &mut input, &mut session, &mut stream).await?;
        // A client that sends without a pause receives pushed lines here.
        session.push_waiting();
        if !session.writer.out.is_empty() {
            push(&mut reader, &mut input, &mut session, &mut stream).await?;
        }
        if last_call.has_changed().unwrap_or(false) && is_between_requests(&reader, &input, &session) {
            break;
        }
    }
    stream.shutdown().await?;
    if reader.parser.is_idle() || login::is_missing(&mut session) {
        return linger(&mut stream, LINGER_READS, LINGER_TIME).await;
    }
    // Most clients read no reply before they have sent their whole command.
    drop(reader);
    input.end();
    session.count_input(0);
    // A command that was only rejected for its size is valid so far, and has an end.
    let time_limit = if session.is_closing { GARBAGE_TIME } else { STALL_TIME };
    tokio::select! {
        ended = linger(&mut stream, usize::MAX, DISCARD_TIME) => ended,
        () = stalled(Some(time_limit)) => Ok(()),
        _ = &mut stopped => Ok(()),
    }
}

/// Whether a client of the plain port has all its replies, and has begun no further command or transaction.
fn is_between_requests(reader: &Reader, input: &Input, session: &Session) -> bool {
    let has_input = input.may_have_more || !input.buffer.is_empty() || !reader.parser.is_idle();
    session.view == View::Plain && !has_input && !session.transaction.is_open()
}

/// Checks that a client may send a large command. Its bytes count for its user, even if it is the first command.
fn admit_large(session: &mut Session) -> Result<(), String> {
    if login::is_missing(session) {
        session.registration.client.report(Closing::NoLogin, "");
        Err(TOO_LARGE_BEFORE_LOGIN.to_owned())
    } else {
        quota::take_seat(session)
    }
}

/// Sends waiting lines. Then runs the commands that have arrived during that time.
async fn push(
    reader: &mut Reader,
    input: &mut Input,
    session: &mut Session,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    session.push_waiting();
    if session.writer.out.is_empty() {
        return Ok(());
    }
    let before = input.buffer.len();
    flush(session, input, stream).await?;
    if input.buffer.len() > before {
        session.begin();
        run_all(reader, input, session, stream).await?;
    }
    Ok(())
}

/// Closes a connection that may not send the rest of its command. The node cannot skip the command, as its length is
/// unknown.
async fn refuse(
    error: &str,
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    input.end();
    session.count_input(0);
    session.writer.error(error);
    flush(session, input, stream).await
}

/// The time limit for the next byte in or out: the configured timeout, or `STALL_TIME` for a connection that holds
/// memory, if that is shorter.
fn patience(session: &Session) -> Option<Duration> {
    let stall = session.holds_memory().then_some(STALL_TIME);
    [stall, session.server.settings.timeout()].into_iter().flatten().min()
}

/// Reports why a time limit ends the connection.
fn timed_out(session: &Session, closing: Closing, detail: &str) -> std::io::Error {
    session.registration.client.report(closing, detail);
    ErrorKind::TimedOut.into()
}

/// Waits until a time limit ends. Without a limit it never returns.
async fn stalled(patience: Option<Duration>) {
    match patience {
        Some(patience) => tokio::time::sleep(patience).await,
        None => std::future::pending().await,
    }
}

/// Runs every complete command in the buffer and sends the replies.
async fn run_all(
    reader: &mut Reader,
    input: &mut Input,
    session: &mut Session,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    let mut count = 0;
    // The node has made room for the commands up to this count.
    let mut admitted_to = 0;
    // The bytes that it has read for the pending commands, beyond the first read.
    let mut read_ahead = 0;
    while !session.is_closing {
        if reader.is_empty() && !input.buffer.is_empty() {
            if let Err(ProtocolError(message)) = reader.fill(&mut input.buffer) {
                end_with(&format!("ERR {message}"), Closing::Protocol, session, input, stream).await?;
                break;
            }
            if count == 0
                && input.buffer.is_empty()
                && let [single] = reader.window()
            {
                if session.redirects(single.spec, &single.words) {
                    reader.advance(1);
                    continue;
                }
                session.prefetch_shared(single).await;
            } else if count >= admitted_to && !reader.positions().is_empty() {
                admitted_to = count + wait_for_room(reader, count == 0, session, input, stream).await?;
            }
            session.prefetch(reader.positions());
        }
        if (!reader.is_empty() || !input.buffer.is_empty()) && session.staleness.needs_review(&session.node) {
            Box::pin(input.review_stall(session, stream)).await?;
            continue;
        }
        if reader.is_empty() {
            if input.may_have_more && read_ahead < READ_AHEAD_BYTES_MAX && session.gains_from_more_commands()
            {
                let bytes = Box::pin(input.read_ahead(session, stream, read_ahead)).await?;
                read_ahead += bytes;
                if bytes > 0 {
                    continue;
                }
            }
            read_ahead = 0;
            let unparsed = input.buffer.len();
            if session.pushes.tracking.is_some() {
                // The client must not use its cache between the reply to its write and the message about it.
                finish_replies(session, input, stream).await?;
                session.push_waiting();
            }
            session.yield_before_sending().await;
            settle(session, input, stream).await?;
            if !session.unsent.is_empty() {
                if let Some(last) = session.meter.command {
                    session.show(last);
                }
                Box::pin(hand_over(session, input, stream)).await?;
            }
            // The bytes received during the flush may contain whole commands.
            if input.buffer.len() != unparsed {
                continue;
            }
            if unparsed == 0 && reader.parser.is_idle() {
                session.staleness.catch_up();
            }
            break;
        }
        let progress = session.run(reader.window()).await;
        reader.advance(progress.commands);
        count += progress.commands;
        if let Some(obstacle) = progress.obstacle {
            overcome(obstacle, session, input, stream).await?;
        } else if let Some(blocked) = session.blocked.take() {
            Box::pin(wait(Wait::begin(session, blocked), session, input, stream)).await?;
        } else if let Some(queued) = session.transaction.due() {
            Box::pin(run_transaction(queued, session, input, stream)).await?;
        }
        if session.writer.out.len() >= limits::REPLY_BYTES_MAX {
            settle(session, input, stream).await?;
            // A pipeline may never end.
            if !session.unsent.is_empty() && !reader.is_empty() {
                Box::pin(session.confirm_delivery()).await;
            }
        }
    }
    quota::end_refusals(session);
    if session.is_closing {
        settle(session, input, stream).await?;
        Box::pin(session.confirm_delivery()).await;
        while let Some(snapshot) = session.choices.replication.snapshot.take() {
            session.choices.replication.snapshot = Box::pin(snapshot.step(session)).await;
            session.recount();
            flush(session, input, stream).await?;
        }
    }
    if let Some(last) = session.meter.command.filter(|_| count > 0) {
        session.show(last);
        input.shrink();
    }
    Ok(())
}

/// Waits until the next command can start, or ends the connection.
async fn overcome(
    obstacle: Obstacle,
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    match obstacle {
        Obstacle::PendingReplies => {
            let began = Instant::now();
            finish_replies(session, input, stream).await?;
            // After a short wait, one system call sends these replies together with the later ones.
            if began.elapsed() > SHORT_TIME {
                flush(session, input, stream).await?;
            }
        }
        Obstacle::Pause(spec) => {
            settle(session, input, stream).await?;
            session.server.pause.pass(spec).await;
        }
        Obstacle::UnopenedDatabase => {
            finish_replies(session, input, stream).await?;
            Box::pin(session.open_database()).await;
        }
        Obstacle::Stale => {
            // The further commands of the pipeline may rely on this one.
            let error = error_text(&Internals::of(&session.node).stalls().refuse());
            end_with(&error, Closing::Stalled, session, input, stream).await?;
        }
    }
    session.begin();
    Ok(())
}

/// Ends a connection with an error, after the replies to its earlier commands.
async fn end_with(
    error: &str,
    closing: Closing,
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    settle(session, input, stream).await?;
    session.writer.error(error);
    session.close(closing, error);
    Ok(())
}

/// Waits behind the pipelines of other connections, if the node is overloaded. Returns the number of commands until the next call.
async fn wait_for_room(
    reader: &Reader,
    is_first: bool,
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<usize> {
    if !quota::must_queue(session, reader.positions().len()) {
        return Ok(limits::BATCH_REQUESTS_MAX);
    }
    settle(session, input, stream).await?;
    if is_first {
        // The first read may have brought only a part of the pipeline. The rest would have to queue again.
        session.writer.counts.input_bytes += input.top_up(stream).await? as u64;
    }
    let commands = reader.estimate_commands(input.buffer.len()).min(limits::BATCH_REQUESTS_MAX);
    quota::queue(session, commands).await;
    Ok(commands)
}

/// Runs the commands of EXEC, and waits for their replies unless the transaction joins the pipeline.
async fn run_transaction(
    queued: Vec<Parsed>,
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    let began = Instant::now();
    let Some(parts) = session.exec(queued).await else { return Ok(()) };
    for part in parts {
        match part {
            Part::Reply(reply) => session.requeue(reply),
            Part::Command(mut command) => {
                while let Some(obstacle) = session.run(std::slice::from_mut(&mut command)).await.obstacle {
                    overcome(obstacle, session, input, stream).await?;
                }
            }
        }
        if session.writer.out.len() >= limits::REPLY_BYTES_MAX {
            settle(session, input, stream).await?;
        }
    }
    finish_replies(session, input, stream).await?;
    session.end_exec();
    session.measure_exec(began);
    Ok(())
}

/// Waits for the end of a blocking command. The replies before it leave first, and pushed lines as they come.
async fn wait(
    mut wait: Wait,
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    loop {
        flush(session, input, stream).await?;
        session.confirm_delivery().await;
        let goes_on = wait.step(session, input, stream).await?;
        review_pause(session, input, stream).await?;
        if !goes_on {
            return Ok(());
        }
    }
}

/// Waits for all pending replies and sends them. Never buffers much more than one reply.
async fn settle(
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    finish_replies(session, input, stream).await?;
    flush(session, input, stream).await
}

/// Waits for all pending replies. Sends them only if they are large.
async fn finish_replies(
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    if session.has_pending_replies() && !session.start_requests() {
        session.start_shared().await;
    }
    while session.has_pending_replies() {
        if let Some(batch) = session.awaited_batch() {
            session.await_return(batch).await;
        }
        session.settle_plain();
        if session.has_pending_replies() && session.awaited_batch().is_none() {
            session.settle_some().await;
        }
        review_pause(session, input, stream).await?;
        let is_large = session.writer.out.len() >= limits::REPLY_BYTES_MAX;
        if session.has_uncounted() && (is_large || !session.has_pending_replies()) {
            Box::pin(session.write_counts()).await;
        }
        if is_large {
            flush(session, input, stream).await?;
        }
    }
    session.end_pipeline();
    Ok(())
}

/// Reviews a pause before the replies leave, so that the client's next commands count as fresh.
async fn review_pause(
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + Unpin),
) -> std::io::Result<()> {
    if session.staleness.has_new_pause(&session.node) {
        Box::pin(input.review_stall(session, stream)).await?;
    }
    Ok(())
}

/// Holds back errors about replicas until the node knows whether it is cut off. If it is, the connection ends without them.
///
/// Sentinel clients look for another master after a closed connection. An error can end them, as it ends a worker of Celery.
async fn end_if_demoted(session: &mut Session, input: &mut Input) -> std::io::Result<()> {
    let has_sentinel_clients =
        session.view != View::Cluster && session.server.sentinel.port_number().is_some();
    if has_sentinel_clients && input.stops_within(DEMOTION_TIME).await {
        session.publish_counts();
        return Err(ErrorKind::ConnectionAborted.into());
    }
    Ok(())
}

/// Sends all finished replies. Reads commands while the client reads no replies, as many clients send a whole pipeline
/// first.
async fn flush(
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    if session.writer.counts.has_missed_replicas() {
        Box::pin(end_if_demoted(session, input)).await?;
    }
    // A client that has a reply must find its command in the statistics.
    session.writer.counts.output_bytes += session.writer.out.len() as u64;
    session.publish_counts();
    let mut sent = 0;
    while sent < session.writer.out.len() {
        if let Some(bytes) = send_now(stream, session.writer.out.get(sent..).unwrap_or_default()).await? {
            sent += bytes;
            continue;
        }
        session.registration.client.activity.unsent_bytes.store(session.writer.out.len() - sent, Relaxed);
        let reads = input.can_read_ahead(session);
        let is_full = !reads && !input.has_ended && !session.is_closing;
        let patience = patience(session);
        let rest = session.writer.out.get(sent..).unwrap_or_default();
        let transfer = tokio::select! {
            biased;
            transfer = input.exchange(stream, rest, reads) => transfer?,
            () = stalled(is_full.then_some(FULL_TIME)) => {
                return Err(timed_out(session, Closing::Unread, &input.describe_full(session)));
            }
            () = stalled(patience) => return Err(timed_out(session, Closing::Unread, "")),
        };
        if let Transfer::Sent(bytes) = transfer {
            sent += bytes;
        }
    }
    session.registration.client.activity.unsent_bytes.store(0, Relaxed);
    session.writer.out.clear();
    if session.writer.out.capacity() > SMALL_BYTES {
        session.writer.out = Vec::new();
    }
    session.recount();
    Ok(())
}

/// Confirms the popped elements in the sent replies when the client goes on, or after `HANDOVER_TIME`.
///
/// Celery records a popped job through another connection, and drops the job if that write fails. It pops again only afterwards.
async fn hand_over(
    session: &mut Session,
    input: &mut Input,
    stream: &mut (impl AsyncRead + Unpin),
) -> std::io::Result<()> {
    let awaits_pushes = session.pushes.tracking.is_some() || session.registration.client.may_be_silent();
    if input.buffer.is_empty() && !awaits_pushes {
        input.make_room(0, READ_BYTES.0);
        if let Ok(read) = tokio::time::timeout(HANDOVER_TIME, input.read_or_stop(stream, true)).await {
            read?;
        }
        session.writer.counts.input_bytes += input.buffer.len() as u64;
    }
    session.confirm_delivery().await;
    session.begin();
    Ok(())
}

/// Reads for a short time after the last reply. If the system closed the socket with unread data, it would reset the
/// connection, and the client might lose that reply.
async fn linger(
    stream: &mut (impl AsyncRead + Unpin),
    reads: usize,
    patience: Duration,
) -> std::io::Result<()> {
    let mut ignored = vec![0; READ_BYTES.1];
    for _ in 0..reads {
        match tokio::time::timeout(patience, stream.read(&mut ignored)).await {
            Ok(Ok(1..)) => {}
            _ => break,
        }
    }
    Ok(())
}
