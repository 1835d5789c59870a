//! Typed state for each key, with an alarm and an outbox: implement [`Entity`], pass it to [`Builder::entity`], and call it through
//! [`Node::entities`].
//!
//! This module uses only the public interface of [`service`](crate::service).

mod context;
mod handle;
mod service;
mod state;

use serde::Serialize;
use serde::de::DeserializeOwned;

#[cfg(doc)]
use crate::{Builder, Node};
pub use context::EntityContext;
pub use handle::Entities;
pub use service::{EntityRequest, EntityResponse, EntityService};

/// The state of one key, and the code that runs where that state is. A key without a state has the default.
///
/// The calls on one key run one after the other, on the leader of its shard. They must be deterministic and quick, and act only through
/// their context: a call may run several times, though only one run takes effect. After a panic, nothing is changed.
///
/// ```
/// use serde::{Deserialize, Serialize};
/// use slipring_core::prelude::*;
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Cart(Vec<String>);
///
/// impl Entity for Cart {
///     const NAME: &'static str = "carts";
///     type Query = ();
///     type Answer = Vec<String>;
///     type Command = String;
///     type Reply = ();
///
///     fn read(&self, (): ()) -> Vec<String> {
///         self.0.clone()
///     }
///
///     fn write(&mut self, item: String, context: &mut EntityContext) {
///         self.0.push(item);
///         context.wake_at(context.now() + std::time::Duration::from_secs(3_600));
///     }
///
///     fn wake(&mut self, context: &mut EntityContext) {
///         context.enqueue("abandoned-carts", context.key().clone());
///         context.delete();
///     }
/// }
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::in_memory().entity::<Cart>().start().await?;
/// let carts = node.entities::<Cart>().await?;
/// carts.write("ada", "tea".to_owned()).await?;
/// assert_eq!(carts.read("ada", ()).await?, ["tea"]);
/// # Ok(node.shutdown().await?)
/// # }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
pub trait Entity: Default + Serialize + DeserializeOwned + 'static {
    /// The name of its service and of its bucket.
    const NAME: &'static str;

    /// As [`Service::VERSION`](crate::service::Service::VERSION). Also raise it to remove a field of the state: a stored field that the
    /// type lacks is kept, unless a lower version has written it.
    const VERSION: u32 = 0;

    /// As [`Service::MIN_VERSION`](crate::service::Service::MIN_VERSION).
    const MIN_VERSION: u32 = 0;

    /// The size to which the encoded state may grow, at most 32 MiB. Each call decodes all of it.
    const STATE_BYTES_MAX: usize = 1024 * 1024;

    /// The argument of [`read`](Self::read).
    type Query: Serialize + DeserializeOwned + Clone + Send + Sync + 'static;
    /// The result of [`read`](Self::read).
    type Answer: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The argument of [`write`](Self::write).
    type Command: Serialize + DeserializeOwned + Clone + Send + Sync + 'static;
    /// The result of [`write`](Self::write).
    type Reply: Serialize + DeserializeOwned + Send + Sync + 'static;

    /// Answers a query. It sees every acknowledged write.
    fn read(&self, query: Self::Query) -> Self::Answer;

    /// Runs a command. The new state is committed together with all that it asks of `context`, whatever the reply is.
    fn write(&mut self, command: Self::Command, context: &mut EntityContext) -> Self::Reply;

    /// Runs when the alarm is due, and ends it. After a panic, the alarm stays, and runs again after a backoff.
    fn wake(&mut self, context: &mut EntityContext) {
        let _ = context;
    }
}
