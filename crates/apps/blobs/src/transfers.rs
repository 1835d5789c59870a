//! Transfers of credits. Any node makes one, by a compare-and-set of the book that also appends the entry.
//!
//! Invariant: each transfer is the last one in the book, or has a receipt under its id. So a repeat always finds it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slipring_logs::{Log, Logs, SystemNote};
use slipring_model::{Error, ErrorKind, NodeId};
use slipring_node::accounts::{DEFAULT_USER, Right, check, current_caller, is_user_name};
use slipring_tasks::Boxed;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::book::{Book, NODE_PREFIX, TRANSFERS_LOG, Transfer, USER_PREFIX};
use crate::credits;
use crate::host::BlobHost;

const BOOK: &str = "book";
const ID_BYTES_MAX: usize = 128;
/// The time that a transfer waits for the others.
const PATIENCE: Duration = Duration::from_secs(5);
const BACKOFF_MS_MAX: u64 = 20;

/// The accounts of credits, for clients.
pub struct Accounts {
    host: Arc<BlobHost>,
    /// The transfers of one node take turns, because all but one would lose the compare-and-set.
    turn: Mutex<()>,
}

/// The balances at some sizes of the two logs.
pub struct Balances {
    /// The balance of each account that has credits.
    pub accounts: BTreeMap<String, u64>,
    /// The size of the log of rounds.
    pub rounds: u64,
    /// The size of the log of transfers.
    pub transfers: u64,
}

/// A transfer that has happened.
pub struct Receipt {
    /// Its entry.
    pub transfer: Transfer,
    /// Whether an earlier request has made it.
    pub is_repeat: bool,
}

impl Accounts {
    pub(crate) fn new(host: Arc<BlobHost>) -> Self {
        Self { host, turn: Mutex::default() }
    }

