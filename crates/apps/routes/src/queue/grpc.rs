//! The gRPC service `slipring.v1.Queues`.

mod generated;

use std::time::Duration;

use slipring_http::MayWait;
use slipring_http::grpc::{self, Deadline, REQUEST_BYTES_MAX, Services, failed, services_of};
use slipring_node::{Internals, Node};
use slipring_queue::limits::{BATCH_MAX, LEASE_MS_DEFAULT};
use slipring_queue::{Message, Queues, Receipt, Stats};
use tonic::{Request, Response, Status};

use super::handle::Queue;
use super::list;
use super::message::{NewMessage, Sent};
use crate::target::{Target, grpc_bucket};
use crate::waiting;
use generated::v1;

/// The service, with its descriptors.
pub(super) fn services(node: &Node) -> Services {
    let queues = v1::QueuesService::into_table(Methods(node.clone())).request_bytes_max(REQUEST_BYTES_MAX);
    services_of(generated::DESCRIPTORS, vec![queues])
}

struct Methods(Node);

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl v1::QueuesService for Methods {
    async fn send(&self, request: Request<v1::SendRequest>) -> Answer<v1::SendResponse> {
        let (deadline, asked) = parts(request)?;
        let queue = self.open(deadline, &asked.bucket, asked.queue).await?;
        let new =
            |v1::NewMessage { body, id, delay_ms, attempts }| NewMessage { body, id, delay_ms, attempts };
        let sent =
            queue.send(asked.messages.into_iter().map(new).collect::<Vec<_>>()).await.map_err(failed)?;
        let outcome = |Sent { id, is_duplicate }| v1::SentMessage { id, duplicate: is_duplicate };
        Ok(Response::new(v1::SendResponse { messages: sent.into_iter().map(outcome).collect() }))
    }

    async fn receive(&self, request: Request<v1::ReceiveRequest>) -> Answer<v1::ReceiveResponse> {
        let (deadline, asked) = parts(request)?;
        let queue = self.open(deadline, &asked.bucket, asked.queue).await?;
        let (count, wait) = (asked.count.unwrap_or(1) as usize, waiting::before(deadline, asked.wait_ms));
        let messages = match asked.dead {
            true => queue.receive_dead(count, lease(asked.lease_ms), wait).await,
            false => queue.receive(count, lease(asked.lease_ms), wait).await,
        };
        let messages: Vec<_> = messages.map_err(failed)?.into_iter().map(received).collect();
        let bytes = messages.iter().map(|message| message.body.len()).sum();
        let answer = v1::ReceiveResponse { messages };
        // The messages are leased, so the client gets them even if its memory is full.
        let mut response = grpc::response((), bytes, Internals::of(&self.0).client_memory())
            .unwrap_or_else(|_| Response::new(()));
        response.extensions_mut().insert(MayWait(asked.wait_ms > 0));
        Ok(response.map(|()| answer))
    }

    async fn acknowledge(&self, request: Request<v1::AcknowledgeRequest>) -> Answer<v1::AcknowledgeResponse> {
        let (deadline, asked) = parts(request)?;
        let queue = self.open(deadline, &asked.bucket, asked.queue).await?;
        let stale =
            queue.acknowledge_or_skip(parsed(&asked.receipts)?, asked.skip_stale).await.map_err(failed)?;
        Ok(Response::new(v1::AcknowledgeResponse { stale: stale.iter().map(Receipt::to_string).collect() }))
    }

    async fn extend(&self, request: Request<v1::ExtendRequest>) -> Answer<v1::ExtendResponse> {
        let (deadline, asked) = parts(request)?;
        let queue = self.open(deadline, &asked.bucket, asked.queue).await?;
        queue.extend(parsed(&asked.receipts)?, lease(asked.lease_ms)).await.map_err(failed)?;
        Ok(Response::new(v1::ExtendResponse {}))
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseMessagesRequest>,
    ) -> Answer<v1::ReleaseMessagesResponse> {
        let (deadline, asked) = parts(request)?;
        let queue = self.open(deadline, &asked.bucket, asked.queue).await?;
        let dead = queue.release(parsed(&asked.receipts)?, Duration::from_millis(asked.delay_ms)).await;
        Ok(Response::new(v1::ReleaseMessagesResponse { dead: dead.map_err(failed)? as u32 }))
    }

    async fn redrive(&self, request: Request<v1::RedriveRequest>) -> Answer<v1::RedriveResponse> {
        let (deadline, asked) = parts(request)?;
        let queue = self.open(deadline, &asked.bucket, asked.queue).await?;
        let moved = queue.redrive(asked.count.map_or(BATCH_MAX, |count| count as usize)).await;
        Ok(Response::new(v1::RedriveResponse { moved: moved.map_err(failed)? as u32 }))
    }

    async fn get_stats(&self, request: Request<v1::GetQueueStatsRequest>) -> Answer<v1::QueueStats> {
        let (deadline, asked) = parts(request)?;
        let queue = self.open(deadline, &asked.bucket, asked.queue.clone()).await?;
        Ok(Response::new(described((asked.queue, queue.stats().await.map_err(failed)?))))
    }

    async fn list(&self, request: Request<v1::ListQueuesRequest>) -> Answer<v1::ListQueuesResponse> {
        let (_, asked) = parts(request)?;
        let bucket = grpc_bucket::<Queues>(&self.0, &asked.bucket).await?;
        let (queues, cursor) = list::page(&self.0, bucket, asked.cursor).await.map_err(failed)?;
        Ok(Response::new(v1::ListQueuesResponse {
            queues: queues.into_iter().map(described).collect(),
            cursor,
        }))
    }

    async fn delete(&self, request: Request<v1::DeleteQueueRequest>) -> Answer<v1::DeleteQueueResponse> {
        let (deadline, asked) = parts(request)?;
        self.open(deadline, &asked.bucket, asked.queue).await?.delete().await.map_err(failed)?;
        Ok(Response::new(v1::DeleteQueueResponse {}))
    }
}

impl Methods {
    async fn open(&self, deadline: Deadline, bucket: &str, name: String) -> Result<Queue, Status> {
        let bucket = grpc_bucket::<Queues>(&self.0, bucket).await?;
        Ok(Queue(Target::new(&self.0, bucket, name.into()).within(deadline.left())))
    }
}

fn parts<T>(request: Request<T>) -> Result<(Deadline, T), Status> {
    Ok((Deadline::of(request.metadata())?, request.into_inner()))
}

fn parsed(receipts: &[String]) -> Result<Vec<Receipt>, Status> {
    receipts.iter().map(|text| text.parse().map_err(failed)).collect()
}

fn lease(lease_ms: Option<u64>) -> Duration {
    Duration::from_millis(lease_ms.unwrap_or(LEASE_MS_DEFAULT))
}

fn received(Message { receipt, body, attempt, sent_at_ms }: Message) -> v1::ReceivedMessage {
    v1::ReceivedMessage { receipt: receipt.to_string(), id: receipt.id, body, attempt, sent_at_ms }
}

fn described((name, stats): (String, Stats)) -> v1::QueueStats {
    let Stats { waiting, leased, dead, sent, acknowledged } = stats;
    v1::QueueStats { name, waiting, leased, dead, sent, acknowledged }
}
