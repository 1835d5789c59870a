//! All hard limits. Configuration can lower some of them and raise none.

/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// The longest subkey, in bytes.
pub const SUBKEY_BYTES_MAX: usize = 4 * 1024;
/// The longest name of a record, in bytes: a key in which every third byte is escaped, a separator and a subkey.
pub const RECORD_NAME_BYTES_MAX: usize = KEY_BYTES_MAX * 4 / 3 + 14 + SUBKEY_BYTES_MAX;
/// The length of a bucket's `together`, with all its patterns.
pub const TOGETHER_BYTES_MAX: usize = 1024;
/// The largest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The largest published message, in bytes.
pub const PUBLISHED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The longest bucket name, in bytes.
pub const BUCKET_NAME_BYTES_MAX: usize = 64;
/// The most copies of one key.
pub const REPLICAS_MAX: u8 = 7;
/// The most bits of a position that name its partition.
pub const PARTITION_BITS_MAX: u8 = 14;
/// The most siblings in one cell. At the limit, a blind write still replaces the siblings it has seen.
pub const SIBLINGS_MAX: usize = 64;
/// The largest cell, in bytes. It contains all concurrent values of a key, and the disk engine stores it as one record.
pub const CELL_BYTES_MAX: usize = 2047 * 1024 * 1024;
/// The largest message without a cell of many siblings, in bytes. Leaves room for one value of maximum size and its cell.
pub const FRAME_BYTES_MAX: usize = 96 * 1024 * 1024;
/// The largest frame between peers, in bytes. Leaves room for the largest cell.
pub const CELL_FRAME_BYTES_MAX: usize = CELL_BYTES_MAX + FRAME_BYTES_MAX;
/// The most bytes that a transaction may change, and the most bytes of its replies. Its cells travel in one frame.
pub const TRANSACTION_BYTES_MAX: usize = 80 * 1024 * 1024;
/// The most bytes of replies to a command for collections, or to a script.
pub const RESPONSE_BYTES_MAX: usize = 72 * 1024 * 1024;
/// The most bytes that a node gathers in one message, if it can send the rest later.
pub const GATHERED_BYTES_MAX: usize = 20 * 1024 * 1024;
/// The most cells that a search of a key finds.
pub const SEARCH_CELLS_MAX: usize = 10_000;
/// The most requests in one transaction. It keeps other requests on its partition waiting.
pub const TRANSACTION_REQUESTS_MAX: usize = 4096;
/// The most messages in one frame.
pub const FRAME_MESSAGES_MAX: usize = 4096;
/// The most messages queued for one peer. Beyond it, senders get an `Overloaded` error.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 64 * 1024;
/// The most bytes queued for one peer. Beyond it, senders get an `Overloaded` error.
pub const PEER_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The most connections to the peer port from nodes that are not members or have not proven their id yet.
pub const UNPROVEN_CONNECTIONS_MAX: usize = 256;
/// The most bytes that such a connection may send before it has proven an id.
pub const UNPROVEN_BYTES_MAX: u64 = 16 * 1024;
/// The most bytes that it may send after that, while it is not a member's.
pub const GUEST_BYTES_MAX: u64 = 256 * 1024;
/// The number of its clients' requests that a node may have under way with other nodes before it slows down pipelines. Even a
/// node that does only 3,000 requests a second still answers these within the default time limit.
pub const REQUESTS_UNSLOWED_MAX: usize = 4 * 1024;
/// The most client requests that one node coordinates at a time, with those of other nodes.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 64 * 1024;
/// The most requests that run together in one batch, and the most keys in one message of a batch.
pub const BATCH_REQUESTS_MAX: usize = 128;
/// A request or a cell with more bytes runs and travels alone.
pub const BATCH_ITEM_BYTES_MAX: usize = 16 * 1024;
/// The most pipelined commands of one connection that wait for their replies.
pub const PIPELINE_IN_FLIGHT_MAX: usize = 1024;
/// The most arguments of one Redis command.
pub const COMMAND_ARGUMENTS_MAX: usize = 1024 * 1024;
/// The most bytes of one Redis command, and of the commands that one connection queues for `EXEC`.
pub const COMMAND_BYTES_MAX: usize = 96 * 1024 * 1024;
/// The longest pattern for matching keys and names, in bytes.
pub const PATTERN_BYTES_MAX: usize = 4 * 1024;
/// The longest inline Redis command, in bytes.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;
/// The most reply bytes that wait on one connection. Beyond it, the node stops reading that connection's
/// commands.
pub const REPLY_BYTES_MAX: usize = 1024 * 1024;
/// The most client connections that one node accepts on each port.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Further connections that the HTTP port accepts for health checks alone.
pub const HTTP_RESERVE_CONNECTIONS: usize = 16;
/// The most connections from other nodes: per node one as a peer and one for single questions.
pub const PEER_CONNECTIONS_MAX: usize = 2 * NODES_MAX;
/// The most concurrent requests on one HTTP/2 connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 100;
/// The default for the bytes that clients may have in flight on one node.
pub const CLIENT_MEMORY_BYTES_DEFAULT: usize = 512 * 1024 * 1024;
/// The minimum for that setting. A value needs up to four times its size.
pub const CLIENT_MEMORY_BYTES_MIN: usize = 64 * 1024 * 1024;
/// The default time limit of a script, in milliseconds.
pub const SCRIPT_TIMEOUT_MS_DEFAULT: u64 = 30_000;
/// The highest time limit of a script, in milliseconds.
pub const SCRIPT_TIMEOUT_MS_MAX: u64 = 3_600_000;
/// The most runs of one write. A write runs again if a replica holds a later value that the coordinator had
/// not seen.
pub const WRITE_RUNS_MAX: u8 = 8;
/// The most hints for one absent replica. Beyond it, the exchange repairs the replica.
pub const HINTS_PER_TARGET_MAX: usize = 1_000_000;
/// The most records in one page of a scan or an exchange.
pub const PAGE_RECORDS_MAX: usize = 1024;
/// The most keys that a client can request in one page of a scan.
pub const SCAN_KEYS_MAX: usize = 65_536;
/// The most records that a scan reads from a partition before it yields its thread.
pub const SCAN_PIECE_RECORDS: usize = 256;
/// The bytes that a scan reads from a partition before it yields, and the key bytes of one page. The last
/// record may exceed it.
pub const SCAN_PIECE_BYTES: usize = 1024 * 1024;
/// The most voters in the layout group.
pub const LAYOUT_VOTERS_MAX: usize = 5;
/// The most tokens to join that a cluster keeps.
pub const TOKENS_MAX: usize = 1000;
/// The most buckets in one cluster.
pub const BUCKETS_MAX: usize = 256;
/// The most nodes in one cluster.
pub const NODES_MAX: usize = 1000;
/// The largest weight of a node, relative to the others.
pub const WEIGHT_MAX: u32 = 1_000_000;
/// The longest name of a zone, in bytes.
pub const ZONE_BYTES_MAX: usize = 64;

