//! Claims: before a replica coordinates the writes of a partition, the previous coordinator finishes its own.
//!
//! Nodes learn of a layout, a stop or a start at different times, so for a moment they send the writes of a key to different
//! replicas. Those replicas take turns (`tenures`).
//!
//! Invariant: a peer that is gone or silent delays a write, and never prevents it.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use slipring_model::{Error, NodeId};
use slipring_replica::View;
use slipring_tasks::Boxed;
use slipring_wire::{Claim, Reply, Request};

use crate::batch::Batch;
use crate::copies::unknown_layout;
use crate::in_flight::Entry;
use crate::labels::check_epoch;
use crate::requests::Requests;
use crate::target::Target;
use crate::tenures::{Admission, ClaimId, End, Parked, Round, Tenure, Verdict};

/// The most attempts of one claim. Only a new layout or a rival causes another attempt.
const ROUNDS_MAX: usize = 8;
/// A peer that is alive may take the request timeout divided by this number for a grant. The parked writes need the rest.
const GRANT_DIVISOR: u32 = 2;
/// A former replica has learned the layout and ended its writes after this many request timeouts.
const SETTLING_TIMEOUTS: u32 = 2;
/// For this many request timeouts after a peer has missed a claim, other claims do not wait for that peer.
const SILENCE_TIMEOUTS: u32 = 5;
/// The interval at which a claim looks for the first connection to a peer.
const CONNECTION_INTERVAL: Duration = Duration::from_millis(5);

/// A peer's answer to a claim.
enum Vote {
    Granted,
    /// This node has since adopted the peer's newer layout.
    Outdated,
    Missing,
}

impl Requests {
    /// Gives writes the tenures of their partitions. Returns `false` if this node lacks one that they need.
    #[inline]
    pub(crate) fn try_tenures(&self, target: Target<'_>, batch: &mut Batch) -> bool {
        if batch.tenures.is_empty()
            && batch.params.needs_tenure()
            && !self.tenures.is_uncontested(target.place)
        {
            let Some(held) = self.tenures.held(batch.params.bucket, &batch.positions) else { return false };
            batch.tenures = held;
        }
        true
    }

    /// Parks writes until this node has their tenures, and coordinates them then.
    pub(crate) fn wait_for_tenure(self: &Arc<Self>, target: Target<'_>, batch: Batch) {
        // Each partition has its own claim.
        if batch.is_shared {
            return self.submit(batch, &[], None);
        }
        let params = batch.params;
        let id = self.in_flight.insert(1, Entry::Parked(Box::new(batch)), params.deadline);
        let parked = || Parked { id, position: target.position };
        match self.tenures.admit(params.bucket, parked()) {
            Admission::Admitted(tenure) => self.start_parked(parked(), &tenure),
            Admission::MustClaim(claim) => self.start_claim(claim),
            Admission::Parked => {}
        }
    }

    /// Removes a parked write. Returns `None` if its deadline has ended it.
    fn unpark(&self, id: u64) -> Option<Batch> {
        let Entry::Parked(batch) = self.in_flight.remove(id)? else { return None };
        Some(*batch)
    }

    /// Rejects a parked write.
    pub(crate) fn reject_parked(&self, id: u64) {
        if let Some(batch) = self.unpark(id) {
            let message = "the coordinator of the key is changing; nothing was done, try again";
            self.answer(batch, Err(Error::unavailable(message)));
        }
    }

    fn start_parked(self: &Arc<Self>, write: Parked, tenure: &Arc<Tenure>) {
        let Some(mut batch) = self.unpark(write.id) else { return };
        let view = self.local.view();
        match Target::of(&view, batch.params.bucket, batch.position()) {
            // A new choice of the coordinator could return the write to a replica that has already refused it.
            Ok(target)
                if target.place.mine.is_some()
                    && (self.local.peering.may_serve() || self.may_answer_alone(target, &batch.params))
                    && check_epoch(&view, batch.params.bucket, batch.params.epoch).is_ok() =>
            {
                batch.tenures.push(Arc::clone(tenure));
                self.coordinate(target, batch);
            }
            _ => self.submit(batch, &[], None),
        }
    }

    fn start_claim(self: &Arc<Self>, id: ClaimId) {
        let requests = Arc::clone(self);
        self.local.peering.tasks.spawn("claim of a partition", async move {
            for _ in 0..ROUNDS_MAX {
                let Some(round) = requests.tenures.begin_round(id) else { return };
                requests.run_round(id, round).await;
            }
            for write in requests.tenures.abandon(id) {
                requests.reject_parked(write.id);
            }
        });
    }

