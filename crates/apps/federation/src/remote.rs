//! The link from this node to each other cluster. It goes to one node there, the representative, and to another if that one fails.
//!
//! A task for each cluster greets it regularly. That spreads rosters and addresses, measures the round trip, and finds a link that is
//! half open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use slipring_model::{AuthorityId, ClusterId, Error, ErrorKind, NodeId};
use slipring_names::Member;
use slipring_names::acceptor::Seat;
use slipring_node::{ClusterLink, Internals, Node};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::greeting;
use crate::limits::INTERVAL;
use crate::message::{self, Answer, Question};
use crate::metrics::Incident;
use crate::passport::Passport;
use crate::state::{Standing, State};
use crate::store::{Store, outdated};

/// The time for an answer. It is longer than the other cluster takes to give up on its own bucket.
pub(crate) const ANSWER_TIME: Duration = Duration::from_secs(3);
/// The time for the answer to a long question.
const LONG_ANSWER_TIME: Duration = Duration::from_secs(600);
/// The time for a connection.
const CONNECT_TIME: Duration = Duration::from_secs(3);
/// The next node of a cluster is tried after this time, while earlier attempts go on.
const STAGGER: Duration = Duration::from_millis(200);
/// The most nodes that one attempt tries.
const CANDIDATES_MAX: usize = 5;
/// The delay after no node of a cluster has answered.
const REDIAL_DELAY: Duration = Duration::from_millis(500);
/// The time limit for a search at the rendezvous, and the pause before the next search.
const SEARCH_TIME: Duration = Duration::from_secs(5);
/// The most nodes that one search tries.
const SEARCHED_NODES_MAX: usize = 8 * CANDIDATES_MAX;

pub(crate) struct Remotes {
    store: Arc<Store>,
    all: Mutex<BTreeMap<(Seat, Member), Arc<Remote>>>,
}

/// Another cluster.
pub(crate) struct Remote {
    store: Arc<Store>,
    seat: Seat,
    member: Member,
    contact: watch::Sender<Contact>,
    /// The most names that it has reported in its log.
    pub(crate) seen: AtomicU64,
    /// Asks for a greeting at once.
    pub(crate) wake: Notify,
    /// A second link to the representative, so that large messages delay no vote and no greeting.
    data_link: tokio::sync::Mutex<Option<Arc<dyn ClusterLink>>>,
}

#[derive(Clone, Default)]
pub(crate) struct Contact {
    link: Option<Arc<dyn ClusterLink>>,
    /// Its epoch at the last greeting.
    epoch: Option<u64>,
    pub(crate) round_trip: Option<Duration>,
    /// The reason why no node of it answers. `None` while the first attempt or a fail-over is under way.
    pub(crate) problem: Option<String>,
}

impl Contact {
    pub(crate) fn is_linked(&self) -> bool {
        self.link.is_some()
    }
}

impl Remotes {
    pub(crate) fn new(store: Arc<Store>) -> Arc<Self> {
        Arc::new(Self { store, all: Mutex::default() })
    }

    /// Another member. The first call begins to keep a link to it.
    pub(crate) fn get(self: &Arc<Self>, seat: Seat, member: Member) -> Arc<Remote> {
        let mut all = self.all.lock();
        if let Some(known) = all.get(&(seat, member)) {
            return Arc::clone(known);
        }
        let (contact, seen, wake, data_link) = Default::default();
        let remote =
            Arc::new(Remote { store: Arc::clone(&self.store), seat, member, contact, seen, wake, data_link });
        all.insert((seat, member), Arc::clone(&remote));
        let (remotes, kept, mut stopping) =
            (Arc::clone(self), Arc::clone(&remote), self.store.node.stopping());
        self.store.node.spawn("link to a cluster", async move {
            tokio::select! {
                () = kept.keep() => {}
                _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
            kept.contact.send_replace(Contact {
                problem: Some("the link is closed".to_owned()),
                ..Contact::default()
            });
            remotes.all.lock().remove(&(seat, member));
        });
        remote
    }
}

impl Remote {
    pub(crate) fn contact(&self) -> Contact {
        self.contact.borrow().clone()
    }

