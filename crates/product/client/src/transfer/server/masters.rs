//! A source that is a Redis Cluster: its masters, and the way of each command to the master of its key.
//!
//! Invariant: a reply comes from the master that has the key now, also while its slot migrates.

use crate::connection::Reply;
use anyhow::Context;
use slipring_interchange::{Command, command};
use slipring_model::Slot;

use super::{Lost, Server};

const SLOTS: usize = 16_384;
/// The most redirections of one command.
const REDIRECTIONS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Masters {
    /// Sorted by address. A master without slots is among them, because it gets keys before it gets their slot.
    pub(super) servers: Vec<Server>,
    /// A second connection to each, for redirected commands. The first may have unread replies.
    spares: Vec<Server>,
    /// The index of the master of each slot.
    owners: Vec<usize>,
    /// All nodes, of which any can tell the masters after a failure.
    nodes: Vec<Member>,
}

/// A line of `CLUSTER NODES`.
struct Member {
    /// By its host name, if it announces one, because a certificate has that name.
    address: String,
    ip_address: String,
    is_master: bool,
    slots: Vec<usize>,
}

impl Member {
    /// `asked` is the address of the node that has sent the line.
    fn parse(line: &str, asked: &str) -> Option<Self> {
        let words: Vec<&str> = line.split(' ').collect();
        let has_flag = |flag: &str| words.get(2).is_some_and(|flags| flags.split(',').any(|own| own == flag));
        let mut names = words.get(1).filter(|_| !has_flag("noaddr") && !has_flag("handshake"))?.split(',');
        let ip_address = full_address(names.next()?.split('@').next()?, asked)?;
        let address = match names.next().filter(|name| !name.is_empty()) {
            Some(name) => format!("{name}:{}", ip_address.rsplit_once(':')?.1),
            None => ip_address.clone(),
        };
        let mut slots = Vec::new();
        // A migration is in brackets.
        for range in words.iter().skip(8).filter(|range| !range.starts_with('[')) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            slots.extend(first.parse().ok()?..=last.parse::<usize>().ok().filter(|last| *last < SLOTS)?);
        }
        // A dead master keeps its flag after a failover.
        let is_replaced = slots.is_empty() && (has_flag("fail") || has_flag("fail?"));
        Some(Self { address, ip_address, is_master: has_flag("master") && !is_replaced, slots })
    }
}

/// A node omits the brackets of IPv6, and the host if that is the one which the client has used.
fn full_address(text: &str, asked: &str) -> Option<String> {
    Some(match text.rsplit_once(':')? {
        ("", port) => format!("{}:{port}", asked.rsplit_once(':')?.0),
        (host, port) if host.contains(':') => format!("[{host}]:{port}"),
        _ => text.to_owned(),
    })
}

impl Masters {
    /// Asks for the masters again. Returns whether they have changed.
    pub(super) fn refresh(&mut self, seed: &Server) -> anyhow::Result<bool> {
        let mut nodes = self.ask_for_nodes(seed)?;
        nodes.sort_by(|one, other| one.address.cmp(&other.address));
        let masters = || nodes.iter().filter(|node| node.is_master);
        let mut owners = vec![None; SLOTS];
        for (index, master) in masters().enumerate() {
            for slot in &master.slots {
                *owners.get_mut(*slot).expect("the parser has checked the slot") = Some(index);
            }
        }
        let uncovered = || {
            Lost("some slots of the Redis Cluster have no master; see `redis-cli --cluster check`".to_owned())
        };
        self.owners = owners.into_iter().collect::<Option<_>>().ok_or_else(uncovered)?;
        let has_changed =
            masters().map(|master| master.address.as_str()).ne(self.servers.iter().map(Server::address));
        if has_changed {
            self.servers = masters().map(|master| seed.at(&master.address)).collect();
            self.spares = self.servers.iter().map(Server::another).collect();
        }
        self.nodes = nodes;
        Ok(has_changed)
    }

