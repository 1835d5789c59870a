//! The simulated network: one connection per pair of hosts, which behaves like TCP.
//!
//! A connection has two sides, and each side learns of its end by itself. It gets a notice soon if the peer closes the
//! connection. If the way is cut, it hears nothing until it gives up. Frames wait while a way is cut, and arrive late if the
//! connection lasts. Every delay is drawn from the seed.
//!
//! Invariant: frames of one connection arrive in order or not at all, and never in a later connection. There are two exceptions:
//! repeated frames arrive late, and urgent messages overtake the queue of a narrow way.

mod certificates;
mod datagrams;
mod echo;
mod links;
mod pair;
mod places;
mod strangers;
mod transport;
mod ways;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::{ClusterId, NodeId, planted};
use slipring_security::{Credentials, Distrust};
use slipring_transport::{Identity, Inbox};
use slipring_wire::{Frame, Greeting, Hello, Message, Reply, Request};
use tokio::sync::oneshot;

use crate::journal::Journal;
use datagrams::{Mailbox, Post};
use links::{Accepted, Packet};
use pair::Pair;
use places::Places;
use strangers::Strangers;
use ways::Ways;

pub(crate) use transport::SimTransport;

/// After how long without a frame a side gives its connection up, in milliseconds.
const SILENCE_MS: u64 = 2_000;

/// Hosts cannot compare clocks if their answers take this much longer, in milliseconds.
const SLOW_MS: u64 = 700;

/// How long a sender waits for the receipt of a packet before it sends it again, in milliseconds.
const RESEND_MS: u64 = 200;
/// The longest such wait: a packet that is lost more often arrives after it.
const RESEND_MS_MAX: u64 = 1_600;

/// The most bytes for which an urgent message waits: those that the kernel has accepted, and one piece of a frame.
const UNSENT_BYTES: u64 = 384 * 1024;

/// The rest after two hosts have refused each other, in milliseconds.
const REFUSED_MS: u64 = 200;

/// The answer to a question, or the reason why the two hosts refuse each other.
type Answer = Result<(Hello, Reply), Distrust>;

