//! Publish/subscribe.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_formats::resp::Command;
use slipring_model::{Pattern, Slot, limits};
use slipring_node::{Topic, TopicKind};

use super::row::{Row, family, row};
use super::{argument, help_row, too_many};
use crate::executor::keyless::{self, Context};
use crate::session::Handler::{Now, Wait, WaitAnywhere};
use crate::session::{self, Session, View};
use crate::spec::flags::{ANY_TIME, FAST, NOSCRIPT, NOT_KEY, PUBLISHES, PUBSUB, WHILE_SUBSCRIBED};

pub(super) const ROWS: &[Row] = &[
    row(
        "psubscribe",
        "pattern...",
        SUBSCRIBES,
        Wait(|session, command| Box::pin(subscribe(session, command, TopicKind::Pattern))),
        ("2.0.0", "Receives the messages of all channels that match a pattern."),
    ),
    row(
        "publish",
        "channel message",
        SENDS,
        Now(|session, command| publish(session, command, TopicKind::Channel)),
        ("2.0.0", "Sends a message to all subscribers of a channel."),
    ),
    family("pubsub", LISTS, ("2.8.0", "Describes the channels with subscribers.")),
    row(
        "punsubscribe",
        "[pattern...]",
        SUBSCRIBES,
        Wait(|session, command| Box::pin(unsubscribe(session, command, TopicKind::Pattern))),
        ("2.0.0", "Ends subscriptions to patterns."),
    ),
    row(
        "spublish",
        "shardchannel message",
        SENDS | NOT_KEY,
        Now(|session, command| publish(session, command, TopicKind::Sharded)),
        ("7.0.0", "Sends a message to all subscribers of a sharded channel."),
    ),
    row(
        "ssubscribe",
        "shardchannel...",
        SUBSCRIBES | NOT_KEY,
        Wait(|session, command| Box::pin(subscribe(session, command, TopicKind::Sharded))),
        ("7.0.0", "Receives the messages of sharded channels."),
    ),
    row(
        "subscribe",
        "channel...",
        SUBSCRIBES,
        Wait(|session, command| Box::pin(subscribe(session, command, TopicKind::Channel))),
        ("2.0.0", "Receives the messages of channels."),
    ),
    row(
        "sunsubscribe",
        "[shardchannel...]",
        SUBSCRIBES | NOT_KEY,
        Wait(|session, command| Box::pin(unsubscribe(session, command, TopicKind::Sharded))),
        ("7.0.0", "Ends subscriptions to sharded channels."),
    ),
    row(
        "unsubscribe",
        "[channel...]",
        SUBSCRIBES,
        Wait(|session, command| Box::pin(unsubscribe(session, command, TopicKind::Channel))),
        ("2.0.0", "Ends subscriptions to channels."),
    ),
];

const LISTS: &[Row] = &[
    row(
        "channels",
        "[pattern]",
        PUBSUB | ANY_TIME,
        WaitAnywhere(|context, command| list(context, command, TopicKind::Channel)),
        ("2.8.0", "Returns the channels with subscribers."),
    ),
    help_row(0, "6.2.0"),
    row(
        "numpat",
        "",
        PUBSUB | ANY_TIME,
        WaitAnywhere(patterns),
        ("2.8.0", "Returns the number of patterns."),
    ),
    row(
        "numsub",
        "[channel...]",
        PUBSUB | ANY_TIME,
        WaitAnywhere(|context, command| count(context, command, TopicKind::Channel)),
        ("2.8.0", "Returns the number of subscribers of each channel."),
    ),
    row(
        "shardchannels",
        "[pattern]",
        PUBSUB | ANY_TIME,
        WaitAnywhere(|context, command| list(context, command, TopicKind::Sharded)),
        ("7.0.0", "Returns the sharded channels with subscribers."),
    ),
    row(
        "shardnumsub",
        "[channel...]",
        PUBSUB | ANY_TIME,
        WaitAnywhere(|context, command| count(context, command, TopicKind::Sharded)),
        ("7.0.0", "Returns the number of subscribers of each sharded channel."),
    ),
];