    /// Asks the representative, once its cluster knows this epoch. If it fails, the next question goes to another one.
    ///
    /// A cluster must know the members of an epoch before it votes in it. Otherwise it would refuse earlier epochs, and could not tell
    /// their proposers the way forward.
    pub(crate) async fn ask(&self, epoch: u64, question: &Question) -> Result<Answer, Error> {
        let mut contacts = self.contact.subscribe();
        let is_ready = |now: &Contact| now.problem.is_some() || now.is_linked() && now.epoch >= Some(epoch);
        let contact = timeout(ANSWER_TIME, contacts.wait_for(is_ready))
            .await
            .ok()
            .and_then(Result::ok)
            .map(|now| now.clone());
        let Contact { link, problem, .. } = contact.unwrap_or_default();
        let link = link.ok_or_else(|| {
            Error::unavailable(problem.unwrap_or_else(|| "there is no link yet".to_owned()))
        })?;
        ask(link.as_ref(), question, ANSWER_TIME).await.inspect_err(|_| self.give_up(&link))
    }

    /// Asks a question that may be large, or take minutes. It fails as soon as the representative stops to answer greetings.
    pub(crate) async fn ask_long(&self, question: &Question) -> Result<Answer, Error> {
        let (mut contacts, Contact { link, problem, .. }) = (self.contact.subscribe(), self.contact());
        let first = link.ok_or_else(|| {
            Error::unavailable(problem.unwrap_or_else(|| "there is no link yet".to_owned()))
        })?;
        let is_replaced = |now: &Contact| !now.link.as_ref().is_some_and(|link| Arc::ptr_eq(link, &first));
        let link = self.open_data_link(first.node()).await?;
        let answer = tokio::select! {
            biased;
            answer = ask(link.as_ref(), question, LONG_ANSWER_TIME) => answer,
            _ = contacts.wait_for(is_replaced) => Err(Error::unavailable("it has stopped to answer")),
        };
        if answer.is_err() {
            self.data_link.lock().await.take_if(|present| Arc::ptr_eq(present, &link));
        }
        answer
    }

    async fn open_data_link(&self, to: NodeId) -> Result<Arc<dyn ClusterLink>, Error> {
        let mut present = self.data_link.lock().await;
        if let Some(link) = present.as_ref().filter(|link| link.node() == to) {
            return Ok(Arc::clone(link));
        }
        let profile = self.store.copy().and_then(|state| state.roster().profiles.get(&self.member).cloned());
        let nodes = profile.into_iter().flat_map(|profile| profile.nodes).filter(|node| node.id == to);
        let greet = async |link: Arc<dyn ClusterLink>| self.greet(link.as_ref(), None).await.map(|_| link);
        let link = first_link(&self.store.node, nodes.map(|node| node.peer).collect(), greet).await?;
        link.trust();
        Ok(Arc::clone(present.insert(link)))
    }

    fn give_up(&self, link: &Arc<dyn ClusterLink>) {
        let is_present = |present: &mut Arc<dyn ClusterLink>| Arc::ptr_eq(present, link);
        if self.contact.send_if_modified(|contact| contact.link.take_if(is_present).is_some()) {
            self.wake.notify_one();
        }
    }

    /// Runs while both clusters are members.
    async fn keep(&self) {
        let mut copies = self.store.copies();
        // Nodes begin with different representatives, so the work is spread.
        let mut turn = usize::from(self.store.node.random::<1>()[0]);
        let mut next_search = Instant::now();
        while copies.borrow_and_update().as_ref().is_some_and(|state| state.is_linked(self.seat, self.member))
        {
            let pause = match self.contact().link {
                Some(link) => self.check(&link).await,
                None => self.dial(&mut turn, &mut next_search).await,
            };
            tokio::select! {
                () = sleep(pause) => {}
                () = self.wake.notified() => {}
                _ = copies.changed() => {}
            }
        }
    }

