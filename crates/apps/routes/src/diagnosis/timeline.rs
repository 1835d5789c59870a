//! The last hour of a node's counters, and the latest events of its cluster.
//!
//! Invariant: recording uses neither the network nor the disk. Nodes exchange samples only while a client asks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Json;
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_http::{Failure, Parameters};
use slipring_model::{Error, ErrorKind, NodeId};
use slipring_node::accounts::{Right, check};
use slipring_node::{Application, Internals, Node, OwnLoad, process};
use slipring_service::RedisReply;
use slipring_tasks::{coarse_sleep, join_all};

use super::events::{Event, Observation};

const APPLICATION: &str = "timeline recorder";
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(2);
const OBSERVATIONS_PER_SAMPLE: usize = 5;
/// One hour, with a sample at both ends.
const SAMPLES_MAX: usize = 361;
const EVENTS_MAX: usize = 200;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Sample {
    /// As own.load of /v1/cluster. Its at_ms is the time of the sample.
    load: OwnLoad,
    /// The CPU time of the process since its start. Only on Linux.
    cpu_ms: Option<u64>,
    /// The resident memory of the process. Only on Linux.
    resident_bytes: Option<u64>,
    tombstones: u64,
}

#[derive(Serialize, Deserialize)]
struct NodeSamples {
    node: NodeId,
    /// The counters and their clock begin again with each incarnation.
    incarnation: u64,
    /// One sample for every 10 s, the oldest first. The last sample is from the time of the request.
    samples: Vec<Sample>,
}

#[derive(Serialize)]
pub(super) struct Timeline {
    nodes: Vec<NodeSamples>,
    /// The nodes that did not answer.
    silent_nodes: Vec<NodeId>,
}

#[derive(Serialize)]
pub(super) struct Events {
    events: Vec<Event>,
}

#[derive(Deserialize)]
pub(super) struct Span {
    #[serde(default, deserialize_with = "slipring_input::field::milliseconds")]
    span_ms: Option<u64>,
}

/// The latest `MAX` items, the oldest first.
struct Latest<T, const MAX: usize>(VecDeque<T>);

impl<T, const MAX: usize> Latest<T, MAX> {
    fn push(&mut self, item: T) {
        if self.0.len() == MAX {
            self.0.pop_front();
        }
        self.0.push_back(item);
    }
}

impl Latest<Sample, SAMPLES_MAX> {
    /// The samples of the span that ends with `now`, including `now`.
    fn until(&self, now: Sample, span_ms: u64) -> Vec<Sample> {
        let span = now.load.at_ms.saturating_sub(span_ms)..now.load.at_ms;
        self.0.iter().filter(|sample| span.contains(&sample.load.at_ms)).cloned().chain([now]).collect()
    }
}

struct Recorder {
    node: Node,
    samples: Mutex<Latest<Sample, SAMPLES_MAX>>,
    events: Mutex<Latest<Event, EVENTS_MAX>>,
}

/// Records until the node stops. Only the first call has an effect.
pub(super) fn start(node: &Node) {
    if Internals::of(node).application::<Recorder>().is_some() {
        return;
    }
    let first = Observation::of(node);
    let recorder = Arc::new(Recorder {
        node: node.clone(),
        samples: Mutex::new(Latest(VecDeque::new())),
        events: Mutex::new(Latest([first.start_of(node.id())].into())),
    });
    Internals::of(node).add_application(&recorder);
    node.run_worker(APPLICATION, recorder.run(first));
}

impl Recorder {
    /// The recorder, for a caller that may see the state of the cluster.
    fn for_caller(node: &Node) -> Result<Arc<Self>, Error> {
        check(Right::Observe, None, &[], &[])?;
        Internals::of(node)
            .application()
            .ok_or_else(|| Error::unavailable("the node is stopping; ask another node"))
    }

    async fn run(self: Arc<Self>, mut before: Observation) {
        loop {
            let sample = self.sample();
            self.samples.lock().push(sample);
            for _ in 0..OBSERVATIONS_PER_SAMPLE {
                coarse_sleep(OBSERVATION_INTERVAL).await;
                let now = Observation::of(&self.node);
                for event in now.events_since(&before, self.node.id()) {
                    self.events.lock().push(event);
                }
                before = now;
            }
        }
    }