/// An event or a message that reaches a host.
pub(crate) enum Delivery {
    Dialled(Hello),
    Connected(Hello),
    Disconnected(NodeId),
    Frame { from: NodeId, bytes: Bytes },
    Question { asker: Box<Hello>, answerer: Hello, request: Request, reply: oneshot::Sender<Answer> },
    Task(BoxFuture<'static, ()>),
}

/// The network of a run.
pub(crate) struct Network {
    state: Mutex<State>,
    journal: Arc<Journal>,
}

struct State {
    rng: Rng,
    delay_ms: u64,
    ports: Vec<Port>,
    places: Places,
    /// By lower and higher host.
    pairs: BTreeMap<(usize, usize), Pair>,
    ways: Ways,
    questions: Vec<Question>,
    packets: Vec<Packet>,
    links_opened: u64,
    post: Post,
    strangers: Strangers,
}

/// A host's end of the network.
#[derive(Default)]
struct Port {
    life: Option<Life>,
    /// Whether the machine is on, and closes the connections of a process that has ended.
    is_powered: bool,
    is_paused: bool,
    deliveries: Vec<Delivery>,
    mailbox: Option<Arc<Mailbox>>,
}

/// A process that accepts connections.
struct Life {
    hello: Hello,
    credentials: Arc<Credentials>,
    /// Whether it shows its key without the authority.
    is_uncertified: bool,
    inbox: Arc<dyn Inbox>,
    peers: BTreeMap<NodeId, String>,
    links: Accepted,
}

struct Question {
    from: usize,
    to: usize,
    due: u64,
    asker: Hello,
    request: Request,
    reply: oneshot::Sender<Answer>,
}

impl Network {
    pub(crate) fn new(seed: u64, hosts: usize, journal: Arc<Journal>) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0x6e65_7477_6f72_6b00);
        let delay_ms = rng.u64(1..25);
        let all = (0..hosts).flat_map(|low| (low + 1..hosts).map(move |high| (low, high)));
        let state = State {
            rng,
            delay_ms,
            ports: (0..hosts).map(|_| Port::default()).collect(),
            places: Places::new(hosts),
            pairs: all.map(|pair| (pair, Pair::default())).collect(),
            ways: Ways::default(),
            questions: Vec::new(),
            packets: Vec::new(),
            links_opened: 0,
            post: Post::new(seed),
            strangers: Strangers::new(seed),
        };
        Self { state: Mutex::new(state), journal }
    }

    /// Sets the longest delay of a packet without faults, which the seed chooses otherwise.
    #[cfg(test)]
    pub(crate) fn limit_delay(&self, delay_ms: u64) {
        self.state.lock().delay_ms = delay_ms;
    }

    /// Whether two hosts are connected and answer each other in time.
    pub(crate) fn are_in_touch(&self, a: usize, b: usize) -> bool {
        let mut state = self.state.lock();
        let ways = [(a, b), (b, a)];
        let slow_ms: u64 = ways.iter().map(|(from, to)| state.ways.slow_ms(*from, *to)).sum();
        let is_lossy = ways.iter().any(|(from, to)| state.ways.lost(*from, *to) > 0);
        let is_open = !state.ways.is_cut(a, b) && !state.ways.is_cut(b, a);
        let are_up = state.is_listening(a) && state.is_listening(b);
        let (pair, _) = state.pair(a, b);
        is_open && are_up && !is_lossy && slow_ms < SLOW_MS && pair.is_up(0) && pair.is_up(1)
    }

    /// Connects a process to the network.
    pub(crate) fn attach(
        self: &Arc<Self>,
        host: usize,
        identity: Identity,
        inbox: Arc<dyn Inbox>,
    ) -> SimTransport {
        let Identity { hello, credentials } = identity;
        self.state.lock().port(host).life = Some(Life {
            hello,
            credentials,
            is_uncertified: false,
            inbox,
            peers: BTreeMap::new(),
            links: Accepted::default(),
        });
        SimTransport::new(Arc::clone(self), host)
    }

    /// Disconnects a process. With `keeps_power` its machine closes the connections, so that peers get a notice.
    pub(crate) fn detach(&self, host: usize, keeps_power: bool) {
        let mut state = self.state.lock();
        *state.port(host) = Port { is_powered: keeps_power, ..Port::default() };
        let lost: usize = state.pairs_of(host).map(|(_, pair, side)| pair.end(side)).sum();
        self.journal.count("frames lost", lost as u64);
    }

    /// A machine has power.
    pub(crate) fn power_on(&self, host: usize) {
        self.state.lock().port(host).is_powered = true;
    }

    pub(crate) fn set_paused(&self, host: usize, is_paused: bool) {
        self.state.lock().port(host).is_paused = is_paused;
    }

    /// Lets strangers with these ids send messages to a host until the given time.
    pub(crate) fn visit(&self, host: usize, nodes: Vec<NodeId>, until: u64) {
        self.state.lock().strangers.visit(host, nodes, until);
    }

    /// Breaks the connection of two hosts, if there is one; `a` gets the notice at once.
    pub(crate) fn reset(&self, a: usize, b: usize) {
        let mut state = self.state.lock();
        let (pair, side) = state.pair(a, b);
        if pair.is_up(side) {
            self.journal.count("resets", 1);
            state.close(a, b, &self.journal, "reset");
        }
    }

    /// Silences a host's connection with a node, until it is replaced or released.
    pub(crate) fn stick(&self, host: usize, peer: NodeId) {
        let mut state = self.state.lock();
        state.pairs_of(host).for_each(|(_, pair, side)| pair.is_stuck |= pair.peer(side) == peer);
    }

    /// Lets the stuck connections of a host go on.
    pub(crate) fn release(&self, host: usize) {
        self.state.lock().pairs_of(host).for_each(|(_, pair, _)| pair.is_stuck = false);
    }

    /// Brings the network up to date: opens and closes connections, and delivers frames.
    pub(crate) fn step(&self) {
        let mut state = self.state.lock();
        let pairs: Vec<(usize, usize)> = state.pairs.keys().copied().collect();
        for (low, high) in pairs {
            state.step_side(low, high, &self.journal);
            state.step_side(high, low, &self.journal);
            state.connect(low, high, &self.journal);
        }
        state.hear_strangers(self.journal.now_ms(), &self.journal);
        state.ask(self.journal.now_ms());
        state.deliver_packets(self.journal.now_ms());
        state.deliver_datagrams(self.journal.now_ms());
    }

    /// Takes the deliveries for a host, with its inbox; `None` while no process runs.
    pub(crate) fn deliveries(&self, host: usize) -> Option<(Arc<dyn Inbox>, Vec<Delivery>)> {
        let mut state = self.state.lock();
        let port = state.port(host);
        let inbox = Arc::clone(&port.life.as_ref()?.inbox);
        Some((inbox, std::mem::take(&mut port.deliveries)))
    }

    /// The number of messages that a host has sent on its current connections.
    pub(crate) fn messages_of(&self, host: usize) -> u64 {
        self.state.lock().pairs_of(host).map(|(_, pair, side)| pair.messages(side)).sum()
    }

    /// Sends the messages of a host, one frame per peer.
    pub(crate) fn flush(&self, host: usize) {
        let now = self.journal.now_ms();
        let mut state = self.state.lock();
        let Some(cluster) = state.port(host).life.as_ref().map(|life| life.hello.cluster) else { return };
        for peer in (0..state.ports.len()).filter(|peer| *peer != host) {
            if !state.pair(host, peer).0.is_speaking(usize::from(host > peer)) {
                continue;
            }
            let delay = state.delay(host, peer) + state.resending(host, peer, &self.journal);
            let bandwidth = state.ways.bytes_per_ms;
            let (pair, side) = state.pair(host, peer);
            let queued_ms = bandwidth.map_or(0, |bytes_per_ms| pair.occupy(side, now, bytes_per_ms));
            let urgent_ms = bandwidth.map_or(0, |bytes_per_ms| queued_ms.min(UNSENT_BYTES / bytes_per_ms));
            if let Some(bytes) = pair.send_urgent(side, cluster.unwrap_or_default(), now + delay + urgent_ms)
            {
                self.journal.mark(host, peer, &bytes);
            }
            let delay = delay + queued_ms;
            if let Some(bytes) = pair.send(side, cluster.unwrap_or_default(), now + delay) {
                self.journal.mark(host, peer, &bytes);
                self.journal.count("frames", 1);
                state.strangers.overhear(host, &bytes);
                state.echo((host, peer), now + delay, &bytes, &self.journal);
            }
        }
    }
}