/// The least memory of a bucket that evicts keys.
pub const CACHE_BYTES_MIN: u64 = 1024 * 1024;
/// The most shards of one strong bucket.
pub const BUCKET_SHARDS_MAX: u8 = 64;
/// The most shards of all strong buckets of a cluster together.
pub const SHARDS_MAX: usize = 512;
/// The size above which the shards of a bucket with `shards=auto` split, unless it sets `shard_bytes`.
pub const SHARD_BYTES_DEFAULT: u64 = 1 << 30;
/// The least `shard_bytes`.
pub const SHARD_BYTES_MIN: u64 = 4096;
/// The bytes of past changes that a strong bucket keeps for watchers and returning replicas. Its shards divide them.
pub const SHARD_LOG_BYTES: u64 = 64 * 1024 * 1024;
/// The most entries with such changes. One entry has all writes that arrived together.
pub const SHARD_LOG_ENTRIES: u64 = 100_000;
/// The most values in the conflict journal of one node, on its disk and again in its memory.
pub const CONFLICTS_MAX: usize = 50_000;
/// The most bytes of those values on its disk.
pub const CONFLICT_DISK_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The most bytes of those values in its memory, for buckets in memory.
pub const CONFLICT_MEMORY_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The time for which the journal keeps a value, in milliseconds.
pub const CONFLICT_KEPT_MS: u64 = 7 * 24 * 3_600_000;
