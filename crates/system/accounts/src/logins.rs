//! Tests of passwords, with bounded cost.
//!
//! A test of an Argon2id hash takes about 20 ms. So the node remembers each result by a keyed hash, and tests few passwords
//! at a time. Addresses take turns, and so do the users of one address.
//!
//! Invariant: failures of other clients never refuse a password without a test. They only delay the answers to wrong ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use aws_lc_rs::hmac;
use parking_lot::Mutex;
use slipring_model::Backoff;
use slipring_tasks::warn_limited;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::gates::Gates;
use crate::passwords::Password;

/// One processor in this many tests passwords.
const PROCESSORS_SHARE: usize = 4;
/// The longest wait for a test.
const PATIENCE: Duration = Duration::from_secs(30);
/// The different wrong passwords after which the answer to the next one waits, and the first and the longest wait.
const FREE_FAILURES: u32 = 5;
const FIRST_WAIT: Duration = Duration::from_secs(1);
const LONGEST_WAIT: Duration = Duration::from_secs(8);
/// The time after which the failures of an address are forgotten.
const MEMORY: Duration = Duration::from_secs(60);
/// The most remembered results of each kind and addresses, and the most letters of a user's name beside an address.
const KNOWN_MAX: usize = 10_000;
const ADDRESSES_MAX: usize = 10_000;
const NAME_LETTERS_MAX: usize = 128;

/// The reason for a failed login without a user.
pub(crate) const NO_USER: &str = "the user does not exist, or is disabled";

/// The reason why a client cannot log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The name, the password or the token is wrong, or the user is disabled.
    #[error("invalid username-password pair or user is disabled.")]
    Wrong,
    /// The address has failed too often. A node does not return this: it delays the answer to a wrong password instead.
    #[error(
        "too many failed logins as this user from this address; the password was not tested, try again in {0} s"
    )]
    Waits(u64),
    /// The node tests many other passwords.
    #[error("the node is busy with other logins; try again")]
    Busy,
}

pub(crate) struct Logins {
    key: hmac::Key,
    /// The tags of successful logins, and of failed ones. They are apart, so that guesses displace no successful login.
    right: Tags,
    wrong: Tags,
    /// The queues by tag, by address and user, and by address.
    queues: [Gates; 3],
    testing: Arc<Semaphore>,
    /// By the address and the name of the user. Others at the same address need not wait.
    failures: Mutex<BTreeMap<String, Failures>>,
    failed: AtomicU64,
    busy: AtomicU64,
}

type Tags = Mutex<BTreeSet<String>>;

/// The failures of one address.
struct Failures {
    count: u32,
    last: Instant,
}

impl Failures {
    /// The wait before the answer to the last failure.
    fn wait(&self) -> Duration {
        let Some(doublings) = self.count.checked_sub(FREE_FAILURES + 1) else { return Duration::ZERO };
        Backoff::new(FIRST_WAIT, LONGEST_WAIT).delay_after(doublings)
    }
}

impl Logins {
    pub(crate) fn new() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &aws_lc_rs::rand::SystemRandom::new());
        let processors = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
        Self {
            key: key.expect("the system has random bytes"),
            right: Tags::default(),
            wrong: Tags::default(),
            queues: Default::default(),
            testing: Arc::new(Semaphore::new((processors / PROCESSORS_SHARE).max(1))),
            failures: Mutex::default(),
            failed: 0.into(),
            busy: 0.into(),
        }
    }

    /// The number of logins and changes of users that found no turn in time.
    pub(crate) fn busy(&self) -> u64 {
        self.busy.load(Relaxed)
    }

    /// The number of failed logins.
    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }

    /// Runs work that hashes passwords, when its turn comes.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, LoginError> {
        self.in_time(self.run_in_turn(work)).await
    }

    async fn run_in_turn<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> Option<R> {
        let turn = Arc::clone(&self.testing).acquire_owned().await.ok()?;
        // The work goes on if its client leaves, so the work holds the turn.
        let work = move || {
            let _turn = turn;
            work()
        };
        spawn_blocking(work).await.ok()
    }

    async fn in_time<R>(&self, work: impl Future<Output = Option<R>>) -> Result<R, LoginError> {
        timeout(PATIENCE, work).await.ok().flatten().ok_or_else(|| {
            self.busy.fetch_add(1, Relaxed);
            warn_limited!("a login is refused, because too many other passwords wait for their test");
            LoginError::Busy
        })
    }

    /// Tests a password of a user. Without `passwords`, the user does not exist, and the test fails.
    pub(crate) async fn test(
        &self,
        (name, passwords): (&str, Option<&[Password]>),
        password: &[u8],
        address: &str,
    ) -> Result<(), LoginError> {
        let hashes = passwords.unwrap_or_default();
        let tag = self.tag(name, hashes, password);
        if self.right.lock().contains(&tag) {
            return Ok(());
        }
        let place = format!("{address} {}", name.chars().take(NAME_LETTERS_MAX).collect::<String>());
        let decide = async {
            let [by_tag, by_place, by_address] = &self.queues;
            // Equal logins wait here for the result of the first one.
            let _tag = by_tag.enter(&tag).await;
            if let Some(is_right) = self.known(&tag) {
                return Some((is_right, Duration::ZERO));
            }
            let is_right = hashes.iter().any(|known| !known.is_slow() && known.accepts(password)) || {
                let _passes = (by_place.enter(&place).await, by_address.enter(address).await);
                self.run_in_turn(slow_test(hashes, password)).await?
            };
            remember(if is_right { &self.right } else { &self.wrong }, &tag);
            Some((is_right, if is_right { Duration::ZERO } else { self.fail(&place) }))
        };
        let (is_right, wait) = self.in_time(decide).await?;
        if is_right {
            return Ok(());
        }
        // An unknown name may be a password in the wrong field, so the log does not show it.
        match passwords {
            Some(_) => self.count_failure(address, &format!("the password of the user {name} is wrong")),
            None => self.count_failure(address, NO_USER),
        }
        if !wait.is_zero() {
            sleep(wait).await;
        }
        Err(LoginError::Wrong)
    }

    fn known(&self, tag: &str) -> Option<bool> {
        let is_right = self.right.lock().contains(tag);
        (is_right || self.wrong.lock().contains(tag)).then_some(is_right)
    }

    /// Identifies a login. Another password hash of the user gives another tag.
    fn tag(&self, name: &str, passwords: &[Password], password: &[u8]) -> String {
        let mut context = hmac::Context::with_key(&self.key);
        let hashes = passwords.iter().map(|known| known.text().as_bytes());
        for part in [name.as_bytes(), password].into_iter().chain(hashes) {
            context.update(&(part.len() as u64).to_le_bytes());
            context.update(part);
        }
        hex::encode(context.sign())
    }

    /// Counts and logs a failed login.
    pub(crate) fn count_failure(&self, address: &str, reason: &str) {
        self.failed.fetch_add(1, Relaxed);
        warn_limited!(address, reason, "a login has failed");
    }

    /// Notes a wrong password that was not tried before. Returns the wait before its answer.
    fn fail(&self, place: &str) -> Duration {
        let (mut failures, now) = (self.failures.lock(), Instant::now());
        if failures.len() >= ADDRESSES_MAX {
            failures.retain(|_, failures| now.duration_since(failures.last) < MEMORY);
            if failures.len() >= ADDRESSES_MAX {
                failures.clear();
            }
        }
        let own = failures.entry(place.to_owned()).or_insert(Failures { count: 0, last: now });
        if now.duration_since(own.last) >= MEMORY {
            own.count = 0;
        }
        (own.count, own.last) = (own.count.saturating_add(1), now);
        own.wait()
    }
}

