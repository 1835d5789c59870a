//! Publish/subscribe.

use futures::stream::{BoxStream, StreamExt, unfold};
use slipring_node::{Internals, Node, Topic, TopicKind, next_permitted};
use tonic::{Code, Request, Response, Status};

use super::failure::{failed, invalid, refused};
use super::generated::v1;
use crate::disconnection::Disconnection;

/// The service `slipring.v1.Channels`.
pub(super) struct Channels(pub(super) Node);

#[tonic::async_trait]
impl v1::ChannelsService for Channels {
    async fn publish(
        &self,
        request: Request<v1::PublishRequest>,
    ) -> Result<Response<v1::PublishResponse>, Status> {
        let v1::PublishRequest { channel, message } = request.into_inner();
        let topic = Topic { kind: TopicKind::Channel, name: channel };
        let sent = self.0.channels().publish(topic, message).map_err(failed)?;
        let receivers = sent.count().await;
        Ok(Response::new(v1::PublishResponse { receivers }))
    }

    async fn subscribe(
        &self,
        request: Request<v1::SubscribeRequest>,
    ) -> Result<Response<BoxStream<'static, Result<v1::Message, Status>>>, Status> {
        let v1::SubscribeRequest { channels, patterns } = request.into_inner();
        let of_kind = |kind, names: Vec<_>| names.into_iter().map(move |name| Topic { kind, name });
        let topics = of_kind(TopicKind::Channel, channels).chain(of_kind(TopicKind::Pattern, patterns));
        let topics: Vec<Topic> = topics.collect();
        if topics.is_empty() {
            return Err(invalid("name at least one channel or pattern"));
        }
        let inbox =
            self.0.channels().subscribe(&topics, Internals::of(&self.0).client_memory()).map_err(failed)?;
        let messages = unfold(Some((self.0.clone(), inbox)), |state| async {
            let (node, mut inbox) = state?;
            Some(match next_permitted(&node, &mut inbox).await {
                Some(received) => {
                    let message = v1::Message { channel: received.channel, message: received.message };
                    (Ok(message), Some((node, inbox)))
                }
                None => {
                    Disconnection::Subscriber.note("gRPC");
                    (Err(refused(Code::ResourceExhausted, TOO_SLOW)), None)
                }
            })
        });
        Ok(Response::new(messages.boxed()))
    }
}

const TOO_SLOW: &str = "the client reads too slowly, so it has missed messages; subscribe again";