    /// Greets on the present link. Returns the rest before the next step.
    async fn check(&self, link: &Arc<dyn ClusterLink>) -> Duration {
        let checked = async {
            let epoch = self.greet(link.as_ref(), self.contact().epoch).await?;
            self.contact.send_modify(|contact| contact.epoch = Some(epoch));
            let began = Instant::now();
            ask(link.as_ref(), &Question::Ping, ANSWER_TIME).await.map(|_| began.elapsed())
        };
        match checked.await {
            Ok(took) => self.contact.send_modify(|contact| {
                // A busy moment says little about the distance, so the estimate falls at once and rises slowly.
                contact.round_trip =
                    Some(contact.round_trip.map_or(took, |known| took.min((known * 3 + took) / 4)));
            }),
            Err(_) => self.give_up(link),
        }
        INTERVAL
    }

    /// Looks for a representative. Returns the rest before the next step.
    async fn dial(&self, turn: &mut usize, next_search: &mut Instant) -> Duration {
        let profile = self.store.copy().and_then(|state| state.roster().profiles.get(&self.member).cloned());
        let Some(profile) = profile else { return REDIAL_DELAY };
        *turn += 1;
        let nodes = profile.nodes.iter().cycle().skip(*turn % profile.nodes.len().max(1));
        let addresses = nodes.take(profile.nodes.len()).map(|node| node.peer.clone());
        let greet = async |link: Arc<dyn ClusterLink>| Ok((self.greet(link.as_ref(), None).await?, link));
        let mut linked = first_link(&self.store.node, addresses.collect(), greet).await;
        // Questions wait for the result of the first attempt, so only later attempts search.
        if linked.is_err() && self.contact().problem.is_some() && Instant::now() >= *next_search {
            if let Some(link) = search(&self.store, profile.cluster, profile.authority).await {
                linked = greet(link).await;
            }
            *next_search = Instant::now() + SEARCH_TIME;
        }
        match linked {
            Ok((epoch, link)) => {
                let round_trip = self.contact().round_trip;
                self.contact.send_replace(Contact {
                    link: Some(link),
                    epoch: Some(epoch),
                    round_trip,
                    problem: None,
                });
                Duration::ZERO
            }
            Err(error) => {
                let before = self
                    .contact
                    .send_replace(Contact { problem: Some(error.message.to_string()), ..Contact::default() });
                if before.problem.is_none() {
                    Incident::Away.note(format_args!("{}: {}", profile.title(), error.message));
                }
                REDIAL_DELAY
            }
        }
    }

    /// Returns the epoch of the other cluster.
    async fn greet(&self, link: &dyn ClusterLink, their_epoch: Option<u64>) -> Result<u64, Error> {
        let state = self.store.copy().filter(|state| state.seat() == self.seat).ok_or_else(outdated)?;
        let own = greeting::make(&self.store, &state, self.member, their_epoch, self.seen.load(Relaxed))?;
        match ask(link, &Question::Greet(own), ANSWER_TIME).await? {
            Answer::Welcome(theirs) if theirs.from.member == self.member => {
                greeting::accept(&self.store, &theirs, link.node()).await?;
                self.seen.fetch_max(theirs.logged, Relaxed);
                Ok(theirs.epoch)
            }
            Answer::Removed { passport, federation, epoch } if federation == self.seat.federation => {
                self.note_removal(link.node(), &passport, epoch).await?;
                Err(Error::unavailable("it has removed this cluster"))
            }
            _ => Err(message::unexpected()),
        }
    }

