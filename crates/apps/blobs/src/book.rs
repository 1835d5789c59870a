//! The balances of all accounts: a pure function of the audit rounds and of the transfers, each in their own log.
//!
//! A node earns credits without an entry in the log of transfers. So a transfer names the earnings that it relies on, and their round.
//!
//! Invariant: the balances add up to the counted earnings, and none is below zero.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

use crate::ledger::Ledger;

/// The name of the audit log with the transfers.
pub const TRANSFERS_LOG: &str = "_transfers";
pub(crate) const NODE_PREFIX: &str = "node:";
pub(crate) const USER_PREFIX: &str = "user:";
/// Each transfer stores all balances again.
const ACCOUNTS_MAX: usize = 4096;

/// One entry of the log of transfers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "transfer")]
pub struct Transfer {
    /// Its index in that log.
    pub index: u64,
    /// The id that its client has chosen. No other transfer from the account has it.
    pub id: String,
    /// The account that pays.
    pub from: String,
    /// The account that receives.
    pub to: String,
    /// The credits, in byte-hours.
    pub amount: u64,
    /// The size of the log of rounds at that time.
    pub rounds: u64,
    /// All that the paying account had earned in those rounds.
    pub earned: u64,
    /// The user that has asked for it.
    pub user: Option<String>,
    /// Its Unix millisecond.
    pub at_ms: u64,
}

/// The state after some transfers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Book {
    accounts: BTreeMap<String, Account>,
    pub(crate) last: Option<Transfer>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Account {
    balance: u64,
    /// The earnings that the balance has received so far.
    counted: u64,
}

impl Account {
    /// An older round may show less than was counted, and a node that has left shows nothing.
    fn with_earnings(self, earned: u64) -> Self {
        let counted = self.counted.max(earned);
        Self { balance: self.balance.saturating_add(counted - self.counted), counted }
    }
}

impl Book {
    /// The number of its transfers.
    #[must_use]
    pub fn transfers(&self) -> u64 {
        self.last.as_ref().map_or(0, |last| last.index + 1)
    }

    /// All that an account has earned by audits.
    #[must_use]
    pub fn earnings(account: &str, ledger: &Ledger) -> u64 {
        let node = account.strip_prefix(NODE_PREFIX).and_then(|id| id.parse::<NodeId>().ok());
        node.and_then(|node| ledger.nodes.get(&node)).map_or(0, |standing| standing.credits)
    }

    /// The balances above zero, with the earnings in a ledger.
    #[must_use]
    pub fn balances(&self, ledger: &Ledger) -> BTreeMap<String, u64> {
        let mut accounts = self.accounts.clone();
        for (node, standing) in &ledger.nodes {
            let account = accounts.entry(format!("{NODE_PREFIX}{node}")).or_default();
            *account = account.with_earnings(standing.credits);
        }
        accounts.retain(|_, account| account.balance > 0);
        accounts.into_iter().map(|(name, account)| (name, account.balance)).collect()
    }

    /// Takes the next transfer. The caller must check its id and its earnings.
    ///
    /// # Errors
    /// The reason why the transfer is impossible. The book is unchanged then.
    pub fn apply(&mut self, transfer: &Transfer) -> Result<(), String> {
        let Transfer { index, from, to, amount, earned, .. } = transfer;
        if *index != self.transfers() || from == to || *amount == 0 {
            return Err("the transfer is malformed".to_owned());
        }
        let account = |name: &str| self.accounts.get(name).copied().unwrap_or_default();
        let mut payer = account(from).with_earnings(*earned);
        let mut payee = account(to);
        let available = payer.balance;
        payer.balance =
            available.checked_sub(*amount).ok_or_else(|| format!("{from} has only {available} credits"))?;
        payee.balance =
            payee.balance.checked_add(*amount).ok_or_else(|| format!("{to} cannot hold so many credits"))?;
        if self.accounts.len() >= ACCOUNTS_MAX && !self.accounts.contains_key(to) {
            return Err(format!("at most {ACCOUNTS_MAX} accounts can have credits"));
        }
        self.accounts.insert(to.clone(), payee);
        if payer == Account::default() {
            self.accounts.remove(from);
        } else {
            self.accounts.insert(from.clone(), payer);
        }
        self.last = Some(transfer.clone());
        Ok(())
    }
}

