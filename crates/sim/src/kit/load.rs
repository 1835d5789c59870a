//! The clients of a scenario in one run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use slipring_coordination::limiter::Limiter;
use slipring_kv::Kv;
use slipring_model::{BucketPolicy, ErrorKind};
use slipring_node::{Builder, CallOptions};
use slipring_queue::QUEUES;
use slipring_service::Service;

use super::{Answer, Exchange, RequestOf, Scenario};
use crate::guest::{BUCKET, BUCKET_NAME, Guest, GuestClient};
use crate::violation::Violation;

/// Between two requests of one client, in milliseconds.
const REST_MS: std::ops::Range<u64> = 5..70;

/// The clients of one run, and the answers to their requests.
pub(super) struct Load<S: Scenario> {
    scenario: Arc<S>,
    policy: BucketPolicy,
    history: Mutex<Vec<Exchange<S::Service>>>,
    /// The first error that no fault excuses.
    broken: Mutex<Option<String>>,
    is_open: AtomicBool,
}

impl<S: Scenario> Load<S> {
    pub(super) fn new(scenario: Arc<S>, policy: BucketPolicy) -> Self {
        let is_open = AtomicBool::new(true);
        Self { scenario, policy, history: Mutex::default(), broken: Mutex::default(), is_open }
    }

    /// Sends one request and notes the answer. Returns whether the request was done.
    async fn ask(&self, client: &GuestClient, (key, request): (Bytes, RequestOf<S>), is_last: bool) -> bool {
        let asked_ms = client.journal.now_ms();
        let number = {
            let mut history = self.history.lock();
            let (client, key, request) = (client.name.clone(), key.clone(), request.clone());
            history.push(Exchange { client, key, request, asked_ms, answer: None, is_last });
            history.len() - 1
        };
        let line = format!("{} request {number} on {key:?}: {request:?}", client.name);
        let call = client.node.call(self.scenario.service(), BUCKET, key, request, CallOptions::default());
        let answer = match call.await {
            Ok(response) => Answer::Done(response),
            Err(error) => match error.kind {
                ErrorKind::Unavailable | ErrorKind::Overloaded => Answer::Refused(error.message.into_owned()),
                ErrorKind::OutcomeUnknown => Answer::Unknown(error.message.into_owned()),
                _ => {
                    self.broken.lock().get_or_insert(format!("{line}: {error:?}"));
                    Answer::Refused(error.message.into_owned())
                }
            },
        };
        client.journal.note(format_args!("{line}: {answer:?}"));
        let is_done = matches!(answer, Answer::Done(_));
        if let Some(exchange) = self.history.lock().get_mut(number) {
            exchange.answer = Some((client.journal.now_ms(), answer));
        }
        is_done
    }
}

impl<S: Scenario> Guest for Load<S> {
    fn install(&self, builder: Builder) -> Builder {
        // Every host runs the built-in services already.
        let is_built_in = [Kv::NAME, Limiter::NAME].contains(&S::Service::NAME);
        let builder = if S::Service::HAS_ALARMS { builder.service(&QUEUES) } else { builder };
        if is_built_in { builder } else { builder.service(self.scenario.service()) }
    }

    fn policy(&self) -> BucketPolicy {
        self.policy.clone()
    }

    fn bucket_name(&self) -> &'static str {
        S::Service::BUCKET.filter(|_| S::Service::HAS_ALARMS).unwrap_or(BUCKET_NAME)
    }

    fn work(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(client.rng.u64(REST_MS))).await;
                if !self.is_open.load(Ordering::Relaxed) {
                    return;
                }
                let request = self.scenario.request(&mut client.rng);
                self.ask(&client, request, false).await;
            }
        })
    }

    fn close(&self) {
        self.is_open.store(false, Ordering::Relaxed);
    }

    fn finish(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let requests = self.scenario.last_requests();
            let asked = join_all(requests.into_iter().map(|request| self.ask(&client, request, true)));
            asked.await.into_iter().all(|is_done| is_done)
        })
    }

    fn requests(&self) -> usize {
        self.history.lock().len()
    }

    fn check(&self) -> Result<(), Violation> {
        if let Some(story) = self.broken.lock().take() {
            return Err(Violation::new("no_broken_answer", story));
        }
        let history = self.history.lock();
        self.scenario.check(&history).map_err(|story| Violation::new("scenario", story))
    }
}