    async fn run_round(self: &Arc<Self>, id: ClaimId, mut round: Round) {
        let claim = round.claim;
        let mut awaited = round.missing.clone();
        awaited.retain(|peer| !self.absences.is_silent(*peer, self.local.now()));
        let mut votes = FuturesUnordered::new();
        for peer in round.missing.clone() {
            votes.push(async move { (peer, self.ask_for_grant(peer, claim).await) });
        }
        while !awaited.is_empty()
            && let Some((peer, vote)) = votes.next().await
        {
            awaited.remove(&peer);
            match vote {
                Vote::Granted => round.note_grant(peer),
                Vote::Outdated => return,
                Vote::Missing => {}
            }
        }
        self.tenures.end_round(id, &round, |write, tenure| self.start_parked(write, tenure));
        // A silent peer receives the claim too, so its tenure ends when it recovers.
        while votes.next().await.is_some() {}
    }

    async fn ask_for_grant(&self, peer: NodeId, claim: Claim) -> Vote {
        let local = &self.local;
        let patience = local.timeouts.transition();
        let deadline = local.now().after(patience);
        // A node that has just started may serve before it is connected to the peer that has coordinated in its place.
        while !local.peering.is_reachable(peer) {
            if local.now() >= deadline {
                self.absences.note_gone(peer, &local.view().layout);
            }
            if local.now() >= deadline || self.absences.is_gone(peer) {
                return Vote::Missing;
            }
            tokio::time::sleep(CONNECTION_INTERVAL).await;
        }
        // A busy coordinator needs several round trips to end its writes. The probe tells it from a peer that hangs.
        let grant =
            local.peering.request(peer, Request::Claim(claim), local.timeouts.request / GRANT_DIVISOR);
        let probe = local.peering.request(peer, Request::Clock, patience);
        let note_silence = || {
            if local.now() >= deadline {
                self.absences.note_silent(peer, local.now().after(local.timeouts.request * SILENCE_TIMEOUTS));
            }
        };
        let reply = match select(grant, probe).await {
            Either::Left((reply, _)) => reply,
            Either::Right((Some(_), grant)) => grant.await,
            Either::Right((None, _)) => {
                note_silence();
                None
            }
        };
        match reply {
            Some(Reply::Done) => {
                self.absences.note_present(peer);
                Vote::Granted
            }
            Some(Reply::Stale { epoch }) if local.routing.at_least(epoch, patience).await => Vote::Outdated,
            // If the two nodes cannot agree on a layout, each further claim would wait as long.
            Some(_) => {
                note_silence();
                Vote::Missing
            }
            None => Vote::Missing,
        }
    }

    /// Answers the claim of a peer, once this node's writes to the partition have ended.
    pub fn serve_claim(self: &Arc<Self>, from: NodeId, id: u64, claim: Claim) {
        // The peer is about to coordinate, so the next claim of this node must wait for it.
        self.absences.note_present(from);
        let requests = Arc::clone(self);
        self.local.peering.tasks.spawn("claim of a peer", async move {
            let reply = requests.grant(from, &claim).await;
            requests.local.peering.answer(from, id, reply);
        });
    }

    async fn grant(&self, from: NodeId, claim: &Claim) -> Reply {
        // Under an older layout, this node could take the partition back without asking the peer.
        let knows_layout = self.local.routing.at_least(claim.epoch, self.local.timeouts.transition()).await;
        loop {
            match self.tenures.decide(from, claim) {
                Verdict::Defer(own_claim) => wait_for([own_claim]).await,
                _ if !knows_layout => return unknown_layout().into(),
                Verdict::Stale { epoch } => return Reply::Stale { epoch },
                Verdict::Grant(tenures) => {
                    wait_for(tenures).await;
                    return Reply::Done;
                }
            }
        }
    }

    /// Adapts the tenures to a new view. Call it before requests use the view.
    pub fn adopt(self: &Arc<Self>, view: &Arc<View>) {
        self.count_buckets(view);
        self.share_rules(view);
        let settled_at = self.local.now().after(self.local.timeouts.request * SETTLING_TIMEOUTS);
        for claim in self.tenures.adopt(view, settled_at) {
            self.start_claim(claim);
        }
    }

    /// Notes that a peer has connected, so that claims need its grant again.
    pub fn peer_connected(&self, peer: NodeId) {
        self.absences.note_present(peer);
        self.tenures.peer_connected(peer);
    }

    /// Ends all tenures, and waits up to `patience` for their writes. Once this node has stopped, no claim waits for them.
    pub fn resign(&self, patience: Duration) -> Boxed<'_, ()> {
        Boxed::new(async move {
            // The client of a write that takes longer gets an unknown outcome.
            let _ = tokio::time::timeout(patience, wait_for(self.tenures.end_all())).await;
        })
    }
}

async fn wait_for(ends: impl IntoIterator<Item = End>) {
    for mut end in ends {
        while end.changed().await.is_ok() {}
    }
}
