//! The background tasks of one node.
//!
//! A node without its repair or its timers looks healthy and is not. So a panic in a task is counted and logged with
//! the name of the task, and it stops the node. The process that runs the node decides whether to start it again.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinHandle};

/// The tasks of one node, and the reason why the node stopped. Clones share both.
#[derive(Clone, Default)]
pub struct Tasks(Arc<Shared>);

#[derive(Default)]
struct Shared {
    workers: Mutex<Vec<AbortHandle>>,
    /// The reason why the node stopped. Set once.
    end: watch::Sender<Option<String>>,
    is_planned: AtomicBool,
    panics: Counter,
}

impl Tasks {
    /// Creates an empty set of tasks. `registry` gets the counter of their panics.
    #[must_use]
    pub fn new(registry: &mut Registry) -> Self {
        let tasks = Self::default();
        registry.register("task_panics", "Background tasks that panicked", tasks.0.panics.clone());
        tasks
    }

    /// Runs a worker until it returns or the node stops.
    pub fn run(&self, name: &'static str, worker: impl Future<Output = ()> + Send + 'static) {
        let worker = self.start(name, Box::pin(worker));
        self.0.workers.lock().push(worker);
    }

    /// Runs a short task that [`Tasks::stop`] does not abort.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.start(name, Box::pin(task));
    }

    /// With a box, the runtime's code for a task is compiled once, and not for each kind of task.
    fn start(&self, name: &'static str, task: BoxFuture<'static, ()>) -> AbortHandle {
        tokio::spawn(self.clone().watch(name, task)).abort_handle()
    }

    async fn watch(self, name: &'static str, task: BoxFuture<'static, ()>) {
        if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
            self.0.panics.inc();
            self.fail(format!("bug in Slipring: the task \"{name}\" panicked: {}", text_of(panic.as_ref())));
        }
    }

    /// Stops the node because of a failure. Does nothing if the node has stopped already.
    pub fn fail(&self, reason: String) {
        self.end(reason, false);
    }

    /// Stops the node as its operator planned. Does nothing if the node has stopped already.
    pub fn finish(&self, reason: String) {
        self.end(reason, true);
    }

    fn end(&self, reason: String, is_planned: bool) {
        self.0.end.send_if_modified(|end| {
            if end.is_some() {
                return false;
            }
            match is_planned {
                true => tracing::info!(%reason, "the node stops"),
                false => tracing::error!(%reason, "the node stops"),
            }
            self.0.is_planned.store(is_planned, Ordering::Release);
            *end = Some(reason);
            true
        });
    }

    /// A channel that receives the reason when the node stops.
    #[must_use]
    pub fn ended(&self) -> watch::Receiver<Option<String>> {
        self.0.end.subscribe()
    }

    /// The reason why the node stopped, or `None` while it runs.
    #[must_use]
    pub fn end_reason(&self) -> Option<String> {
        self.0.end.borrow().clone()
    }

    /// Whether the node stopped as its operator planned.
    #[must_use]
    pub fn has_finished(&self) -> bool {
        self.0.is_planned.load(Ordering::Acquire)
    }

    /// Aborts every worker.
    pub fn stop(&self) {
        self.0.workers.lock().drain(..).for_each(|worker| worker.abort());
    }
}

/// As [`tokio::spawn`], for a task whose panic must not stop the node, such as that of a connection.
///
/// The task is boxed, so that the runtime's code for it is compiled once.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(task))
}

fn spawn_boxed(task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(task)
}

/// The message of a panic.
fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn worker_panic_stops_the_node_and_names_the_worker() {
        let tasks = Tasks::default();
        let mut ended = tasks.ended();
        tasks.run("good", std::future::pending());
        tasks.run("bad", async { panic!("no {}", "way") });
        let reason = ended.wait_for(Option::is_some).await.expect("the node exists").clone();
        assert_eq!(reason.as_deref(), Some("bug in Slipring: the task \"bad\" panicked: no way"));
        assert_eq!((tasks.0.panics.get(), tasks.has_finished()), (1, false));
        tasks.finish("later".to_owned());
        assert_eq!(tasks.end_reason(), reason, "the first reason is kept");
    }

    #[tokio::test]
    async fn workers_that_return_or_are_aborted_do_not_stop_the_node() {
        let tasks = Tasks::default();
        let (held, dropped) = tokio::sync::oneshot::channel::<()>();
        tasks.spawn("short", async {});
        tasks.run("long", async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        tasks.stop();
        assert!(dropped.await.is_err(), "the worker was dropped");
        assert_eq!(tasks.end_reason(), None);
    }
}
