//! Answers the questions on a link from another cluster.
//!
//! Invariant: a question about names or buckets is answered only while the asker's cluster is a member, and its authority is the pinned one.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::{AuthorityId, Error, ErrorKind, NodeId};
use slipring_names::Member;
use slipring_names::acceptor::{Ask, RESERVED, Seat};
use slipring_node::{Internals, LinkListener, LinkSession};

use crate::federation::Federation;
use crate::greeting;
use crate::limits::BATCH_NAMES_MAX;
use crate::message::{self, Answer, Greeting, Question};
use crate::metrics::Incident;
use crate::state::State;

struct Session {
    federation: Arc<Federation>,
    node: NodeId,
    greeted: Mutex<Option<Greeted>>,
}

/// The result of the last accepted greeting.
#[derive(Clone, Copy)]
struct Greeted {
    seat: Seat,
    member: Member,
    authority: AuthorityId,
}

impl LinkListener for Federation {
    fn accept(self: Arc<Self>, node: NodeId) -> Arc<dyn LinkSession> {
        Arc::new(Session { federation: self, node, greeted: Mutex::default() })
    }
}

impl LinkSession for Session {
    fn answer(self: Arc<Self>, question: Bytes) -> BoxFuture<'static, Bytes> {
        async move { self.run(&question).await.unwrap_or_else(Answer::Failed).encode() }.boxed()
    }

    fn is_trusted(&self) -> bool {
        self.greeted.lock().is_some()
    }
}

impl Session {
    async fn run(&self, question: &[u8]) -> Result<Answer, Error> {
        let (federation, store) = (&self.federation, &self.federation.store);
        match message::decode(question).inspect_err(|error| self.note(Incident::Refused, error))? {
            Question::Greet(greeting) => self.greet(&greeting).await,
            Question::Show => {
                let (state, _) =
                    store.load().await?.ok_or_else(|| forbidden("the cluster has invited no other"))?;
                Ok(Answer::Shown(state.passport(&store.node)?))
            }
            Question::Join { secret, profile, passport } => {
                let admitted = federation.admit((self.node, &passport), secret, &profile).await;
                admitted.inspect_err(|error| self.note(Incident::Invitation, error))
            }
            Question::Place { proof, region, founded } => {
                let proof = federation
                    .exchange_proofs(self.node, proof)
                    .inspect_err(|error| self.note(Incident::Refused, error))?;
                Ok(Answer::Placed { proof, placement: federation.place(self.node, region, founded).await? })
            }
            Question::Ping => self.check(0).await.map(|_| Answer::Pong),
            Question::Ask { logged, asks } => self.vote(logged, asks).await,
            Question::Global(question) => {
                self.check(0).await?;
                Ok(Answer::Global(Internals::of(&store.node).answer_cluster(&question).await?))
            }
            Question::Witness(question) => {
                let (state, Greeted { member, .. }) = self.check(0).await?;
                let profile = state.roster().profiles.get(&member).ok_or_else(message::unexpected)?;
                federation.cosign(profile.cluster, question).await
            }
            Question::List { from } => {
                let (state, _) = self.check(0).await?;
                Ok(Answer::Listed(federation.list_own(from, Some(state.finished)).await?))
            }
            Question::Sweep { from, epoch } => {
                let (state, _) = self.check(epoch).await?;
                Ok(Answer::Listed(federation.list_for_sweep(state.seat(), from).await?))
            }
        }
    }

    async fn greet(&self, theirs: &Greeting) -> Result<Answer, Error> {
        let (store, member) = (&self.federation.store, theirs.from.member);
        let (state, authority) = match greeting::accept(store, theirs, self.node).await {
            Ok(accepted) => accepted,
            Err(error) if error.kind == ErrorKind::Forbidden => return self.refuse(theirs, error),
            Err(error) => return Err(error),
        };
        let seat = state.seat();
        *self.greeted.lock() = Some(Greeted { seat, member, authority });
        let remote = self.federation.proposals.remotes.get(seat, member);
        remote.seen.fetch_max(theirs.logged, Relaxed);
        if remote.contact().problem.is_some() {
            remote.wake.notify_one();
        }
        greeting::make(store, &state, member, Some(theirs.epoch), remote.seen.load(Relaxed))
            .map(Answer::Welcome)
    }

    /// Tells a former member that it was removed.
    fn refuse(&self, theirs: &Greeting, error: Error) -> Result<Answer, Error> {
        *self.greeted.lock() = None;
        let (store, Seat { federation, member }) = (&self.federation.store, theirs.from);
        let was_member = |state: &Arc<State>| {
            let roster = state.roster();
            let is_removed =
                roster.federation == federation && member < roster.next_member && !roster.has(member);
            is_removed || state.forced_out == Some(theirs.from)
        };
        match store.copy().filter(was_member) {
            Some(state) => Ok(Answer::Removed {
                passport: state.passport(&store.node)?,
                federation,
                epoch: state.epoch(),
            }),
            None => Err(error).inspect_err(|error| self.note(Incident::Refused, error)),
        }
    }

    async fn vote(&self, logged: u64, asks: Vec<Ask>) -> Result<Answer, Error> {
        let store = &self.federation.store;
        let (_, Greeted { seat, member, .. }) =
            self.check(asks.iter().map(|(_, ask)| ask.epoch).max().unwrap_or(0)).await?;
        // The other reserved keys are the gate, the document and the log.
        let is_name =
            |name: &Bytes| name.strip_prefix(RESERVED).is_none_or(|rest| rest.starts_with(b"roster/"));
        if asks.len() > BATCH_NAMES_MAX || !asks.iter().all(|(name, _)| is_name(name)) {
            return Err(forbidden("the questions are invalid"))
                .inspect_err(|error| self.note(Incident::Refused, error));
        }
        self.federation.proposals.remotes.get(seat, member).seen.fetch_max(logged, Relaxed);
        let responses = store.ask(seat, asks).await?;
        Ok(Answer::Responses { logged: store.logged(), responses })
    }

    /// Checks that the asker is a member, and that this cluster knows an epoch.
    async fn check(&self, epoch: u64) -> Result<(Arc<State>, Greeted), Error> {
        let (store, greeted) = (&self.federation.store, *self.greeted.lock());
        if greeted.is_some() && store.copy().is_some_and(|state| state.epoch() < epoch) {
            store.load().await?;
        }
        let is_valid = |(state, greeted): &(Arc<State>, Greeted)| {
            let known = state.roster().profiles.get(&greeted.member);
            state.is_linked(greeted.seat, greeted.member)
                && state.epoch() >= epoch
                && known.is_some_and(|known| known.authority == greeted.authority)
        };
        let checked = store.copy().zip(greeted).filter(is_valid);
        let checked = checked
            .ok_or_else(|| forbidden("the sender has not shown that it is a member of the federation"));
        checked.inspect_err(|error| self.note(Incident::Refused, error))
    }

    fn note(&self, incident: Incident, error: &Error) {
        incident.note(format_args!("node {}: {}", self.node.short(), error.message));
    }
}

fn forbidden(reason: &'static str) -> Error {
    Error::new(ErrorKind::Forbidden, reason)
}