fn slow_test(hashes: &[Password], password: &[u8]) -> impl FnOnce() -> bool + use<> {
    let slow: Vec<Password> = hashes.iter().filter(|known| known.is_slow()).cloned().collect();
    let password = password.to_vec();
    move || {
        // Each failure takes long, so that its time does not tell whether the user exists.
        if slow.is_empty() {
            Password::pretend(&password);
        }
        slow.iter().any(|known| known.accepts(&password))
    }
}

fn remember(tags: &Tags, tag: &str) {
    let mut tags = tags.lock();
    // Tags are random, so this forgets a random one.
    if tags.len() >= KNOWN_MAX {
        tags.pop_first();
    }
    tags.insert(tag.to_owned());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn guesses_wait_and_the_right_password_does_not() {
        let logins = Logins::new();
        let own = [Password::hash("right").expect("a hash")];
        let test = async |password: &str, address| {
            let began = Instant::now();
            (logins.test(("ada", Some(&own)), password.as_bytes(), address).await, began.elapsed().as_secs())
        };
        for (guess, seconds) in [0, 0, 0, 0, 0, 1, 2, 4, 8, 8].into_iter().enumerate() {
            assert_eq!(test(&guess.to_string(), "a").await, (Err(LoginError::Wrong), seconds));
        }
        assert_eq!(test("right", "a").await, (Ok(()), 0));
        assert_eq!(test("9", "a").await, (Err(LoginError::Wrong), 0), "this is no new guess");
        assert_eq!(test("new", "b").await, (Err(LoginError::Wrong), 0), "another address does not wait");
        assert_eq!(logins.failed(), 12);
    }

    #[tokio::test(start_paused = true)]
    async fn only_new_logins_need_a_turn() {
        let logins = Logins::new();
        let own = [Password::hash("right").expect("a hash")];
        let test = |password: &'static [u8], address| logins.test(("ada", Some(&own)), password, address);
        let turns = u32::try_from(logins.testing.available_permits()).expect("few");
        // This takes every turn for good, as soon as the first test has ended.
        let (first, all, second) =
            tokio::join!(test(b"right", "a"), logins.testing.acquire_many(turns), test(b"right", "b"));
        assert_eq!((first, second), (Ok(()), Ok(())));
        assert_eq!(test(b"other", "a").await, Err(LoginError::Busy));
        assert_eq!((logins.busy(), logins.failed(), all.is_ok()), (1, 0, true));
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_wrong_password_is_hashed_once() {
        let logins = Logins::new();
        let own = [Password::hash("right").expect("a hash")];
        let guess = || logins.test(("ada", Some(&own)), b"guess", "a");
        assert_eq!(guess().await, Err(LoginError::Wrong));
        // From here on, a login that needs a hash fails as `Busy`.
        logins.testing.close();
        assert_eq!(guess().await, Err(LoginError::Wrong));
    }

    #[tokio::test]
    async fn changed_password_ends_the_known_login() {
        let logins = Logins::new();
        let hash = |password: &[u8]| [Password::read(&crate::passwords::sha256(password)).expect("a hash")];
        let (old, new) = (hash(b"old"), hash(b"new"));
        assert_eq!(logins.test(("ada", Some(&old)), b"old", "a").await, Ok(()));
        assert_eq!(logins.test(("ada", Some(&new)), b"old", "a").await, Err(LoginError::Wrong));
        assert_eq!(logins.test(("ada", None), b"old", "a").await, Err(LoginError::Wrong));
    }
}
