//! The global buckets in the status of a federation.

use serde_json::Value;
use slipring_client::output::{explain, say};

use super::{at, plain, table};

/// Expired values usually wait for two or three rounds of the purge. The status reports a wait from this length on.
const LONG_EXPIRY_WAIT_S: u64 = 300;

/// The compared copies of partitions, and all that must be compared. Buckets with a problem do not count, as they make no progress.
pub(super) fn progress(status: &Value) -> (u64, u64) {
    let sum = |field| {
        all(status)
            .iter()
            .filter(|lag| at(lag, "/problem").is_null())
            .filter_map(|lag| at(lag, field).as_u64())
            .sum()
    };
    (sum("/compared"), sum("/partitions"))
}

/// Prints the lag of each bucket towards each cluster, and the problems.
pub(super) fn tell(status: &Value) -> anyhow::Result<()> {
    if all(status).is_empty() {
        return Ok(());
    }
    let mut table = table(&["global bucket", "to cluster", "lag", "keys", "state"]);
    for lag in all(status) {
        let [compared, partitions] =
            ["/compared", "/partitions"].map(|field| at(lag, field).as_u64().unwrap_or(0));
        let state = match (100 * compared).checked_div(partitions) {
            _ if !at(lag, "/problem").is_null() => "BLOCKED".to_owned(),
            Some(percent) => format!("compares, {percent} %"),
            None => "sends".to_owned(),
        };
        let seconds = format!("{:.3} s", at(lag, "/lag_seconds").as_f64().unwrap_or(0.0));
        table.add_row([
            plain(at(lag, "/bucket")),
            title(status, lag),
            seconds,
            plain(at(lag, "/lag_keys")),
            state,
        ]);
    }
    say!("{table}");
    let mut clocks = std::collections::BTreeMap::new();
    for lag in all(status) {
        let (bucket, cluster) = (plain(at(lag, "/bucket")), title(status, lag));
        if let Some(problem) = at(lag, "/problem").as_str() {
            explain!("bucket {bucket}, cluster {cluster}: {problem}");
        }
        if at(lag, "/holds_up_purge") == true {
            explain!(
                "the tombstones of bucket {bucket} wait for cluster {cluster}: repair it, or remove it from the federation"
            );
        }
        clocks.extend(at(lag, "/clock_ahead_ms").as_i64().filter(|ms| *ms != 0).map(|ms| (cluster, ms)));
    }
    for (cluster, ms) in clocks {
        let (seconds, side) = (ms.unsigned_abs() / 1_000, if ms > 0 { "behind" } else { "ahead" });
        explain!(
            "the clocks of cluster {cluster} are {seconds} s {side}, so values expire at different times: synchronise the clocks"
        );
    }
    Ok(())
}

/// Prints the buckets whose expired values have kept their space for long.
pub(super) fn tell_expiry_waits(status: &Value) -> anyhow::Result<()> {
    for (bucket, seconds) in at(status, "/expiry_wait_seconds").as_object().into_iter().flatten() {
        if let Some(seconds @ LONG_EXPIRY_WAIT_S..) = seconds.as_u64() {
            explain!(
                "expired values of bucket {bucket} have kept their space for {seconds} s, because another cluster may have \
                 renewed them: check that all clusters and their nodes are up, and that their clocks agree"
            );
        }
    }
    Ok(())
}

fn all(status: &Value) -> &[Value] {
    at(status, "/global_buckets").as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The region of the other cluster, or else the beginning of its id.
fn title(status: &Value, lag: &Value) -> String {
    let mut clusters = at(status, "/clusters").as_array().into_iter().flatten();
    let cluster =
        clusters.find(|cluster| at(cluster, "/member") == at(lag, "/member")).unwrap_or(&Value::Null);
    let region = at(cluster, "/region").as_str().filter(|region| !region.is_empty());
    region.map_or_else(|| format!("{:.8}", plain(at(cluster, "/id"))), str::to_owned)
}
