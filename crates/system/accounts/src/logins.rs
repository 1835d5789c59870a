//! Tests of passwords, with bounded cost.
//!
//! A test of an Argon2id hash takes about 20 ms. So the node remembers successful logins by a keyed hash, tests few
//! passwords at a time, and makes an address wait that has failed often as the same user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use aws_lc_rs::hmac;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use crate::passwords::Password;

/// One of so many processors tests passwords.
const PROCESSORS_SHARE: usize = 4;
/// The longest wait for a test.
const PATIENCE: Duration = Duration::from_secs(10);
/// The failures after which an address waits, and the first and the longest wait.
const FREE_FAILURES: u32 = 5;
const FIRST_WAIT: Duration = Duration::from_secs(1);
const LONGEST_WAIT: Duration = Duration::from_secs(8);
/// The time after which the failures of an address are forgotten.
const MEMORY: Duration = Duration::from_secs(60);
/// The most remembered logins and addresses, and the most letters of a user's name beside an address.
const KNOWN_MAX: usize = 10_000;
const ADDRESSES_MAX: usize = 10_000;
const NAME_LETTERS_MAX: usize = 128;

/// The reason why a client cannot log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The name, the password or the token is wrong, or the user is disabled.
    #[error("invalid username-password pair or user is disabled.")]
    Wrong,
    /// The address has failed too often. The password was not tested.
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
    /// The tags of successful logins.
    known: Mutex<BTreeSet<Vec<u8>>>,
    testing: Semaphore,
    /// By the address and the name of the user. Others at the same address need not wait.
    failures: Mutex<BTreeMap<String, Failures>>,
    failed: AtomicU64,
}

/// The failures of one address.
struct Failures {
    count: u32,
    last: Instant,
}

impl Failures {
    /// The end of the wait, if there is one.
    fn until(&self) -> Option<Instant> {
        let doublings = self.count.checked_sub(FREE_FAILURES)?;
        Some(self.last + (FIRST_WAIT * 2_u32.saturating_pow(doublings.min(8))).min(LONGEST_WAIT))
    }
}

impl Logins {
    pub(crate) fn new() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &aws_lc_rs::rand::SystemRandom::new());
        let processors = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
        Self {
            key: key.expect("the system has random bytes"),
            known: Mutex::default(),
            testing: Semaphore::new((processors / PROCESSORS_SHARE).max(1)),
            failures: Mutex::default(),
            failed: 0.into(),
        }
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
        let _turn = self.turn().await?;
        spawn_blocking(work).await.map_err(|_| LoginError::Busy)
    }

    async fn turn(&self) -> Result<SemaphorePermit<'_>, LoginError> {
        let turn = timeout(PATIENCE, self.testing.acquire()).await;
        turn.ok().and_then(Result::ok).ok_or(LoginError::Busy)
    }

    /// Tests a password of a user. Without `passwords`, the user does not exist, and the test fails.
    pub(crate) async fn test(
        &self,
        (name, passwords): (&str, Option<&[Password]>),
        password: &[u8],
        address: &str,
    ) -> Result<(), LoginError> {
        let tag = self.tag(name, passwords.unwrap_or_default(), password);
        if self.known.lock().contains(&tag) {
            return Ok(());
        }
        let place = format!("{address} {}", name.chars().take(NAME_LETTERS_MAX).collect::<String>());
        self.check_wait(&place)?;
        let all = passwords.unwrap_or_default().iter().cloned();
        let (slow, quick): (Vec<_>, Vec<_>) = all.partition(Password::is_slow);
        let is_right = quick.iter().any(|known| known.is_of(password)) || {
            let password = password.to_vec();
            let test = move || {
                // Each failure takes long, so that its time does not tell whether the user exists.
                if slow.is_empty() {
                    Password::pretend(&password);
                }
                slow.iter().any(|known| known.is_of(&password))
            };
            self.run_after_wait(test, &place).await?
        };
        if !is_right {
            self.fail(&place);
            return Err(LoginError::Wrong);
        }
        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(tag);
        drop(known);
        self.failures.lock().remove(&place);
        Ok(())
    }

    async fn run_after_wait(
        &self,
        test: impl FnOnce() -> bool + Send + 'static,
        place: &str,
    ) -> Result<bool, LoginError> {
        let _turn = self.turn().await?;
        // Other logins from the same place may have failed in the meantime.
        self.check_wait(place)?;
        spawn_blocking(test).await.map_err(|_| LoginError::Busy)
    }

    /// Identifies a login. Another password hash of the user gives another tag.
    fn tag(&self, name: &str, passwords: &[Password], password: &[u8]) -> Vec<u8> {
        let mut context = hmac::Context::with_key(&self.key);
        let hashes = passwords.iter().map(|known| known.text().as_bytes());
        for part in [name.as_bytes(), password].into_iter().chain(hashes) {
            context.update(&(part.len() as u64).to_le_bytes());
            context.update(part);
        }
        context.sign().as_ref().to_vec()
    }

    fn check_wait(&self, place: &str) -> Result<(), LoginError> {
        let until = self.failures.lock().get(place).and_then(Failures::until);
        let left = until.map(|until| until.saturating_duration_since(Instant::now())).unwrap_or_default();
        if left.is_zero() {
            return Ok(());
        }
        self.count_failure();
        Err(LoginError::Waits(left.as_secs() + 1))
    }

    /// Counts a failure that makes no address wait, such as a wrong token, which cannot be guessed.
    pub(crate) fn count_failure(&self) {
        self.failed.fetch_add(1, Relaxed);
    }

    fn fail(&self, place: &str) {
        self.count_failure();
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn address_waits_after_some_failures() {
        let logins = Logins::new();
        let own = [Password::read(&crate::passwords::sha256(b"right")).expect("a hash")];
        let test = |password: &'static [u8], address| logins.test(("ada", Some(&own)), password, address);
        assert_eq!(test(b"right", "a").await, Ok(()));
        for _ in 0..FREE_FAILURES {
            assert_eq!(test(b"wrong", "b").await, Err(LoginError::Wrong));
        }
        for _ in 0..1_000 {
            assert!(matches!(test(b"wrong", "b").await, Err(LoginError::Waits(_))));
        }
        assert_eq!(test(b"right", "b").await, Ok(()), "a known login needs no test");
        assert_eq!(test(b"wrong", "c").await, Err(LoginError::Wrong), "another address does not wait");
        let other = logins.test(("bob", Some(&own)), b"right", "b").await;
        assert_eq!(other, Ok(()), "another user at the address does not wait");
        tokio::time::advance(LONGEST_WAIT).await;
        assert_eq!(test(b"wrong", "b").await, Err(LoginError::Wrong));
        assert_eq!(logins.failed(), 1_007);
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