    /// All balances, or only the caller's own if it may not see the state of the cluster.
    pub fn balances(&self) -> Boxed<'_, Result<Balances, Error>> {
        Boxed::new(async move {
            let only = match check(Right::Observe, None, &[], &[]) {
                Ok(()) => None,
                Err(forbidden) => Some(
                    own_account().filter(|_| check(Right::Read, None, &[], &[]).is_ok()).ok_or(forbidden)?,
                ),
            };
            let log = self.log()?;
            let book = SystemNote::<Book>::read(&log, BOOK).await?;
            let (rounds, ledger) = credits::load(&self.host).await?;
            let mut accounts = book.value().balances(&ledger);
            accounts.retain(|name, _| only.as_ref().is_none_or(|only| only == name));
            Ok(Balances { accounts, rounds, transfers: book.value().transfers() })
        })
    }

    /// Moves credits, unless the paying account has used the id before. Without `from`, the caller's own account pays.
    ///
    /// # Errors
    /// `Conflict`: too few credits, or the id belongs to a different transfer. After `OutcomeUnknown`, repeat the call with the same id.
    pub fn transfer<'a>(
        &'a self,
        id: &'a str,
        from: Option<&'a str>,
        to: &'a str,
        amount: u64,
    ) -> Boxed<'a, Result<Receipt, Error>> {
        Boxed::new(async move {
            check(Right::Write, None, &[], &[]).map_err(|_| {
                rejected(ErrorKind::Forbidden, "a transfer needs the permissions for SET and DEL")
            })?;
            let user = current_caller().map(|caller| caller.name().to_owned());
            let from = match from {
                Some(from) => self.resolve(from)?,
                None if let Some(user) = user.as_deref().filter(|user| is_user_name(user)) => {
                    format!("{USER_PREFIX}{user}")
                }
                None => {
                    return Err(rejected(
                        ErrorKind::Invalid,
                        "this login has no account, so name the paying one",
                    ));
                }
            };
            self.check_owner(&from)?;
            let to = self.resolve(to)?;
            if !(1..=ID_BYTES_MAX).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(rejected(
                    ErrorKind::Invalid,
                    format!("an id has 1 to {ID_BYTES_MAX} ASCII characters, and no space"),
                ));
            }
            if amount == 0 || from == to {
                return Err(rejected(
                    ErrorKind::Invalid,
                    "a transfer moves at least one credit to another account",
                ));
            }
            let wanted = Transfer { id: id.to_owned(), from, to, amount, user, ..Transfer::default() };
            let deadline = Instant::now() + PATIENCE;
            let turn = timeout_at(deadline, self.turn.lock()).await;
            while turn.is_ok() && Instant::now() < deadline {
                if let Some(receipt) = self.attempt(&wanted).await? {
                    return Ok(receipt);
                }
                sleep(Duration::from_millis(self.host.draw() % BACKOFF_MS_MAX)).await;
            }
            Err(Error::unavailable("other transfers came first; nothing was done: try again"))
        })
    }

    /// Returns `None` if another transfer has come between.
    async fn attempt(&self, wanted: &Transfer) -> Result<Option<Receipt>, Error> {
        let log = self.log()?;
        let (rounds, ledger) = credits::load(&self.host).await?;
        let stored = SystemNote::<Book>::read(&log, BOOK).await?;
        let mut book = stored.value().clone();
        // Read after the book, the receipts cover all its transfers but the last. A later one fails the compare-and-set.
        let receipt = receipt_of(&log, wanted).await?;
        let last = book.last.clone();
        let mut known = receipt.value().iter().chain(&last);
        if let Some(earlier) = known.find(|known| known.from == wanted.from && known.id == wanted.id) {
            if earlier.to != wanted.to || earlier.amount != wanted.amount {
                let problem = format!(
                    "the id belongs to a transfer of {} credits to {}, so choose another id",
                    earlier.amount, earlier.to
                );
                return Err(rejected(ErrorKind::Conflict, problem));
            }
            return Ok(Some(Receipt { transfer: earlier.clone(), is_repeat: true }));
        }
        // Only now, because the receiver may have left since the first request.
        if !self.exists(&wanted.to) {
            let problem =
                format!("{} does not exist, so see `slipring user list` or `slipring status`", wanted.to);
            return Err(rejected(ErrorKind::Invalid, problem));
        }
        let transfer = Transfer {
            index: book.transfers(),
            rounds,
            earned: Book::earnings(&wanted.from, &ledger),
            at_ms: self.host.node.wall_ms(),
            ..wanted.clone()
        };
        book.apply(&transfer).map_err(|problem| rejected(ErrorKind::Conflict, problem))?;
        if let Some(last) = last {
            let receipt = receipt_of(&log, &last).await?;
            if receipt.value().is_none() {
                match receipt.replace(Some(last), None).await {
                    Err(error) if matches!(error.kind, ErrorKind::Conflict | ErrorKind::OutcomeUnknown) => {
                        return Ok(None);
                    }
                    written => written?,
                }
            }
        }
        let entry = serde_json::to_value(&transfer).expect("a transfer is plain data");
        match stored.replace(book, Some(entry)).await {
            Ok(()) => Ok(Some(Receipt { transfer, is_repeat: false })),
            Err(error) if error.kind == ErrorKind::Conflict => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The full name of an account. A node that has left needs its full id.
    fn resolve(&self, account: &str) -> Result<String, Error> {
        if let Some(name) = account.strip_prefix(NODE_PREFIX) {
            let node = name.parse::<NodeId>().or_else(|_| self.host.node.layout().member_called(name));
            return Ok(format!(
                "{NODE_PREFIX}{}",
                node.map_err(|problem| rejected(ErrorKind::Invalid, problem))?
            ));
        }
        if account.strip_prefix(USER_PREFIX).is_some_and(is_user_name) {
            return Ok(account.to_owned());
        }
        Err(rejected(ErrorKind::Invalid, "an account is user:NAME or node:ID"))
    }

    fn exists(&self, account: &str) -> bool {
        let layout = self.host.node.layout();
        match account.strip_prefix(USER_PREFIX) {
            Some(user) => user == DEFAULT_USER || layout.users().contains_key(user),
            None => layout.nodes().keys().any(|node| format!("{NODE_PREFIX}{node}") == account),
        }
    }

    /// A user owns its account. The administrators own those of nodes and of deleted users.
    fn check_owner(&self, account: &str) -> Result<(), Error> {
        if own_account().is_some_and(|own| own == account) {
            return Ok(());
        }
        let problem = if account.starts_with(USER_PREFIX) && self.exists(account) {
            format!("only its own user can pay from {account}, and not with a limited token")
        } else if [Right::Manage, Right::Govern].iter().any(|right| check(*right, None, &[], &[]).is_err()) {
            format!("only an administrator can pay from {account}")
        } else {
            return Ok(());
        };
        Err(rejected(ErrorKind::Forbidden, problem))
    }

    fn log(&self) -> Result<Log, Error> {
        Ok(Logs::of(&self.host.node)?.system_log(TRANSFERS_LOG.trim_start_matches('_')))
    }
}

fn own_account() -> Option<String> {
    let caller = current_caller().filter(|caller| !caller.has_limited_token())?;
    Some(format!("{USER_PREFIX}{}", caller.name()))
}

/// An id has no space, so no two transfers share a name.
async fn receipt_of<'l>(
    log: &'l Log,
    transfer: &Transfer,
) -> Result<SystemNote<'l, Option<Transfer>>, Error> {
    SystemNote::read(log, &format!("receipt/{} {}", transfer.id, transfer.from)).await
}

fn rejected(kind: ErrorKind, problem: impl std::fmt::Display) -> Error {
    Error::new(kind, format!("{problem}; nothing was transferred"))
}