impl State {
    fn port(&mut self, host: usize) -> &mut Port {
        self.ports.get_mut(host).expect("every host has a port")
    }

    /// The pair of two hosts, and which side of it `host` is.
    fn pair(&mut self, host: usize, peer: usize) -> (&mut Pair, usize) {
        let key = (host.min(peer), host.max(peer));
        (self.pairs.get_mut(&key).expect("every two hosts are a pair"), usize::from(host > peer))
    }

    /// Every pair of a host: the other one, the pair, and which side of it `host` is.
    fn pairs_of(&mut self, host: usize) -> impl Iterator<Item = (usize, &mut Pair, usize)> {
        self.pairs.iter_mut().filter_map(move |(key, pair)| match *key {
            (low, high) if low == host => Some((high, pair, 0)),
            (low, high) if high == host => Some((low, pair, 1)),
            _ => None,
        })
    }

    /// Whether a process runs and is not paused.
    fn is_listening(&self, host: usize) -> bool {
        self.ports.get(host).is_some_and(|port| port.life.is_some() && !port.is_paused)
    }

    fn delay(&mut self, from: usize, to: usize) -> u64 {
        self.rng.u64(1..=self.delay_ms) + self.ways.slow_ms(from, to)
    }

    /// How long a packet takes longer because it is lost and sent again. The wait doubles each time, as with TCP.
    fn resending(&mut self, from: usize, to: usize, journal: &Journal) -> u64 {
        let percent = self.ways.lost(from, to).min(95);
        let (mut waited, mut wait) = (0, RESEND_MS);
        while percent > 0 && wait <= RESEND_MS_MAX && self.rng.u8(..100) < percent {
            journal.count("packets lost", 1);
            waited += wait;
            wait *= 2;
        }
        waited
    }

