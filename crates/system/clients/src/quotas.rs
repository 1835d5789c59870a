//! The limits of each user and each connection on this node, so that one cannot take the resources of all others.
//!
//! Source: the generic cell rate algorithm (ITU-T I.371), with a burst of one second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use slipring_model::{Error, ErrorKind};
use slipring_tasks::warn_limited;
use tokio::time::Instant;

use crate::clients::UserLimits;
use crate::pool::ClientMemory;

const SECOND_NS: u64 = 1_000_000_000;

/// The resources that the users of a node have taken.
pub struct Quotas {
    limits: UserLimits,
    memory: ClientMemory,
    /// Each seat has a reference, so the number of references counts them.
    users: Mutex<BTreeMap<String, Arc<Quota>>>,
    refusals: Arc<Refusals>,
}

/// The refusals of all users.
#[derive(Default)]
struct Refusals {
    seats: AtomicU64,
    requests: AtomicU64,
}

struct Quota {
    user: String,
    memory: ClientMemory,
    rate: Option<Rate>,
    refusals: Arc<Refusals>,
}

/// A limit of requests a second.
struct Rate {
    per_second: u32,
    began: Instant,
    /// The time at which the whole burst is available again, in nanoseconds since `began`.
    rested_ns: AtomicU64,
}

/// One Redis connection of a user, or one of its open HTTP requests. Dropping it frees the place.
pub struct Seat(Arc<Quota>);

/// The limit of requests a second of one connection.
pub struct ConnectionRate(Rate);

impl Quotas {
    /// The quotas within the memory of all clients. Returns `None` if no limit is set.
    pub fn new(limits: UserLimits, memory: &ClientMemory) -> Option<Self> {
        (limits != UserLimits::default()).then(|| Self {
            limits,
            memory: memory.clone(),
            users: Mutex::default(),
            refusals: Arc::default(),
        })
    }

    /// Admits a connection of a user that has logged in.
    ///
    /// # Errors
    /// `Overloaded`: the user has too many.
    pub fn seat(&self, user: &str) -> Result<Seat, Error> {
        let mut users = self.users.lock();
        if !users.contains_key(user) {
            // A user that reconnects must not get a new burst, or new memory beside the bytes that wait in a socket's buffer.
            users.retain(|_, quota| {
                let has_bytes = self.limits.memory_bytes.is_some() && quota.memory.bytes() > 0;
                has_bytes || Arc::strong_count(quota) > 1 || quota.rate.as_ref().is_some_and(Rate::is_in_use)
            });
        }
        let quota = users.entry(user.to_owned()).or_insert_with(|| self.quota_of(user));
        match self.limits.connections.filter(|max| Arc::strong_count(quota) > *max) {
            None => Ok(Seat(Arc::clone(quota))),
            Some(max) => {
                self.refusals.seats.fetch_add(1, Relaxed);
                warn_limited!(
                    user,
                    max,
                    "a connection is refused, because its user has reached user_connections"
                );
                Err(refusal(user, &format!("{max} connections"), "close one, or raise user_connections"))
            }
        }
    }

    /// The number of refused connections, and that of refused requests.
    #[must_use]
    pub fn refusals(&self) -> (u64, u64) {
        (self.refusals.seats.load(Relaxed), self.refusals.requests.load(Relaxed))
    }

    fn quota_of(&self, user: &str) -> Arc<Quota> {
        Arc::new(Quota {
            user: user.to_owned(),
            memory: self
                .limits
                .memory_bytes
                .map_or_else(|| self.memory.clone(), |bytes| self.memory.part(bytes)),
            rate: self.limits.per_second.map(Rate::new),
            refusals: Arc::clone(&self.refusals),
        })
    }
}

impl ConnectionRate {
    /// The limit of a new connection. The requests of one second may come at once.
    #[must_use]
    pub fn new(per_second: u32) -> Self {
        Self(Rate::new(per_second))
    }

    /// Counts one request.
    ///
    /// # Errors
    /// `Overloaded`: the connection sends too many. The refused request does not count.
    pub fn count_request(&self) -> Result<(), Error> {
        if self.0.admits(self.0.now_ns()) {
            return Ok(());
        }
        warn_limited!(
            max = self.0.per_second,
            "a request is refused, because its connection has reached connection_rate"
        );
        let message = format!(
            "this connection has reached its limit of {} requests a second; nothing was done: back off, or raise \
             connection_rate",
            self.0.per_second
        );
        Err(Error::new(ErrorKind::Overloaded, message))
    }
}

