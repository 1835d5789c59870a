//! The reputation of the nodes, and the credits of all accounts.

use anyhow::{Context, ensure};
use clap::Subcommand;
use serde_json::{Value, json};
use slipring_apps::blobs::{Book, BookAudit, CREDITS_LOG, Ledger, TRANSFERS_LOG, standings};
use slipring_client::output::{explain, say};

use super::{Client, at, logs, plain, table};

const BALANCES: &str = "/v1/credits/balances";

#[derive(Subcommand)]
pub(crate) enum CreditsCommand {
    /// Show the accounts that have credits.
    Balances,
    /// Pay credits from an account that you own. An account is user:NAME or node:ID.
    Transfer {
        /// The credits, in byte-hours.
        amount: u64,
        /// The receiving account.
        #[arg(long, value_name = "ACCOUNT")]
        to: String,
        /// The paying account. Default: that of your user.
        #[arg(long, value_name = "ACCOUNT")]
        from: Option<String>,
        /// A second transfer from the account with this id does nothing. Default: a random id.
        #[arg(long, value_name = "ID")]
        id: Option<String>,
    },
}

impl CreditsCommand {
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<()> {
        let Self::Transfer { amount, to, from, id } = self else {
            return client.show_balances(&client.ask_json("GET", BALANCES, None)?);
        };
        let id = id.unwrap_or_else(|| format!("{:032x}", fastrand::u128(..)));
        let body = json!({ "id": id, "from": from, "to": to, "amount": amount }).to_string();
        let advice = || format!("the transfer is not confirmed; to pay only once, repeat it with --id {id}");
        let answer =
            client.ask_with_json("POST", "/v1/credits/transfers", body.as_bytes()).with_context(advice)?;
        let done = if answer.status >= 500 { answer.json().with_context(advice)? } else { answer.json()? };
        if client.is_json {
            say!("{done}");
        } else {
            let [index, from, to] = ["/index", "/from", "/to"].map(|field| plain(at(&done, field)));
            let repeat = if at(&done, "/is_repeat") == true { " was already made" } else { "" };
            say!("transfer {index}{repeat}: {amount} credits from {from} to {to}");
        }
        Ok(())
    }
}

/// The state at the end of both logs.
#[derive(Default)]
struct Verified {
    ledger: Ledger,
    rounds: u64,
    book: Book,
}

impl Client {
    /// The logs may have grown since the answers of the node, which must still be among their states.
    fn verify_credits(&self, shown: &Value) -> anyhow::Result<Verified> {
        let claimed = self.ask_json("GET", BALANCES, None)?;
        let transfers = at(&claimed, "/transfers").as_u64().unwrap_or(0);
        let mut audit = BookAudit::default();
        let mut book = Book::default();
        if transfers > 0 || self.ask("GET", &format!("/v1/logs/{TRANSFERS_LOG}"), None)?.status == 200 {
            logs::read_verified(self, TRANSFERS_LOG, &mut |entry| {
                let next = audit.add_transfer(entry).map_err(anyhow::Error::msg)?;
                if next.transfers() == transfers {
                    book = next.clone();
                }
                Ok(())
            })?;
        }
        let mut ledger = Ledger::default();
        let mut rounds = 0;
        let mut has_standings = false;
        let mut has_balances = false;
        logs::read_verified(self, CREDITS_LOG, &mut |entry| {
            ledger.verify(rounds, entry).map_err(anyhow::Error::msg)?;
            rounds += 1;
            audit.add_round(rounds, &ledger);
            has_standings |= at(shown, "/at_ms") == ledger.at_ms && is_same(shown, &standings(&ledger));
            has_balances |= at(&claimed, "/rounds") == rounds
                && *at(&claimed, "/balances") == json!(book.balances(&ledger));
            Ok(())
        })?;
        ensure!(has_standings, "the standings of the node are not those of the audit log");
        ensure!(
            has_balances && book.transfers() == transfers,
            "the balances of the node are not those of the audit logs"
        );
        Ok(Verified { ledger, rounds, book: audit.finish().map_err(anyhow::Error::msg)? })
    }

    fn show_balances(&self, answer: &Value) -> anyhow::Result<()> {
        let mut table = table(&["account", "balance, byte-hours"]);
        for (account, balance) in at(answer, "/balances").as_object().into_iter().flatten() {
            table.add_row([account.clone(), balance.to_string()]);
        }
        self.show(answer, &table)
    }

    pub(crate) fn credits(&self, verify: bool) -> anyhow::Result<()> {
        let mut shown = self.ask_json("GET", "/v1/credits", None)?;
        let has_rounds = at(&shown, "/at_ms") != 0;
        let Verified { ledger, rounds, book } =
            if verify && has_rounds { self.verify_credits(&shown)? } else { Verified::default() };
        let transfers = book.transfers();
        if verify {
            shown = standings(&ledger);
            let fields = shown.as_object_mut().expect("standings are an object");
            fields.insert("balances".to_owned(), json!(book.balances(&ledger)));
            fields.insert("verified_entries".to_owned(), rounds.into());
            fields.insert("verified_transfers".to_owned(), transfers.into());
        }
        if self.is_json {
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
            self.show_balances(&shown)?;
            say!(
                "verified: these follow from all {rounds} entries of the log {CREDITS_LOG} and {transfers} of {TRANSFERS_LOG}, which match their signed checkpoints"
            );
        }
        Ok(())
    }
}

/// Reading a fraction from JSON may change its last digit, so both take that way.
fn is_same(answer: &Value, computed: &Value) -> bool {
    serde_json::from_str::<Value>(&computed.to_string()).is_ok_and(|computed| computed == *answer)
}
