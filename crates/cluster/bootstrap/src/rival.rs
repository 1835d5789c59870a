//! A rival: another running cluster with a member at this node's address.
//!
//! Members dial the addresses of their layout again and again until the member there answers. So a node that lost its
//! data directory is dialled by its old cluster as soon as it listens at its old address.
//!
//! A founder waits for such a dial before it founds a cluster. It may also have founded while the others were down, so
//! every member keeps watching. If the rival is older and has a live majority, the member serves no copy until it is started again.
//! Any other rival raises an alert.
//!
//! Invariant: a node that has a token never stops for nodes that its authority has not certified.
//! Invariant: a dial stops a node only after a node at the address that it names has confirmed it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::ClusterId;
use tokio::sync::watch;

/// The time that a confirmation has after the founder has waited for dials.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(3);
/// The number of parts into which the wait for dials is divided. A process that stands still answers no dial, and loses only one part.
const PARTS: u32 = 8;
/// The most other clusters that a node remembers.
const SIGHTINGS_MAX: usize = 16;

/// A member of another cluster that dials this node's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rival {
    /// The address that both clusters list.
    pub own_address: String,
    /// The address of the member.
    pub address: String,
    /// Its cluster.
    pub cluster: ClusterId,
}

/// How this node has met another cluster, with the address of one of its members.
#[derive(Clone)]
pub(crate) enum Sighting {
    /// It dials this node.
    Dials(String),
    /// It is among this node's join addresses.
    Listed(String),
}

/// The search for a rival.
#[derive(Default)]
pub(crate) struct Rivals {
    /// Whether this start founds a cluster alone, or has tried to.
    pub(crate) is_founding: AtomicBool,
    /// The clusters that have dialled this node since its start, each with the address of a member.
    dialling: Mutex<BTreeMap<ClusterId, String>>,
    /// The join addresses at which the latest look has found another cluster.
    listed: Mutex<BTreeMap<String, ClusterId>>,
    has_warned: AtomicBool,
    known: watch::Sender<Known>,
}

/// The state of the search.
#[derive(Default)]
struct Known {
    /// Whether this node is confirming a dial.
    is_asking: bool,
    confirmed: Option<Rival>,
}

impl Rivals {
    pub(crate) fn begin_founding(&self) {
        self.is_founding.store(true, Ordering::Release);
    }

    pub(crate) fn note_dial(&self, cluster: ClusterId, address: &str) {
        let mut dialling = self.dialling.lock();
        if dialling.len() < SIGHTINGS_MAX {
            dialling.entry(cluster).or_insert_with(|| address.to_owned());
        }
    }

    pub(crate) fn listed(&self) -> BTreeMap<String, ClusterId> {
        self.listed.lock().clone()
    }

    pub(crate) fn set_listed(&self, listed: BTreeMap<String, ClusterId>) {
        *self.listed.lock() = listed.into_iter().take(SIGHTINGS_MAX).collect();
    }

    pub(crate) fn sightings(&self) -> BTreeMap<ClusterId, Sighting> {
        let listed = self.listed().into_iter().map(|(address, cluster)| (cluster, Sighting::Listed(address)));
        let dialling = self
            .dialling
            .lock()
            .clone()
            .into_iter()
            .map(|(cluster, address)| (cluster, Sighting::Dials(address)));
        listed.chain(dialling).collect()
    }

    /// The first confirmed rival that dials within a time.
    pub(crate) async fn first(&self, within: Duration) -> Option<Rival> {
        let mut known = self.known.subscribe();
        for _ in 0..PARTS {
            // `self` keeps the sender, so the channel stays open.
            let confirmed = known.wait_for(|known| known.confirmed.is_some());
            let _ = tokio::time::timeout(within / PARTS, confirmed).await;
        }
        // A dial from within that time may still need its confirmation. Further dials must not delay this node.
        let _ = tokio::time::timeout(CONFIRMED_WITHIN, known.wait_for(|known| !known.is_asking)).await;
        self.confirmed()
    }

    pub(crate) fn confirmed(&self) -> Option<Rival> {
        self.known.borrow().confirmed.clone()
    }

    /// Begins to confirm a dial. Returns `false` if this node is confirming one already, or has confirmed one.
    pub(crate) fn begin(&self) -> bool {
        self.known.send_if_modified(|known| {
            let begins = !known.is_asking && known.confirmed.is_none();
            known.is_asking |= begins;
            begins
        })
    }

    /// Logs, at most once, that a dial was ignored. After `slipring ca rotate`, the token of this node may be a former one.
    pub(crate) fn warn_of_stranger(&self, address: &str, cluster: ClusterId) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                address,
                cluster = %cluster.short(),
                "a node of another cluster dials this node, and has no certificate for the token of this node; if that cluster \
                 is yours and this node has lost its data directory, stop this node and start it with --join and --spare"
            );
        }
    }

    pub(crate) fn end(&self, confirmed: Option<Rival>) {
        self.known.send_replace(Known { is_asking: false, confirmed });
    }
}

impl fmt::Display for Rival {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { own_address, address, cluster } = self;
        write!(
            formatter,
            "the running cluster {} has a member at {own_address}, the address of this node, and {address} dials it \
             there. If this node's data directory was lost, start it with another, empty one and --join {address} --spare, \
             and then run `slipring replace OLD_ID --by NEW_ID`. The present directory keeps the writes that this node has taken. If the two clusters are unrelated, give this node \
             another address (--peer-port, --advertise), start it with a token from `slipring token create --founding`, or \
             first give up the member with `slipring remove --lost OLD_ID`",
            cluster.short()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rival() -> Rival {
        let (own_address, address) = ("a:1".to_owned(), "b:2".to_owned());
        Rival { own_address, address, cluster: ClusterId([7; 16]) }
    }

    #[tokio::test(start_paused = true)]
    async fn founder_waits_while_a_rival_may_be_there() {
        let rivals = Rivals::default();
        let wait = Duration::from_millis(800);
        assert_eq!(rivals.first(wait).await, None, "there is none");
        let later = async |after_ms, confirmed| {
            assert!(rivals.begin() && !rivals.begin(), "one is confirmed at a time");
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            rivals.end(confirmed);
        };
        let (found, ()) = tokio::join!(rivals.first(wait), later(2_000, None));
        assert_eq!(found, None, "an unconfirmed dial does not count");
        let (found, ()) = tokio::join!(rivals.first(wait), later(2_000, Some(rival())));
        assert_eq!(found, Some(rival()), "the founder waits for an open confirmation");
        assert!(!rivals.begin());
        assert_eq!(rivals.first(wait).await, Some(rival()));
    }

    #[tokio::test(start_paused = true)]
    async fn pause_of_the_process_does_not_end_the_wait() {
        let rivals = Rivals::default();
        let dial_after_pause = async {
            tokio::time::advance(Duration::from_secs(5)).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            rivals.end(Some(rival()));
        };
        let (found, ()) = tokio::join!(rivals.first(Duration::from_millis(800)), dial_after_pause);
        assert_eq!(found, Some(rival()));
    }

    #[test]
    fn rival_message_names_the_next_step() {
        let told = rival().to_string();
        for word in ["a:1", "--join b:2 --spare", "slipring replace", "remove --lost"] {
            assert!(told.contains(word), "{told}");
        }
    }
}
