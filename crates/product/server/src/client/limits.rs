//! The command `slipring limit`.

use serde_json::{Value, json};
use slipring_client::output::say;

use super::{Client, at, escape};

/// The key and the rule of a limit.
#[derive(clap::Args)]
pub(crate) struct Limit {
    /// The key, such as login/ada.
    key: String,
    /// The requests in each period, such as 100/min or 5/10s.
    #[arg(long, required_unless_present = "reset")]
    rate: Option<String>,
    /// The most requests at once. By default, those of one period.
    #[arg(long, conflicts_with = "window")]
    burst: Option<u64>,
    /// Use a sliding window: no span of one period has more requests than the rate.
    #[arg(long)]
    window: bool,
    /// The number of requests to count. A negative number returns requests.
    #[arg(long, default_value_t = 1, allow_negative_numbers = true)]
    take: i64,
    /// Count nothing, and check whether a request would be allowed.
    #[arg(long, conflicts_with = "take")]
    peek: bool,
    /// Let requests pass if too few replicas can be reached.
    #[arg(long)]
    fail_open: bool,
    /// Forget all requests of the key.
    #[arg(long, conflicts_with_all = ["rate", "burst", "window", "take", "peek", "fail_open"])]
    reset: bool,
}

impl Client {
    /// Counts requests. Returns whether they are allowed.
    pub(crate) fn limit(&self, limit: &Limit) -> anyhow::Result<bool> {
        let path = format!("/v1/limits/{}", escape(&limit.key));
        if limit.reset {
            return self.done(&self.ask("DELETE", &path, None)?).map(|()| true);
        }
        let mut question = json!({
            "rate": limit.rate,
            "algorithm": if limit.window { "window" } else { "bucket" },
            "take": if limit.peek { 0 } else { limit.take },
            "fail_open": limit.fail_open,
        });
        if let (Some(burst), Some(fields)) = (limit.burst, question.as_object_mut()) {
            fields.insert("burst".to_owned(), burst.into());
        }
        let answer = self.ask_json("POST", &path, Some(question.to_string().as_bytes()))?;
        let has_room = !limit.peek || at(&answer, "/remaining") != &Value::from(0);
        let is_allowed = at(&answer, "/allowed") == &Value::Bool(true) && has_room;
        if self.is_json {
            say!("{answer}");
        } else {
            say!("{}", sentence(&answer, is_allowed));
        }
        Ok(is_allowed)
    }
}

fn sentence(answer: &Value, is_allowed: bool) -> String {
    let seconds = |name| at(answer, name).as_u64().map(|ms| format!("{}.{:03} s", ms / 1_000, ms % 1_000));
    let (remaining, limit) = (at(answer, "/remaining"), at(answer, "/limit"));
    let word = if is_allowed { "allowed" } else { "refused" };
    let retry = seconds("/retry_after_ms").map(|time| format!("; try again in {time}")).unwrap_or_default();
    let by = match at(answer, "/decided_by").as_str() {
        Some("quorum") | None => "",
        Some("one_replica") => "; too few replicas answered, so one decided alone",
        Some(_) => "; no replica answered in time",
    };
    format!("{word}: {remaining} of {limit} remain{retry}{by}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_the_time_to_wait() {
        let answer = json!({ "remaining": 0, "limit": 5, "retry_after_ms": 1_250, "decided_by": "quorum" });
        assert_eq!(sentence(&answer, false), "refused: 0 of 5 remain; try again in 1.250 s");
        let answer =
            json!({ "remaining": 4, "limit": 5, "retry_after_ms": null, "decided_by": "one_replica" });
        assert!(sentence(&answer, true).starts_with("allowed: 4 of 5 remain; too few"));
    }
}