    fn ask_for_nodes(&mut self, seed: &Server) -> anyhow::Result<Vec<Member>> {
        let ask = |server: &mut Server| {
            let text = server.ask(0, command([&"CLUSTER", &"NODES"]))?.text();
            anyhow::Ok(text.lines().filter_map(|line| Member::parse(line, server.address())).collect())
        };
        let of_master = self.spares.iter_mut().find_map(|master| ask(master).ok());
        let mut replicas = self.nodes.iter().filter(|node| !node.is_master);
        let found = of_master.or_else(|| replicas.find_map(|node| ask(&mut seed.at(&node.address)).ok()));
        found.map_or_else(|| ask(&mut seed.at(seed.address())), Ok)
    }

    /// As [`Server::ask_each`]. A command without a key goes to any master.
    pub(super) fn ask_each(
        &mut self,
        database: u32,
        commands: &[Command],
        each: &mut dyn FnMut(Reply) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let result = self.pipeline(database, commands, each);
        if result.is_err() {
            // Any connection may have unread replies.
            for server in &mut self.servers {
                server.open = None;
            }
        }
        result
    }

    fn pipeline(
        &mut self,
        database: u32,
        commands: &[Command],
        each: &mut dyn FnMut(Reply) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        #[derive(Clone, Default)]
        struct Queue {
            commands: Vec<Command>,
            answered: usize,
            unread: usize,
        }
        const KNOWN: &str = "each slot has a master";
        let mut queues = vec![Queue::default(); self.servers.len()];
        let mut owners = Vec::new();
        for words in commands {
            let owner = *self.owners.get(slot_of(words)).expect(KNOWN);
            queues.get_mut(owner).expect(KNOWN).commands.push(words.clone());
            owners.push(owner);
        }
        for (words, owner) in commands.iter().zip(owners) {
            let queue = queues.get_mut(owner).expect(KNOWN);
            let server = self.servers.get_mut(owner).expect(KNOWN);
            let reply = server
                .next_reply(database, queue.commands.split_at(queue.answered).1, &mut queue.unread)
                .with_context(|| format!("master {}", server.address()))?;
            queue.answered += 1;
            each(self.follow(database, words, reply)?)?;
        }
        Ok(())
    }

    /// The reply to a command after all its redirections.
    fn follow(&mut self, database: u32, words: &Command, mut reply: Reply) -> anyhow::Result<Reply> {
        for _ in 0..REDIRECTIONS_MAX {
            let has_moved = reply.is_error("MOVED");
            if !has_moved && !reply.is_error("ASK") {
                return Ok(reply);
            }
            let text = reply.text();
            let index =
                self.master_in(&text).ok_or_else(|| Lost(format!("the masters have changed: {text}")))?;
            let spare = self.spares.get_mut(index).expect("each master has a spare");
            if has_moved {
                *self.owners.get_mut(slot_of(words)).expect("each slot has a master") = index;
            } else {
                spare.ask(database, command([&"ASKING"]))?;
            }
            reply = spare.try_ask(database, words.clone())?;
        }
        Err(Lost("the masters disagree about a slot".to_owned()).into())
    }

    /// The index of the master that a redirection names.
    fn master_in(&self, redirection: &str) -> Option<usize> {
        let target = full_address(redirection.rsplit(' ').next()?, self.servers.first()?.address())?;
        let mut masters = self.nodes.iter().filter(|node| node.is_master);
        masters.position(|master| master.address == target || master.ip_address == target)
    }
}

/// Each command of an import names one key, at its start.
fn slot_of(words: &Command) -> usize {
    let key = words.get(if words.first().is_some_and(|name| name == "XINFO") { 2 } else { 1 });
    key.map_or(0, |key| Slot::of(key).0.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_has_an_address_that_a_client_can_use() {
        for (announced, address) in [
            ("10.0.0.1:7000", "10.0.0.1:7000"),
            ("10.0.0.1:7000@17000,,shard-id=a", "10.0.0.1:7000"),
            ("10.0.0.1:7000@17000,one.example.com", "one.example.com:7000"),
            ("::1:7000@17000", "[::1]:7000"),
            (":7000@17000", "seed:7000"),
        ] {
            let line = format!("id {announced} myself,master - 0 0 1 connected 1-2 7 [7->-other]");
            let member = Member::parse(&line, "seed:1").expect("a member");
            assert_eq!((member.address.as_str(), member.slots), (address, vec![1, 2, 7]));
        }
    }
}
