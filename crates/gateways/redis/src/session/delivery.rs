//! Confirms the elements that blocking pops have delivered, so that no later pop repeats them.

use super::Session;
use crate::executor::message::{Request, Task, Unsent};
use crate::executor::{EXECUTOR, RETRY_INTERVAL};

/// If all attempts fail, the element is delivered twice.
const ATTEMPTS: usize = 3;

impl Session {
    /// Call it once the socket has taken all replies.
    ///
    /// The connection waits for it. So a node that stops in the usual way causes no second delivery.
    pub(crate) async fn confirm_delivery(&mut self) {
        for (bucket, Unsent { hash, field }) in std::mem::take(&mut self.unsent) {
            let words = ["hdel".into(), hash.clone(), field].into();
            let request = Request { task: Task::PLAIN_COMMAND, words, is_resp3: false, is_read: false };
            for _ in 0..ATTEMPTS {
                let requests = vec![request.clone()];
                if self
                    .node
                    .call(&EXECUTOR, bucket, hash.clone(), requests, self.choices.options)
                    .await
                    .is_ok()
                {
                    break;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
