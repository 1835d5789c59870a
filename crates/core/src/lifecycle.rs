//! All that runs beside a node, and its end.
//!
//! Invariant: the folder stays locked until the node has stopped.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_discovery::Discovery;
use slipring_model::Error;
use slipring_node::{Internals, Node};
use slipring_storage::{DataDir, Engine};
use slipring_tasks::join_all;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::hooks::Hooks;
use crate::reload::Reload;

/// The time that a stopping node waits for the HTTP requests that have begun.
const BODY_PATIENCE: Duration = Duration::from_secs(2);

/// The owner of a running node. The handles of the program share it.
pub(crate) struct Lifecycle {
    pub(crate) node: Node,
    /// Absent once the stop has begun.
    pub(crate) companions: Mutex<Option<Companions>>,
    pub(crate) reload: Arc<Mutex<Reload>>,
    pub(crate) hooks: Arc<dyn Hooks>,
    /// Whether the process ends with its node, so that nothing needs to be cleaned up.
    pub(crate) ends_process: bool,
    pub(crate) runtime: Handle,
    pub(crate) disk: Weak<dyn Engine>,
    /// Absent if the node is in memory.
    pub(crate) folder: Option<Arc<DataDir>>,
}

/// The ports, tasks and announcements of a node.
#[derive(Default)]
pub(crate) struct Companions {
    /// The ports close when this holds `true`.
    pub(crate) stopping: watch::Sender<bool>,
    /// The plain Redis port, whose clients move to other nodes first.
    #[cfg(feature = "redis")]
    pub(crate) redis: Option<slipring_redis::Port>,
    /// The task of the ports for HTTP and S3, which ends when their requests are answered.
    pub(crate) http: JoinSet<()>,
    pub(crate) tasks: JoinSet<()>,
    pub(crate) announcements: Vec<Arc<dyn Discovery>>,
    #[cfg(feature = "telemetry")]
    pub(crate) exporter: Option<slipring_telemetry::Exporter>,
}

impl Lifecycle {
    pub(crate) fn reload(&self) -> Result<(), Error> {
        slipring_tasks::block_in_place(|| self.reload.lock().read_all(&self.node))
    }

    /// Ends the node at once, unless its stop has begun.
    pub(crate) fn kill(&self) {
        let Some(companions) = self.companions.lock().take() else { return };
        let _runtime = self.runtime.enter();
        Internals::of(&self.node).kill();
        companions.stopping.send_replace(true);
    }

    pub(crate) fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let has_ended = self.node.stopped().borrow().is_some();
            let is_running = !has_ended && self.companions.lock().is_some();
            if is_running && self.node.cluster_settings().leave_on_stop {
                self.hooks.leaving();
                let left = self.node.leave().await.and_then(|()| self.node.prepare_return());
                self.hooks.left(&left);
            } else if is_running {
                self.node.await_successors().await;
            }
            self.hooks.stopping();
            let companions = self.companions.lock().take();
            companions.unwrap_or_default().stop(&self.node).await
        })
    }
}

impl Drop for Lifecycle {
    fn drop(&mut self) {
        let Some(companions) = self.companions.get_mut().take().filter(|_| !self.ends_process) else {
            return;
        };
        tracing::warn!(
            folder = self.folder.as_ref().map(|folder| tracing::field::display(folder.path().display())),
            "the node was dropped without `Node::shutdown`, so it runs and locks its folder until the program ends, which the other \
             nodes then count as a failure; keep the node, and call that method"
        );
        // The program may be ending now.
        if let Some(Err(error)) = self.disk.upgrade().map(|disk| disk.make_durable()) {
            tracing::error!(%error, "the last writes of the dropped node are not forced to disk");
        }
        let (node, folder) = (self.node.clone(), self.folder.clone());
        // A program may start a node only as a member that stores data, or keep only the handle of a log or of blobs.
        self.runtime.spawn(async move {
            let _has_ended = node.stopped().wait_for(Option::is_some).await.is_ok();
            if let Err(error) = companions.stop(&node).await {
                tracing::error!(%error, "the dropped node has not stopped cleanly");
            }
            drop(node);
            drop(folder);
        });
    }
}

impl Companions {
    /// Stops these and the node.
    pub(crate) async fn stop(mut self, node: &Node) -> Result<(), Error> {
        #[cfg(feature = "redis")]
        if let Some(port) = self.redis.take() {
            port.drain().await;
        }
        self.stopping.send_replace(true);
        // The node knows nothing of a request until its body has arrived.
        let answered = tokio::time::timeout(BODY_PATIENCE, self.http.join_next());
        let withdrawn = join_all(self.announcements.iter().map(|sources| sources.withdraw()));
        _ = tokio::join!(withdrawn, answered);
        node.shutdown().await?;
        #[cfg(feature = "telemetry")]
        if let Some(exporter) = self.exporter.take() {
            exporter.finish().await;
        }
        // The ports are free only once their tasks are gone.
        self.http.shutdown().await;
        self.tasks.shutdown().await;
        Ok(())
    }
}
