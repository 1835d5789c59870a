//! A short step back for a task.

use std::future::poll_fn;
use std::task::Poll;

/// Lets the other branches of this task run once, and the tasks of this thread that are ready now.
///
/// Unlike [`tokio::task::yield_now`], it does not wait until the runtime has asked the system for more events.
pub async fn let_others_run() {
    let mut have_run = false;
    poll_fn(|context| {
        if have_run {
            return Poll::Ready(());
        }
        have_run = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
