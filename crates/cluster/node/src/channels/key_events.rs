//! Events of keys as messages, on the channels that Redis uses for them.

use bytes::Bytes;
use slipring_model::KeyEvents;
use slipring_requests::EventSink;
use slipring_service::KeyEvent;
use slipring_wire::{Publish, Topic, TopicKind};

use crate::channels::peers;
use crate::channels::publisher::{Channels, Receivers};

impl EventSink for Channels {
    fn happened(&self, selected: KeyEvents, database: u32, KeyEvent { key, class, name }: &KeyEvent) {
        if !selected.has(*class) || database == slipring_requests::HIDDEN_DATABASE {
            return;
        }
        let name = Bytes::from_static(name.as_bytes());
        let forms = [(selected.by_key(), "space", key, &name), (selected.by_event(), "event", &name, key)];
        for (_, form, channel, message) in forms.into_iter().filter(|(is_selected, ..)| *is_selected) {
            let channel = [format!("__key{form}@{database}__:").as_bytes(), channel].concat();
            let topic = Topic { kind: TopicKind::Channel, name: channel.into() };
            let (mut reachable, away) = peers::reachable_and_away(&self.peering);
            self.demand.keep_wanting(&mut reachable);
            self.hub.counts.send_events(reachable.len());
            // The node is the publisher, so the client that has made the change needs no permission for the channel.
            let publish = Publish { topic, message: message.clone() };
            if let Receivers::Pending(count) = self.send(&publish, (reachable, away)) {
                // No client needs the answers of the peers. But without this task, they would count as late.
                self.peering.tasks.spawn("event of a key", async move {
                    let _receivers = count.await;
                });
            }
        }
    }
}
