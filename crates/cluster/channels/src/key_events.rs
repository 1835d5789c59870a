//! Events of keys as messages, on the channels that Redis uses for them.

use bytes::Bytes;
use slipring_model::{BucketId, KeyEvents};
use slipring_requests::EventSink;
use slipring_service::KeyEvent;
use slipring_wire::{Topic, TopicKind};

use crate::channels::{Channels, Receivers};

impl EventSink for Channels {
    fn happened(
        &self,
        selected: KeyEvents,
        BucketId(bucket): BucketId,
        KeyEvent { key, class, name }: &KeyEvent,
    ) {
        if !selected.has(*class) {
            return;
        }
        let name = Bytes::from_static(name.as_bytes());
        let forms = [(selected.by_key(), "space", key, &name), (selected.by_event(), "event", &name, key)];
        for (_, form, channel, message) in forms.into_iter().filter(|(is_selected, ..)| *is_selected) {
            let channel = [format!("__key{form}@{bucket}__:").as_bytes(), channel].concat();
            let topic = Topic { kind: TopicKind::Channel, name: channel.into() };
            match self.publish(topic, message.clone()) {
                Ok(Receivers::Counted(_)) => {}
                // No client needs the answers of the peers. But without this task, they would count as late.
                Ok(Receivers::Pending(count)) => {
                    self.peering.tasks.spawn("event of a key", async move {
                        let _receivers = count.await;
                    });
                }
                Err(error) => tracing::debug!(%error, "an event of a key was not published"),
            }
        }
    }
}