impl Rate {
    fn new(per_second: u32) -> Self {
        Self { per_second, began: Instant::now(), rested_ns: AtomicU64::new(0) }
    }

    /// Counts a request if it is within the limit.
    fn admits(&self, now_ns: u64) -> bool {
        let later = |rested_ns: u64| {
            let rested_ns = rested_ns.max(now_ns) + SECOND_NS.checked_div(self.per_second.into())?;
            (rested_ns <= now_ns + SECOND_NS).then_some(rested_ns)
        };
        self.rested_ns.try_update(Relaxed, Relaxed, later).is_ok()
    }

    fn is_in_use(&self) -> bool {
        self.rested_ns.load(Relaxed) > self.now_ns()
    }

    fn now_ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }
}

impl Seat {
    /// The name of the user.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.0.user
    }

    /// The user's part of the memory for clients.
    #[must_use]
    pub fn memory(&self) -> &ClientMemory {
        &self.0.memory
    }

    /// Counts one request.
    ///
    /// # Errors
    /// `Overloaded`: the user sends too many. The refused request does not count.
    pub fn count_request(&self) -> Result<(), Error> {
        match &self.0.rate {
            Some(rate) if !rate.admits(rate.now_ns()) => {
                self.0.refusals.requests.fetch_add(1, Relaxed);
                warn_limited!(
                    user = self.user(),
                    "a request is refused, because its user has reached user_rate"
                );
                let limit = format!("{} requests a second", rate.per_second);
                Err(refusal(self.user(), &limit, "back off, or raise user_rate"))
            }
            _ => Ok(()),
        }
    }
}

fn refusal(user: &str, limit: &str, step: &str) -> Error {
    let message = format!(
        "the user \"{user}\" has reached its limit of {limit} on this node; nothing was done: {step}"
    );
    Error::new(ErrorKind::Overloaded, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quotas(memory: &ClientMemory) -> Quotas {
        let limits = UserLimits { connections: Some(2), per_second: Some(10), memory_bytes: Some(60) };
        Quotas::new(limits, memory).expect("limits are set")
    }

    #[test]
    fn each_user_has_its_own_seats() {
        let quotas = quotas(&ClientMemory::new(100));
        let seats = ["a", "a", "b", "a"].map(|user| quotas.seat(user));
        assert_eq!(seats.each_ref().map(Result::is_ok), [true, true, true, false]);
        drop(seats);
        assert!(quotas.seat("a").is_ok());
    }

    #[test]
    fn rate_allows_the_burst_of_one_second() {
        let quotas = quotas(&ClientMemory::new(100));
        let allowed = |(user, ms): (&str, u64)| {
            let seat = quotas.seat(user).expect("a seat");
            let rate = seat.0.rate.as_ref().expect("a rate");
            (0..50).filter(|_| rate.admits((1_000_000 + ms) * 1_000_000)).count()
        };
        assert_eq!(
            [("a", 0), ("b", 0), ("a", 99), ("a", 300), ("a", 60_000)].map(allowed),
            [10, 10, 0, 3, 10]
        );
    }

    #[test]
    fn bytes_count_after_their_seat_is_gone() {
        let quotas = quotas(&ClientMemory::new(1000));
        let held = ["a", "b", "a"].map(|user| quotas.seat(user).expect("a seat").memory().hold(60));
        assert_eq!(held.map(|held| held.is_ok()), [true, true, false]);
    }

    #[test]
    fn memory_of_a_user_also_counts_for_the_node() {
        let memory = ClientMemory::new(100);
        let [a, b] = ["a", "b"].map(|user| quotas(&memory).seat(user).expect("a seat"));
        let held = a.memory().hold(60).expect("within both limits");
        assert!(a.memory().hold(1).is_err() && b.memory().hold(41).is_err() && b.memory().hold(40).is_ok());
        assert_eq!((memory.bytes(), b.memory().bytes(), memory.refused()), (60, 0, 2));
        drop(held);
        assert_eq!((memory.bytes(), a.memory().bytes()), (0, 0));
    }
}
