//! The clock of an entity, and the effects that it asks for.

use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::IntoBytes;
use crate::service::{Context, Envelope};

/// All that `write` and `wake` may know or do besides their state. The effects are committed with the state, or not at all.
#[derive(Debug)]
pub struct EntityContext {
    key: Bytes,
    context: Context,
    alarm_ms: Option<u64>,
    is_deleted: bool,
    messages: Vec<(Bytes, Bytes)>,
    publications: Vec<(Bytes, Bytes)>,
}

impl EntityContext {
    pub(super) fn new(context: &Context, envelope: &Envelope<'_>) -> Self {
        Self {
            key: envelope.key().clone(),
            context: *context,
            alarm_ms: envelope.alarm_ms(),
            is_deleted: false,
            messages: Vec::new(),
            publications: Vec::new(),
        }
    }

    /// The key of the entity.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// The time on the clock of the shard, in whole milliseconds. It does not advance during a call.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        time_of(self.context.now_ms)
    }

    /// A number drawn for this call. It is not fit for secrets.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.context.random
    }

    /// The time of the alarm, if one is set.
    #[must_use]
    pub fn alarm(&self) -> Option<SystemTime> {
        self.alarm_ms.map(time_of)
    }

    /// Sets the alarm, in place of an earlier one. `wake` does not run before this time. A time in the past is due at once.
    pub fn wake_at(&mut self, time: SystemTime) {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.alarm_ms = Some(u64::try_from(since_epoch.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX));
    }

    /// Removes the alarm.
    pub fn cancel_alarm(&mut self) {
        self.alarm_ms = None;
    }

    /// Sends a message of up to 128 KiB to a [queue](crate::Node::queue). It arrives once, after the entity's earlier messages
    /// for that queue.
    pub fn enqueue(&mut self, queue: impl IntoBytes, message: impl IntoBytes) {
        self.messages.push((queue.into_bytes(), message.into_bytes()));
    }

    /// [Publishes](crate::Node::publish) a message of up to 128 KiB after the commit, at most once.
    pub fn publish(&mut self, channel: impl IntoBytes, message: impl IntoBytes) {
        self.publications.push((channel.into_bytes(), message.into_bytes()));
    }

    /// Removes the alarm now, and the state at the end of the call. Messages are still delivered.
    pub fn delete(&mut self) {
        self.alarm_ms = None;
        self.is_deleted = true;
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    /// Passes the effects to the envelope of the key.
    pub(super) fn apply(self, envelope: &mut Envelope<'_>) {
        if self.is_deleted {
            envelope.delete();
        }
        match self.alarm_ms {
            Some(at_ms) => envelope.wake_at(at_ms),
            None => envelope.cancel_alarm(),
        }
        for (queue, message) in self.messages {
            envelope.enqueue(queue, message);
        }
        for (channel, message) in self.publications {
            envelope.publish(channel, message);
        }
    }
}

fn time_of(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}
