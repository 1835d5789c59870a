//! Questions about names on their way to a cluster, this one included. Those that wait together travel as one batch.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use slipring_model::Error;
use slipring_names::acceptor::{Ask, Claim, Seat};
use slipring_names::{Member, Response, Step};
use tokio::sync::{mpsc, oneshot};

use crate::limits::{BATCH_BYTES, BATCH_NAMES_MAX};
use crate::message::{self, Answer, Question};
use crate::metrics::Incident;
use crate::remote::Remotes;
use crate::store::Store;

/// The most batches on their way to this cluster's bucket, and to another cluster. Fewer batches are larger, and so cheaper.
const OWN_FLIGHTS_MAX: usize = 2;
const REMOTE_FLIGHTS_MAX: usize = 16;
/// The most bytes that wait for one cluster.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The answer of a cluster in a turn of a proposer. `None` if no answer will come.
pub(crate) type Answered = (Member, u32, Option<Response<Claim>>);

/// The receiver of an answer.
pub(crate) enum Asker {
    Proposer(mpsc::UnboundedSender<Answered>, u32),
    Waiter(oneshot::Sender<Response<Claim>>),
    /// The question is a notice.
    Absent,
}

pub(crate) struct VoteQueues {
    store: Arc<Store>,
    remotes: Arc<Remotes>,
    all: Mutex<BTreeMap<(Seat, Member), VoteQueue>>,
}

#[derive(Default)]
struct VoteQueue {
    waiting: VecDeque<(Ask, Asker)>,
    bytes: usize,
    /// The tasks that send its batches.
    flights: usize,
    /// Whether one of them has not taken its first batch yet.
    is_boarding: bool,
}

impl VoteQueues {
    pub(crate) fn new(store: Arc<Store>, remotes: Arc<Remotes>) -> Arc<Self> {
        Arc::new(Self { store, remotes, all: Mutex::default() })
    }

    /// Sends a question.
    pub(crate) fn send(self: &Arc<Self>, seat: Seat, to: Member, ask: Ask, asker: Asker) {
        let mut all = self.all.lock();
        let queue = all.entry((seat, to)).or_default();
        if queue.bytes >= WAITING_BYTES_MAX {
            Incident::Backlog.note(format_args!("member {}", to.0));
            return asker.answer(to, None);
        }
        queue.bytes += bytes_of(&ask);
        queue.waiting.push_back((ask, asker));
        let flights_max = if to == seat.member { OWN_FLIGHTS_MAX } else { REMOTE_FLIGHTS_MAX };
        if !queue.is_boarding && queue.flights < flights_max {
            (queue.is_boarding, queue.flights) = (true, queue.flights + 1);
            self.store.node.spawn("batches of names", Arc::clone(self).fly(seat, to));
        }
    }

    /// Sends a question, and waits for its answer.
    pub(crate) async fn ask(self: &Arc<Self>, seat: Seat, to: Member, ask: Ask) -> Option<Response<Claim>> {
        let (reply, answer) = oneshot::channel();
        self.send(seat, to, ask, Asker::Waiter(reply));
        answer.await.ok()
    }

    async fn fly(self: Arc<Self>, seat: Seat, to: Member) {
        // Other tasks that are ready add their questions first.
        tokio::task::yield_now().await;
        while let Some((mut asks, askers)) = self.board(seat, to) {
            let mut askers = askers.into_iter();
            while !asks.is_empty() {
                let Ok(responses) = self.deliver(seat, to, &asks).await else { break };
                // A cluster leaves the last questions out if its answers are large.
                asks.drain(..responses.len());
                responses
                    .into_iter()
                    .zip(&mut askers)
                    .for_each(|(response, asker)| asker.answer(to, Some(response)));
            }
            askers.for_each(|asker| asker.answer(to, None));
        }
    }

    /// Takes the next batch, or ends the flight.
    fn board(&self, seat: Seat, to: Member) -> Option<(Vec<Ask>, Vec<Asker>)> {
        let mut all = self.all.lock();
        let queue = all.get_mut(&(seat, to))?;
        queue.is_boarding = false;
        let (mut asks, mut askers, mut bytes) = (Vec::new(), Vec::new(), 0);
        while asks.len() < BATCH_NAMES_MAX
            && bytes < BATCH_BYTES
            && let Some((ask, asker)) = queue.waiting.pop_front()
        {
            queue.bytes -= bytes_of(&ask);
            if !asker.has_given_up() {
                bytes += bytes_of(&ask);
                asks.push(ask);
                askers.push(asker);
            }
        }
        if !asks.is_empty() {
            return Some((asks, askers));
        }
        queue.flights -= 1;
        if queue.flights == 0 {
            all.remove(&(seat, to));
        }
        None
    }

    async fn deliver(&self, seat: Seat, to: Member, asks: &[Ask]) -> Result<Vec<Response<Claim>>, Error> {
        // The own cluster is not asked twice. Its refusal of a fast vote tells the client that nothing was done.
        if to == seat.member {
            return self.store.ask(seat, asks.to_vec()).await;
        }
        let remote = self.remotes.get(seat, to);
        let epoch = asks.iter().map(|(_, request)| request.epoch).max().unwrap_or(0);
        let question = Question::Ask { logged: self.store.logged(), asks: asks.to_vec() };
        let answer = match remote.ask(epoch, &question).await {
            Err(_) if remote.contact().problem.is_none() => remote.ask(epoch, &question).await,
            answer => answer,
        };
        match answer? {
            Answer::Responses { logged, responses } if (1..=asks.len()).contains(&responses.len()) => {
                remote.seen.fetch_max(logged, Relaxed);
                Ok(responses)
            }
            _ => Err(message::unexpected()),
        }
    }
}

impl Asker {
    fn answer(self, from: Member, response: Option<Response<Claim>>) {
        // An asker that is gone needs no answer.
        match (self, response) {
            (Self::Proposer(answers, turn), response) => drop(answers.send((from, turn, response))),
            (Self::Waiter(reply), Some(response)) => drop(reply.send(response)),
            (Self::Waiter(_) | Self::Absent, _) => {}
        }
    }

    fn has_given_up(&self) -> bool {
        matches!(self, Self::Proposer(answers, _) if answers.is_closed())
    }
}

fn bytes_of((name, request): &Ask) -> usize {
    let value = match &request.step {
        Step::VoteFast(claim) | Step::Accept(_, claim) | Step::Learn(claim) => claim.value.len(),
        Step::Read | Step::Prepare(_) => 0,
    };
    size_of::<(Ask, Asker)>() + name.len() + value
}