    async fn note_removal(&self, by: NodeId, passport: &Passport, epoch: u64) -> Result<(), Error> {
        let note = |state: &mut State| {
            let known = state.roster().profiles.get(&self.member);
            if epoch > state.epoch()
                && known.is_some_and(|known| passport.check(known.cluster, by, known.authority).is_some())
            {
                state.place.standing = Standing::Removed;
            }
        };
        self.store.update_as(self.seat, note).await
    }
}

/// Looks for a node of a cluster among the addresses at the rendezvous.
pub(crate) async fn search(
    store: &Store,
    cluster: ClusterId,
    pinned: AuthorityId,
) -> Option<Arc<dyn ClusterLink>> {
    let source = store.rendezvous.lock().clone()?;
    let searching = async {
        let mut addresses = source.candidates().await;
        let layout = store.node.layout();
        addresses.retain(|address| layout.nodes().values().all(|own| own.addresses.peer != *address));
        // In a random order, dead or false addresses cannot hide the cluster from every search.
        addresses.sort_by_cached_key(|_| store.node.random::<4>());
        addresses.truncate(SEARCHED_NODES_MAX);
        for batch in addresses.chunks(CANDIDATES_MAX) {
            if let Ok(link) = link_to_cluster(&store.node, batch.to_vec(), cluster, pinned).await {
                return Some(link);
            }
        }
        None
    };
    timeout(SEARCH_TIME, searching).await.ok().flatten()
}

/// Opens a link to the first of these nodes that proves to belong to a cluster. The others learn nothing of the federation.
pub(crate) async fn link_to_cluster(
    node: &Node,
    addresses: Vec<String>,
    cluster: ClusterId,
    pinned: AuthorityId,
) -> Result<Arc<dyn ClusterLink>, Error> {
    let check = move |link: Arc<dyn ClusterLink>| async move {
        match ask(link.as_ref(), &Question::Show, ANSWER_TIME).await? {
            Answer::Shown(passport) if passport.check(cluster, link.node(), pinned).is_some() => Ok(link),
            _ => Err(Error::new(ErrorKind::Forbidden, "another cluster answers there")),
        }
    };
    first_link(node, addresses, check).await
}

/// Opens links to some addresses, one shortly after the other, and returns the first result of `check`. A link that fails at once does
/// not delay the next.
pub(crate) async fn first_link<T, F: Future<Output = Result<T, Error>>>(
    node: &Node,
    addresses: Vec<String>,
    check: impl Fn(Arc<dyn ClusterLink>) -> F,
) -> Result<T, Error> {
    first_link_by(&|address| Internals::of(node).open_link(address), addresses, check).await
}

/// Opens a link to a peer address.
pub(crate) type OpenLink<'a> =
    dyn Fn(String) -> BoxFuture<'static, Result<Arc<dyn ClusterLink>, String>> + Sync + 'a;

/// As [`first_link`], also for a node that does not run yet.
pub(crate) async fn first_link_by<T, F: Future<Output = Result<T, Error>>>(
    open: &OpenLink<'_>,
    addresses: Vec<String>,
    check: impl Fn(Arc<dyn ClusterLink>) -> F,
) -> Result<T, Error> {
    let attempt = |address: String| {
        let (opening, check) = (timeout(CONNECT_TIME, open(address.clone())), &check);
        async move {
            let opened = opening.await.unwrap_or_else(|_| Err("no connection in time".to_owned()));
            let link =
                opened.map_err(|reason| (false, Error::unavailable(format!("{address}: {reason}"))))?;
            check(link)
                .await
                .map_err(|error| (true, Error::new(error.kind, format!("{address}: {}", error.message))))
        }
    };
    let (mut waiting, mut running) = (addresses.into_iter().take(CANDIDATES_MAX), FuturesUnordered::new());
    let mut failure = (false, Error::unavailable("it has no address"));
    loop {
        running.extend(waiting.next().map(attempt));
        match timeout(STAGGER, running.next()).await {
            Ok(Some(Ok(result))) => return Ok(result),
            // The reason of a node that has answered tells more than that of a dead one.
            Ok(Some(Err(failed))) if failed.0 >= failure.0 => failure = failed,
            Ok(None) => return Err(failure.1),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

/// Asks one question on a link.
pub(crate) async fn ask(
    link: &dyn ClusterLink,
    question: &Question,
    within: Duration,
) -> Result<Answer, Error> {
    let answer = timeout(within, link.ask(question.encode())).await;
    let bytes = answer.unwrap_or_else(|_| Err("no answer in time".to_owned())).map_err(Error::unavailable)?;
    match message::decode(&bytes)? {
        Answer::Failed(error) => Err(Error::new(error.kind, error.message.replace(char::is_control, " "))),
        answer => Ok(answer),
    }
}
