//! Returns freed memory to the system after a peak of client requests.
//!
//! The allocator keeps freed memory until the next large allocation. An idle node makes none. So this task makes one
//! after the memory of clients has dropped.

use std::hint::black_box;
use std::time::Duration;

use slipring_node::ClientMemory;
use slipring_tasks::coarse_sleep;

/// The interval between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The smallest drop that starts the task.
const DROP_BYTES: usize = 16 * 1024 * 1024;
/// The size of the allocation. It is never written to, so it uses no memory.
const ASKED_BYTES: usize = 32 * 1024 * 1024;
/// The number of allocations. The allocator returns a part of the memory after each.
const ROUNDS: u32 = 8;

/// Returns freed memory until the process ends.
pub(crate) async fn run(memory: ClientMemory) {
    let mut rounds = 0;
    loop {
        coarse_sleep(INTERVAL).await;
        #[cfg(target_os = "linux")]
        crate::huge_pages::follow_heap();
        if memory.take_peak() >= memory.bytes() + DROP_BYTES {
            rounds = ROUNDS;
        }
        if rounds > 0 {
            rounds -= 1;
            drop(black_box(Vec::<u8>::with_capacity(ASKED_BYTES)));
        }
    }
}