    /// Repeats a frame, if this way doubles frames.
    fn echo(&mut self, (from, to): (usize, usize), due: u64, frame: &Bytes, journal: &Journal) {
        let percent = self.ways.doubled(from, to);
        if percent == 0 || self.rng.u8(..100) >= percent {
            return;
        }
        if let Some(bytes) = echo::echo(frame) {
            let due = due + self.rng.u64(echo::LATER_MS);
            let (pair, side) = self.pair(from, to);
            pair.echo(side, due, bytes);
            journal.count("frames doubled", 1);
        }
    }

    /// Delivers the frames of `peer` to `host`. Ends `host`'s side if the peer has closed the connection, or was silent for too
    /// long.
    fn step_side(&mut self, host: usize, peer: usize, journal: &Journal) {
        let now = journal.now_ms();
        let (is_open, is_listening) = (!self.ways.is_cut(peer, host), self.is_listening(host));
        let (is_peer_listening, is_peer_powered) = (self.is_listening(peer), self.port(peer).is_powered);
        let notice = now + self.delay(peer, host);
        let (pair, side) = self.pair(host, peer);
        if !pair.is_up(side) {
            return;
        }
        let (is_open, is_peer_up) = (is_open && !pair.is_stuck, pair.is_up(1 - side));
        if is_open && is_peer_listening && is_peer_up {
            pair.heard(side, now);
        }
        if !is_listening {
            return;
        }
        let frames = if is_open { pair.arrived(side, now) } else { Vec::new() };
        let is_told = is_open && is_peer_powered && !is_peer_up && pair.is_notice_due(side, now, notice);
        let is_silent = now.saturating_sub(pair.heard_at(side)) > SILENCE_MS;
        let from = pair.peer(side);
        self.port(host).deliveries.extend(frames.into_iter().map(|bytes| Delivery::Frame { from, bytes }));
        if is_told || is_silent {
            self.close(host, peer, journal, if is_told { "closed by the peer" } else { "silent" });
        }
    }

    /// Ends `host`'s side of its connection with `peer`.
    fn close(&mut self, host: usize, peer: usize, journal: &Journal, why: &str) {
        let redial_at = journal.now_ms() + self.rng.u64(50..400);
        let (pair, side) = self.pair(host, peer);
        let node = pair.peer(side);
        pair.redial_at(redial_at);
        journal.count("frames lost", pair.end(side) as u64);
        journal.count("disconnects", 1);
        journal.note(format_args!("host {host} lost its connection with host {peer}: {why}"));
        self.port(host).deliveries.push(Delivery::Disconnected(node));
    }

