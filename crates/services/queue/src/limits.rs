//! The limits and the defaults of queues.

use slipring_model::limits::TRANSACTION_BYTES_MAX;

/// The largest body of a message, in bytes.
pub const BODY_BYTES_MAX: usize = 128 * 1024;
/// The most messages or receipts in one request.
pub const BATCH_MAX: usize = 128;
/// The most bytes of bodies that one receive returns. gRPC clients refuse a response above 4 MiB by default.
pub const RECEIVE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The most messages in a queue, with its dead letters. A node with the least permitted memory can still search them.
pub const MESSAGES_MAX: u64 = 450_000;
/// The longest id of a message, in bytes.
pub const ID_BYTES_MAX: usize = 128;
/// The time after a send during which its id is a duplicate although the message was acknowledged, in milliseconds.
pub const DUPLICATE_WINDOW_MS: u64 = 10 * 60_000;
/// The protocol version from which all members know the requests of outboxes.
pub const OUTBOX_LEVEL: u8 = 15;
/// The longest delay, in milliseconds.
pub const DELAY_MS_MAX: u64 = 365 * 24 * 3_600_000;
/// The longest lease, in milliseconds.
pub const LEASE_MS_MAX: u64 = 24 * 3_600_000;
/// The length of a lease if a client names none, in milliseconds.
pub const LEASE_MS_DEFAULT: u64 = 30_000;
/// The attempts of a message if its sender names none.
pub const ATTEMPTS_DEFAULT: u32 = 5;

// A request cannot see the sizes of its cells before it reads them. So the largest batch of the largest messages must fit,
// with room for the cells that a search reads ahead. Otherwise such messages would block their queue.
const _: () = assert!((BATCH_MAX + 16) * (BODY_BYTES_MAX + 8 * 1024) <= TRANSACTION_BYTES_MAX);
const _: () = assert!(BODY_BYTES_MAX <= RECEIVE_BYTES_MAX);