/// Checks the log of transfers against the log of rounds.
#[derive(Default)]
pub struct BookAudit {
    book: Book,
    ids: BTreeSet<(String, String)>,
    /// The earnings of accounts that transfers rely on, by the size of the log of rounds.
    claims: BTreeMap<u64, BTreeSet<(String, u64)>>,
}

impl BookAudit {
    /// Takes the next entry of the log of transfers, and returns the state after it.
    ///
    /// # Errors
    /// It overdraws an account, or repeats a transfer.
    pub fn add_transfer(&mut self, entry: &[u8]) -> Result<&Book, String> {
        let index = self.book.transfers();
        let transfer: Transfer = serde_json::from_slice(entry)
            .map_err(|_| format!("transfer {index} is of another release, or damaged"))?;
        if !self.ids.insert((transfer.from.clone(), transfer.id.clone())) {
            return Err(format!("transfer {index} repeats an earlier one"));
        }
        self.book.apply(&transfer).map_err(|problem| format!("transfer {index} is invalid: {problem}"))?;
        if transfer.earned > 0 {
            self.claims.entry(transfer.rounds).or_default().insert((transfer.from, transfer.earned));
        }
        Ok(&self.book)
    }

    /// After all transfers: takes the standings at each size of the log of rounds.
    pub fn add_round(&mut self, rounds: u64, ledger: &Ledger) {
        if let Some(claims) = self.claims.get_mut(&rounds) {
            claims.retain(|(account, earned)| Book::earnings(account, ledger) != *earned);
        }
    }

    /// Ends the check, and returns the last state.
    ///
    /// # Errors
    /// A transfer relies on earnings that no round confirms.
    pub fn finish(self) -> Result<Book, String> {
        match self.claims.values().flatten().next() {
            Some((account, earned)) => {
                Err(format!("no audit confirms that {account} has earned {earned} credits"))
            }
            None => Ok(self.book),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::{Standing, Tally};

    const NODE: NodeId = NodeId([1; 32]);

    fn ledger(credits: u64) -> Ledger {
        let standing = Standing { reputation: 0, presence: 0, credits, audits: Tally::default() };
        Ledger { at_ms: 1, nodes: [(NODE, standing)].into() }
    }

    fn payment(index: u64, amount: u64, earned: u64) -> Transfer {
        let from = format!("node:{NODE}");
        Transfer {
            index,
            id: index.to_string(),
            from,
            to: "user:ada".to_owned(),
            amount,
            rounds: 1,
            earned,
            ..Transfer::default()
        }
    }

    #[test]
    fn earnings_count_once_in_any_order_of_rounds() {
        let mut book = Book::default();
        assert_eq!(book.apply(&payment(0, 60, 100)), Ok(()));
        assert_eq!(book.apply(&payment(1, 30, 50)), Ok(()));
        let before = book.clone();
        assert!(book.apply(&payment(2, 11, 100)).is_err());
        assert_eq!(book, before);
        assert!(book.balances(&ledger(105)).into_values().eq([15, 90]));
        assert!(book.balances(&Ledger::default()).into_values().eq([10, 90]));
    }

    #[test]
    fn audit_finds_overdrafts_repeats_and_invented_earnings() {
        let audit = |second: Transfer| {
            let mut audit = BookAudit::default();
            for transfer in [payment(0, 50, 100), second] {
                audit.add_transfer(&serde_json::to_vec(&transfer).expect("plain data"))?;
            }
            audit.add_round(1, &ledger(100));
            audit.finish().map(drop)
        };
        let sound = payment(1, 50, 100);
        assert_eq!(audit(sound.clone()), Ok(()));
        for (forged, problem) in [
            (payment(1, 51, 100), "has only 50"),
            (payment(1, 51, 101), "no audit confirms"),
            (payment(2, 50, 100), "malformed"),
            (Transfer { rounds: 2, ..sound.clone() }, "no audit confirms"),
            (Transfer { to: sound.from.clone(), ..sound.clone() }, "malformed"),
            (Transfer { id: "0".to_owned(), ..sound }, "repeats"),
        ] {
            assert!(audit(forged).is_err_and(|found| found.contains(problem)), "{problem}");
        }
    }
}
