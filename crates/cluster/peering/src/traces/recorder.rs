//! Traces: the spans that this node records of sampled requests.
//!
//! A gateway begins a span and runs the request within it. The task of the request has the context of that span, and
//! messages to other nodes carry it. Without a collector, and for requests that are not sampled, nothing is recorded.
//!
//! Invariant: spans wait in a queue of limited length. If it is full, spans are dropped and counted.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use crate::Peering;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use slipring_model::TraceContext;
use slipring_tasks::warn_limited;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::traces::sampler::{Callers, Sampler};

/// The most spans that wait for the collector.
const SPANS_WAITING_MAX: usize = 4096;

tokio::task_local! {
    /// The context of the request that the current task runs.
    static CURRENT: TraceContext;
}

/// A part of a request on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The trace, and the id of this span.
    pub context: TraceContext,
    /// The id of the span that caused this one.
    pub parent: Option<u64>,
    /// The kind of work.
    pub name: Cow<'static, str>,
    /// Whether it answers a client.
    pub is_gateway: bool,
    /// Its begin, in Unix microseconds.
    pub began_us: u64,
    /// Its end.
    pub ended_us: u64,
    /// The reason of a failure.
    pub error: Option<String>,
}

/// The recorder of spans. Clones share it.
#[derive(Clone)]
pub struct Traces(Arc<Shared>);

struct Shared {
    peering: Arc<Peering>,
    queue: OnceLock<Queue>,
    dropped: Counter,
    /// The number of random numbers so far.
    drawn: AtomicU64,
}

struct Queue {
    spans: Sender<Span>,
    sampler: Sampler,
}

/// A span that has not ended. Dropping it ends it.
pub struct OpenSpan {
    /// In a box, because each request has a place for a span, and few have one.
    span: Box<Span>,
    traces: Traces,
}

impl Traces {
    /// Records nothing until [`Traces::open`].
    #[must_use]
    pub fn new(peering: Arc<Peering>, registry: &mut Registry) -> Self {
        let dropped = Counter::default();
        let help = "Spans that the collector did not get, because it was too slow or absent";
        registry.register("spans_dropped", help, dropped.clone());
        let (queue, drawn) = Default::default();
        Self(Arc::new(Shared { peering, queue, dropped, drawn }))
    }

    /// Records this share of requests from now on, and those that their callers record. Returns the spans, or `None` if
    /// another receiver has them.
    #[must_use]
    pub fn open(&self, share: f64) -> Option<Receiver<Span>> {
        self.open_with(Sampler { share, callers: Callers::Decide }, SPANS_WAITING_MAX)
    }

    /// As [`Traces::open`], for the requests that `sampler` chooses. At most `waiting_max` spans wait.
    #[must_use]
    pub fn open_with(&self, sampler: Sampler, waiting_max: usize) -> Option<Receiver<Span>> {
        let (spans, receiver) = channel(waiting_max.max(1));
        self.0.queue.set(Queue { spans, sampler }).ok().map(|()| receiver)
    }

    /// Whether requests may be recorded.
    #[must_use]
    #[inline]
    pub fn is_open(&self) -> bool {
        self.0.queue.get().is_some()
    }

    /// Counts spans that the collector did not get.
    pub fn count_dropped(&self, count: u64) {
        self.0.dropped.inc_by(count);
    }

    /// The time of spans, in Unix microseconds.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.0.peering.time.wall_us()
    }

    /// Begins the span of a gateway, if the request is sampled. `header` is the client's `traceparent`.
    #[must_use]
    #[inline]
    pub fn begin_request(&self, header: Option<&str>, name: impl FnOnce() -> String) -> Option<OpenSpan> {
        let sampled = self.0.queue.get()?.sampler.sample(header, || self.draw())?;
        Some(self.begin_span(sampled, name().into(), true))
    }

    /// Begins the span of a part of a request that another span has caused.
    pub fn begin(&self, cause: Option<TraceContext>, name: &'static str) -> Option<OpenSpan> {
        let cause = cause.filter(|_| self.is_open())?;
        Some(self.begin_span((cause.trace, Some(cause.span)), name.into(), false))
    }

    fn begin_span(
        &self,
        (trace, parent): (u128, Option<u64>),
        name: Cow<'static, str>,
        is_gateway: bool,
    ) -> OpenSpan {
        let context = TraceContext { trace, span: self.draw() };
        let (began_us, ended_us, error) = (self.now_us(), 0, None);
        let span = Box::new(Span { context, parent, name, is_gateway, began_us, ended_us, error });
        OpenSpan { span, traces: self.clone() }
    }

    /// A random number above 0, which no other node draws.
    ///
    /// Source: the generator SplitMix64, with the random number of this start as its seed.
    fn draw(&self) -> u64 {
        let count = self.0.drawn.fetch_add(1, Relaxed) + 1;
        let mut mixed = self.0.peering.own.boot.wrapping_add(count.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)).max(1)
    }
}

/// The context of the request that the current task runs, if it is recorded.
#[inline]
pub fn current() -> Option<TraceContext> {
    CURRENT.try_with(|context| *context).ok()
}

impl OpenSpan {
    /// The context for parts that this span causes.
    pub fn context(&self) -> TraceContext {
        self.span.context
    }

    /// Runs a request, so that its parts on all nodes have this span as their parent.
    pub async fn within<T>(&self, request: impl Future<Output = T>) -> T {
        CURRENT.scope(self.span.context, request).await
    }

    /// Marks the span as failed.
    pub fn fail(&mut self, reason: String) {
        self.span.error = Some(reason);
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        let Some(queue) = self.traces.0.queue.get() else { return };
        self.span.ended_us = self.traces.now_us();
        if queue.spans.try_send(Span::clone(&self.span)).is_err() {
            self.traces.count_dropped(1);
            warn_limited!("a span is dropped, because too many wait for the collector; trace fewer requests");
        }
    }
}

/// The trace of a request on its way through this node.
pub struct Trace {
    /// The span that caused the request.
    cause: TraceContext,
    /// The span of the coordination, if this node coordinates the request.
    own: Option<OpenSpan>,
}

impl Trace {
    /// The trace of a request. `None` if it has no cause, and so is not recorded.
    #[must_use]
    pub fn new(cause: Option<TraceContext>) -> Option<Box<Self>> {
        cause.map(|cause| Box::new(Self { cause, own: None }))
    }

    /// Begins the span of the coordination, unless it has begun.
    pub fn coordinate(&mut self, traces: &Traces) {
        if self.own.is_none() {
            self.own = traces.begin(Some(self.cause), "coordinate");
        }
    }

    /// The context for messages to other nodes.
    pub fn context(&self) -> TraceContext {
        self.own.as_ref().map_or(self.cause, OpenSpan::context)
    }
}