    fn sample(&self) -> Sample {
        Sample {
            load: Internals::of(&self.node).load(),
            cpu_ms: process::cpu_time().map(|time| (time.user + time.system).as_millis() as u64),
            resident_bytes: process::resident_bytes(),
            tombstones: Internals::of(&self.node).tombstones(),
        }
    }

    fn own_samples(&self, span_ms: u64) -> NodeSamples {
        let now = self.sample();
        let samples = self.samples.lock().until(now, span_ms);
        NodeSamples { node: self.node.id(), incarnation: self.node.incarnation(), samples }
    }

    async fn samples_of(&self, member: NodeId, span_ms: u64) -> Option<NodeSamples> {
        if member == self.node.id() {
            return Some(self.own_samples(span_ms));
        }
        if !self.node.is_connected(member) {
            return None;
        }
        let question = (span_ms.to_string().into(), Bytes::new());
        let answer = Internals::of(&self.node)
            .ask_application((member, APPLICATION), question, PEER_TIMEOUT)
            .await
            .ok()?;
        serde_json::from_slice(&answer).ok()
    }
}

impl Application for Recorder {
    fn service(&self) -> &'static str {
        APPLICATION
    }

    fn redis(
        self: Arc<Self>,
        _command: &str,
        _arguments: &[Bytes],
    ) -> BoxFuture<'static, Result<RedisReply, Error>> {
        Box::pin(ready(Err(Error::new(ErrorKind::Invalid, "the timeline has no bucket"))))
    }

    /// The answer is JSON, so that later releases can add counters.
    fn answer(self: Arc<Self>, question: Bytes, _data: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        let answer = serde_json::from_slice(&question)
            .and_then(|span_ms| serde_json::to_vec(&self.own_samples(span_ms)))
            .map_err(|_| Error::new(ErrorKind::Invalid, "the timeline cannot read this question"));
        Box::pin(ready(answer.map(Bytes::from)))
    }
}

/// The requests, the CPU time and the memory of each node during the last hour, or since its start.
///
/// # Operation
/// - Tag: Cluster
/// - Query `span_ms`: Leaves out older samples. `{ type = "integer", minimum = 0 }`
/// - 200: The samples, by node.
pub(super) async fn samples(
    State(node): State<Node>,
    Parameters(span): Parameters<Span>,
) -> Result<Json<Timeline>, Failure> {
    let recorder = Recorder::for_caller(&node)?;
    let members: Vec<NodeId> = node.layout().nodes().keys().copied().collect();
    let span_ms = span.span_ms.unwrap_or(u64::MAX);
    let answers = join_all(members.iter().map(|member| recorder.samples_of(*member, span_ms))).await;
    let mut timeline = Timeline { nodes: Vec::new(), silent_nodes: Vec::new() };
    for (member, answer) in members.into_iter().zip(answers) {
        match answer {
            Some(samples) => timeline.nodes.push(samples),
            None => timeline.silent_nodes.push(member),
        }
    }
    Ok(Json(timeline))
}

/// The changes of the cluster that this node has noticed since its start. It looks every 2 s.
///
/// # Operation
/// - Tag: Cluster
/// - 200: Up to 200 events, the latest first.
pub(super) async fn events(State(node): State<Node>) -> Result<Json<Events>, Failure> {
    let recorder = Recorder::for_caller(&node)?;
    let events = recorder.events.lock().0.iter().rev().cloned().collect();
    Ok(Json(Events { events }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn day_of_samples_leaves_the_last_hour() {
        const HOUR_MS: u64 = 3_600_000;
        let sample = |at_ms| Sample { load: OwnLoad { at_ms, ..OwnLoad::default() }, ..Sample::default() };
        let interval_ms = OBSERVATION_INTERVAL.as_millis() as usize * OBSERVATIONS_PER_SAMPLE;
        let mut samples = Latest::<Sample, SAMPLES_MAX>(VecDeque::new());
        for at_ms in (0..=24 * HOUR_MS).step_by(interval_ms) {
            samples.push(sample(at_ms));
        }
        let now_ms = 24 * HOUR_MS + 1;
        let ages = |span_ms| -> Vec<u64> {
            samples.until(sample(now_ms), span_ms).iter().map(|sample| now_ms - sample.load.at_ms).collect()
        };
        assert_eq!(ages(u64::MAX)[0], HOUR_MS + 1);
        assert_eq!(ages(15_000), [10_001, 1, 0]);
        assert_eq!(ages(0), [0]);
    }
}