    /// Connects two hosts if both can and one has the other as a peer.
    fn connect(&mut self, low: usize, high: usize, journal: &Journal) {
        let now = journal.now_ms();
        let is_open = !self.ways.is_cut(low, high) && !self.ways.is_cut(high, low);
        let is_possible = self.is_listening(low) && self.is_listening(high) && is_open;
        if !is_possible || !self.pair(low, high).0.is_free(now) {
            return;
        }
        let life =
            |host: usize| self.ports.get(host).and_then(|port| port.life.as_ref()).expect("it listens");
        let (low_address, high_address) = (self.places.address(low), self.places.address(high));
        let dials = |from, address| life(from).peers.values().any(|at| at == address);
        let meets = |from, to, address| life(from).peers.get(&life(to).hello.node) == Some(address);
        let (low_dials, high_dials) = (dials(low, &high_address), dials(high, &low_address));
        // Hosts of different clusters come here in each tick, and a greeting is costly.
        let greeting = |state: &mut Self, host: usize| {
            through_a_greeting(&state.port(host).life.as_ref().expect("it listens").hello)
        };
        if !meets(low, high, &high_address) && !meets(high, low, &low_address) {
            if self.pair(low, high).0.is_dial_due(now) {
                for (from, to, dials) in [(low, high, low_dials), (high, low, high_dials)] {
                    let dialled = dials.then(|| Delivery::Dialled(greeting(self, from)));
                    self.port(to).deliveries.extend(dialled);
                }
            }
            return;
        }
        let (low_hello, high_hello) = (greeting(self, low), greeting(self, high));
        if !self.trust_each_other(low, high) {
            journal.count("certificates refused", 1);
            journal.note(format_args!("host {low} and host {high} refuse each other"));
            return self.pair(low, high).0.redial_at(now + REFUSED_MS);
        }
        // Planted bug: a start from a copied directory takes the id of a member that answers.
        if planted("CopyTakesId") {
            self.drop_earlier_start(low, &high_hello, journal);
            self.drop_earlier_start(high, &low_hello, journal);
        }
        // These two hosts have no connection, so one with the same node leads to another start at another address.
        if self.connected_host(low, high_hello.node).is_some()
            || self.connected_host(high, low_hello.node).is_some()
        {
            journal.note(format_args!(
                "host {low} or host {high} is connected with another start of the other's node"
            ));
            return self.pair(low, high).0.redial_at(now + REFUSED_MS);
        }
        journal.count("connects", 1);
        journal.note(format_args!("host {low} and host {high} are connected"));
        self.pair(low, high).0.open(now, low_hello.node, high_hello.node);
        self.port(low).deliveries.push(Delivery::Connected(high_hello));
        self.port(high).deliveries.push(Delivery::Connected(low_hello));
    }

    /// Ends the connection of a host with an earlier start of the node that greets it.
    fn drop_earlier_start(&mut self, host: usize, later: &Hello, journal: &Journal) {
        let Some(other) = self.connected_host(host, later.node) else { return };
        if self.port(other).life.as_ref().is_some_and(|life| life.hello.incarnation < later.incarnation) {
            self.close(host, other, journal, "replaced by a later start");
        }
    }

    /// Delivers the questions that are due. One that cannot be delivered is dropped, so that its sender gets an error.
    fn ask(&mut self, now: u64) {
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.questions).into_iter().partition(|asked| asked.due <= now);
        self.questions = later;
        for Question { from, to, asker, request, reply, .. } in due {
            let is_open = !self.ways.is_cut(from, to) && !self.ways.is_cut(to, from) && self.is_listening(to);
            if is_open && let Err(distrust) = self.check_question(from, to) {
                // An asker that is gone needs no answer.
                let _ = reply.send(Err(distrust));
                continue;
            }
            let port = self.port(to);
            if let Some(life) = port.life.as_ref().filter(|_| is_open) {
                let answerer = life.hello.clone();
                let asker = Box::new(asker);
                port.deliveries.push(Delivery::Question { asker, answerer, request, reply });
            }
        }
    }
}

/// A description of a node after encoding and decoding.
fn through_a_greeting(hello: &Hello) -> Hello {
    let greeting = Greeting { hello: hello.clone(), secret: None, to: None };
    Greeting::decode(&greeting.encode()).expect("its own encoding").hello
}

/// A message after encoding and decoding.
fn through_a_frame(message: Message) -> Option<Message> {
    let frame = Frame::new(ClusterId::default(), 0, vec![message]);
    Frame::decode(frame.encode()).expect("its own encoding").messages.pop()
}