const SUBSCRIBES: u64 = PUBSUB | NOSCRIPT | ANY_TIME | WHILE_SUBSCRIBED;
const SENDS: u64 = PUBSUB | ANY_TIME | FAST | PUBLISHES;

/// The most names in one question to other nodes.
const NAMES_MAX: usize = 1_000;
const LONG_NAME: &str = "ERR the name of a channel has at most 4096 bytes";

async fn subscribe(session: &mut Session, command: &Command, kind: TopicKind) {
    if kind == TopicKind::Sharded && session.transaction.is_running() {
        return session.writer.error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client");
    }
    let word = argument(command, 0).to_ascii_lowercase();
    for name in command.iter().skip(1) {
        // A copy, so that the name does not keep a large input buffer in memory.
        session::subscribe(session, &word, &Topic { kind, name: Bytes::copy_from_slice(name) }).await;
        session.time_slice.step().await;
    }
}

/// Ends the named subscriptions, or all of one kind.
async fn unsubscribe(session: &mut Session, command: &Command, kind: TopicKind) {
    let word = argument(command, 0).to_ascii_lowercase();
    let names = if command.len() > 1 {
        command.iter().skip(1).cloned().collect()
    } else {
        session::topics(session, kind)
    };
    if names.is_empty() {
        return session::confirm(session, &word, None, kind);
    }
    for name in names {
        session::unsubscribe(session, &word, &Topic { kind, name });
        session.time_slice.step().await;
    }
}

fn publish(session: &mut Session, command: &Command, kind: TopicKind) {
    let (topic, message) = keyless::publication(command, kind);
    session.publish(topic, message);
}

fn list<'s>(context: &'s mut dyn Context, command: &'s [Bytes], kind: TopicKind) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        if command.len() > 3 {
            return too_many(context, command);
        }
        let pattern = command.get(2).map_or(Ok(None), |pattern| Pattern::read(pattern).map(Some));
        let mut pattern = match pattern {
            Ok(pattern) => pattern,
            Err(error) => return context.writer().error(format!("ERR {error}")),
        };
        let mut names: Vec<Bytes> = context.subscribed(kind, Vec::new()).await.into_keys().collect();
        names.retain(|name| pattern.as_mut().is_none_or(|pattern| pattern.matches(name)));
        context.writer().bulks(&names);
    })
}

fn count<'s>(context: &'s mut dyn Context, command: &'s [Bytes], kind: TopicKind) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let names: Vec<Bytes> = command.iter().skip(2).cloned().collect();
        if names.iter().any(|name| name.len() > limits::KEY_BYTES_MAX) {
            return context.writer().error(LONG_NAME);
        }
        context.writer().array(names.len() * 2);
        for names in names.chunks(NAMES_MAX) {
            let counts = context.subscribed(kind, names.to_vec()).await;
            for name in names {
                context.writer().bulk(name);
                context.writer().integer(counts.get(name).copied().unwrap_or_default() as i64);
            }
        }
    })
}

fn patterns<'s>(context: &'s mut dyn Context, _command: &'s [Bytes]) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let patterns = context.subscribed(TopicKind::Pattern, Vec::new()).await;
        context.writer().integer(patterns.len() as i64);
    })
}

/// The number of subscribers of each topic. Clients of a Redis Cluster add up the numbers of all masters.
pub(super) async fn subscribed(
    session: &mut Session,
    kind: TopicKind,
    names: Vec<Bytes>,
) -> BTreeMap<Bytes, u64> {
    match (session.view, kind) {
        (View::Plain | View::Sentinel, _) => session.node.channels().subscribed(kind, names).await,
        // Some clients ask only the master of the slot. Its subscribers may be on any node.
        (View::Cluster, TopicKind::Sharded) => {
            let (region, mut all) = (session.region(), session.node.channels().subscribed(kind, names).await);
            all.retain(|name, _| region.contains(Slot::of(name).start()));
            all
        }
        (View::Cluster, _) => session.node.channels().subscribed_on_node(kind, names),
    }
}
