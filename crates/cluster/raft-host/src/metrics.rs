//! The metrics of shards.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) elections: Counter,
    pub(crate) ticks: Counter,
    pub(crate) job_messages: Counter,
    pub(crate) entries: Counter,
    pub(crate) entry_bytes: Counter,
    pub(crate) read_rounds: Counter,
    pub(crate) lease_reads: Counter,
    pub(crate) write_stalls: Counter,
    pub(crate) repeats: Counter,
    pub(crate) repeats_found: Counter,
    pub(crate) pages: Counter,
    pub(crate) page_bytes: Counter,
    pub(crate) migrated_bytes: Counter,
    pub(crate) comparisons: Counter,
    pub(crate) differences: Counter,
    pub(crate) lost_logs: Counter,
    pub(crate) invalid_messages: Counter,
    pub(crate) watches_gone: Counter,
    pub(crate) unproven_aborts: Counter,
    pub(crate) transactions: Counter,
    pub(crate) transaction_rounds: Counter,
    pub(crate) transaction_retries: Counter,
    pub(crate) transactions_settled: Counter,
    pub(crate) lock_waits: Counter,
    pub(crate) wounds: Counter,
    pub(crate) splits: Counter,
    pub(crate) replicas: Gauge,
    pub(crate) led: Gauge,
    pub(crate) leaderless: Gauge,
    pub(crate) filling: Gauge,
    pub(crate) sleeping: Gauge,
    pub(crate) clock_lag: Gauge,
}

impl Metrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let all = Self::default();
        for (name, help, counter) in [
            ("shard_elections", "Times that this node began to lead a shard", &all.elections),
            (
                "shard_ticks",
                "Rounds of work on the ready shards, each with at most one WAL append",
                &all.ticks,
            ),
            (
                "shard_job_messages",
                "Messages in which this node sent jobs to the leaders of shards",
                &all.job_messages,
            ),
            ("shard_entries", "Entries with changes that this node made as a leader", &all.entries),
            ("shard_entry_bytes", "Bytes of the changes and receipts in these entries", &all.entry_bytes),
            ("shard_read_rounds", "Times that this node asked a majority to confirm reads", &all.read_rounds),
            (
                "shard_lease_reads",
                "Requests that this node confirmed under a lease instead",
                &all.lease_reads,
            ),
            (
                "shard_write_stalls",
                "Turns in which writes waited for the removal of deleted or expired data",
                &all.write_stalls,
            ),
            ("shard_repeats", "Writes that this node sent again after an election", &all.repeats),
            (
                "shard_repeats_found",
                "Repeated writes that had run already, and got their first response",
                &all.repeats_found,
            ),
            ("shard_pages_fetched", "Pages of records that replicas fetched from their leaders", &all.pages),
            ("shard_fetched_bytes", "Bytes of these pages", &all.page_bytes),
            (
                "shard_migrated_bytes",
                "Bytes that this node moved into the present format as a leader",
                &all.migrated_bytes,
            ),
            ("shard_comparisons", "Ranges that replicas compared with their leaders", &all.comparisons),
            ("shard_differences", "Ranges or logs that differed, and are fetched again", &all.differences),
            (
                "shard_logs_lost",
                "Replicas that lost their log, and began again under a new id",
                &all.lost_logs,
            ),
            ("shard_messages_invalid", "Messages about shards that could not be read", &all.invalid_messages),
            ("shard_watches_refused", "Watches of a revision that has left the log", &all.watches_gone),
            (
                "shard_unproven_aborts",
                "Transactions that were aborted because the log no longer proves their watched keys unchanged",
                &all.unproven_aborts,
            ),
            (
                "shard_transactions",
                "Transactions across shards that this node ran for its clients",
                &all.transactions,
            ),
            (
                "shard_transaction_rounds",
                "Rounds in which they locked and fetched records",
                &all.transaction_rounds,
            ),
            (
                "shard_transaction_retries",
                "Times that they began again after a conflict or an election",
                &all.transaction_retries,
            ),
            (
                "shard_transactions_settled",
                "Transactions that a leader finished because their coordinator was silent",
                &all.transactions_settled,
            ),
            (
                "shard_lock_waits",
                "Jobs that waited for the locks of a transaction across shards",
                &all.lock_waits,
            ),
            ("shard_lock_wounds", "Transactions that lost their locks to an older request", &all.wounds),
            ("shard_splits", "Replicas on this node that have split in two", &all.splits),
        ] {
            registry.register(name, help, counter.clone());
        }
        for (name, help, gauge) in [
            ("shard_replicas", "Replicas of shards on this node", &all.replicas),
            ("shard_replicas_leading", "Those that lead", &all.led),
            ("shard_replicas_leaderless", "Those that vote and know no leader", &all.leaderless),
            ("shard_replicas_filling", "Those that still fetch records", &all.filling),
            (
                "shard_replicas_sleeping",
                "Those that are idle and share the heartbeat of their node",
                &all.sleeping,
            ),
            (
                "shard_clock_lag_seconds",
                "The most whole seconds by which a shard that this node leads is behind the agreed time",
                &all.clock_lag,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        all
    }
}
