//! Confirms the elements that blocking pops have delivered, so that no later pop repeats them.

use super::Session;
use crate::executor::EXECUTOR;
use crate::executor::message::{Request, Task, Unsent};

impl Session {
    /// Call it once the socket has taken all replies.
    ///
    /// The connection waits for it. So a node that stops in the usual way causes no second delivery.
    pub(crate) async fn confirm_delivery(&mut self) {
        for (bucket, Unsent { hash, field }) in std::mem::take(&mut self.unsent) {
            let words = ["hdel".into(), hash.clone(), field].into();
            let request = Request { task: Task::PLAIN_COMMAND, words, is_resp3: false, is_read: false };
            // If this write fails, the worker's own record of the job may have failed too. So the element must return.
            if self.node.call(&EXECUTOR, bucket, hash, vec![request], self.choices.options).await.is_err() {
                return;
            }
        }
    }
}
