//! The reputation and the credits of the nodes.

use serde_json::Value;
use slipring_apps::blobs::{CREDITS_LOG, Ledger, standings};
use slipring_client::output::{explain, say};

use super::{Client, at, logs, plain, table};

impl Client {
    pub(crate) fn credits(&self, verify: bool) -> anyhow::Result<()> {
        let (mut shown, mut entries) = (self.ask_json("GET", "/v1/credits", None)?, 0);
        let has_rounds = at(&shown, "/at_ms") != 0;
        if verify && has_rounds {
            // The log may have grown since the answer, which must still be one of its states.
            let (mut ledger, mut is_found) = (Ledger::default(), false);
            logs::read_verified(self, CREDITS_LOG, &mut |entry| {
                ledger.verify(entries, entry).map_err(anyhow::Error::msg)?;
                is_found |= at(&shown, "/at_ms") == ledger.at_ms && is_same(&shown, &standings(&ledger));
                entries += 1;
                Ok(())
            })?;
            anyhow::ensure!(is_found, "the standings of the node are not those of the audit log");
            shown = standings(&ledger);
        }
        if self.is_json {
            shown
                .as_object_mut()
                .filter(|_| verify)
                .map(|fields| fields.insert("verified_entries".to_owned(), entries.into()));
            say!("{shown}");
            return Ok(());
        }
        if !has_rounds {
            explain!(
                "no audit has been logged yet; nodes audit each other once they keep blobs of more than 64 KiB"
            );
            return Ok(());
        }
        let mut table = table(&[
            "node",
            "reputation",
            "presence",
            "credits, GB-hours",
            "passed",
            "failed",
            "absent",
            "new shards",
        ]);
        for node in at(&shown, "/nodes").as_array().into_iter().flatten() {
            let number = |name| at(node, name).as_f64().unwrap_or(0.0);
            let scores = [
                format!("{:.4}", number("/reputation")),
                format!("{:.4}", number("/presence")),
                format!("{:.6}", number("/credits") / 1e9),
            ];
            let audits =
                ["/audits/passed", "/audits/failed", "/audits/absent"].map(|name| plain(at(node, name)));
            let trust = if at(node, "/is_trusted") == true { "yes" } else { "LAST CHOICE" };
            table.add_row(
                [format!("{:.8}", plain(at(node, "/id")))]
                    .into_iter()
                    .chain(scores)
                    .chain(audits)
                    .chain([trust.to_owned()]),
            );
        }
        say!("{table}");
        if verify {
            say!(
                "verified: these follow from all {entries} entries of the log {CREDITS_LOG}, which match its signed checkpoint"
            );
        }
        Ok(())
    }
}

/// Reading a fraction from JSON may change its last digit, so both take that way.
fn is_same(answer: &Value, computed: &Value) -> bool {
    serde_json::from_str::<Value>(&computed.to_string()).is_ok_and(|computed| computed == *answer)
}
