//! `PUBLISH` in a pipeline. Its receivers may read the keys that earlier commands write, so the message waits for their replies.
//! Later commands on keys do not wait for the message.
//!
//! Invariant: the messages of a connection, also those of its scripts, leave in the order of their commands.

use bytes::Bytes;
use slipring_formats::resp::Sink;
use slipring_node::{Receivers, Topic};

use super::Session;
use super::pipeline::{Source, Uncounted};
use crate::reply::error_text;

impl Session {
    /// Runs `PUBLISH`.
    pub(crate) fn publish(&mut self, topic: Topic, message: Bytes) {
        let bytes = message.len();
        let in_flight = &self.pipeline.in_flight;
        let source = if in_flight.has_requests() || in_flight.is_sealed {
            Source::Publication { topic, message }
        } else {
            match self.node.channels().publish(topic, message) {
                Ok(Receivers::Counted(count)) => return self.writer.integer(count as i64),
                Ok(Receivers::Pending(count)) => Source::Receivers { count, bytes },
                Err(error) => return self.writer.error(error_text(&error)),
            }
        };
        self.pipeline.value_bytes += bytes;
        self.pipeline.defer(source);
        self.recount();
    }

    /// Sends a message whose turn has come. The next messages do not wait for its count, so all share one round trip.
    pub(super) fn publish_in_turn(&mut self, topic: Topic, message: Bytes, is_hidden: bool) {
        let message_bytes = message.len();
        match self.node.channels().publish(topic, message) {
            Ok(Receivers::Counted(count)) => self.writer.integer(count as i64),
            Ok(Receivers::Pending(_)) if is_hidden => {}
            Ok(Receivers::Pending(count)) => {
                self.pipeline.value_bytes += message_bytes;
                self.pipeline.uncounted.push(Uncounted {
                    offset: self.writer.out.len(),
                    count,
                    message_bytes,
                });
            }
            Err(error) => self.writer.error(error_text(&error)),
        }
    }

    #[inline]
    pub(crate) fn has_uncounted(&self) -> bool {
        !self.pipeline.uncounted.is_empty()
    }

    /// Waits for the counts, and fills their gaps. The replies must not leave before.
    pub(crate) async fn write_counts(&mut self) {
        let gaps = std::mem::take(&mut self.pipeline.uncounted);
        let Some(start) = gaps.first().map(|gap| gap.offset) else { return };
        let later = self.writer.out.split_off(start);
        let mut done = start;
        for Uncounted { offset, count, message_bytes } in gaps {
            let count = count.await;
            self.pipeline.release(message_bytes);
            self.writer.out.extend_from_slice(later.get(done - start..offset - start).unwrap_or_default());
            Sink { out: &mut self.writer.out, is_resp3: false }.integer(count as i64);
            done = offset;
        }
        self.writer.out.extend_from_slice(later.get(done - start..).unwrap_or_default());
    }
}
