//! A shard in memory, and a client for it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{Actor, Dot, Error, ErrorKind, Position, Timestamp, record_name};
use slipring_service::keyspace::{Home, Keyspace, Source};
use slipring_service::{Cell, Change, Context, Kind};

use crate::{Client, Effects, Handler};

#[derive(Default)]
pub(super) struct Shard {
    pub(super) records: BTreeMap<Bytes, Bytes>,
    pub(super) now_ms: u64,
    /// The records that were read. A proposal reads each only once.
    pub(super) reads: RefCell<BTreeSet<Bytes>>,
    pub(super) written_bytes: usize,
    /// Whether collections get objects, trims detach pages, and long strings get pages, as on a leader.
    pub(super) is_leader: bool,
    /// The most memory that a transaction may reserve.
    pub(super) room: Option<usize>,
    /// The number of transactions that run before the upgrade from 0.1.4 finishes.
    pub(super) held_transactions: usize,
    revision: u64,
}

impl Source for Shard {
    fn read(&self, name: &Bytes) -> Result<Option<Bytes>, Error> {
        self.reads.borrow_mut().insert(name.clone());
        Ok(self.records.get(name).cloned())
    }

    fn keys(&self, _: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        Ok((self.records.keys().filter(|name| !record_name::is_cell(name)).cloned().collect(), None))
    }

    fn frees_detached(&self) -> bool {
        self.is_leader
    }

    fn packs_collections(&self) -> bool {
        self.held_transactions == 0
    }

    fn has_objects(&self) -> bool {
        self.is_leader
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn may_page_string(&self, _: &Bytes) -> Result<bool, Error> {
        Ok(self.is_leader)
    }

    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        match self.room {
            Some(room) if bytes > room => Err(Error::new(ErrorKind::Overloaded, "no room")),
            _ => Ok(()),
        }
    }

    fn check_time(&self) -> Result<(), Error> {
        Ok(())
    }
}

impl Shard {
    /// A shard whose upgrade finishes after some transactions, so that its trees mix plain and packed nodes.
    pub(super) fn held_for(held_transactions: usize) -> Self {
        Self { held_transactions, ..Self::default() }
    }

    /// The values of all records by their names.
    pub(super) fn values(&self) -> BTreeMap<Bytes, Bytes> {
        let value = |record| Cell::decode(record).expect("a cell").value(0).expect("a value").bytes.to_vec();
        self.records.iter().map(|(name, record)| (name.clone(), value(record).into())).collect()
    }

    /// Runs a command whose words are separated by spaces.
    pub(super) fn run(&mut self, command: &str) -> Vec<String> {
        self.ask(&command.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs one transaction, and stores its changes. Dead pages go at once.
    pub(super) fn transact<R>(&mut self, work: impl FnOnce(&Keyspace<'_>) -> R) -> R {
        let context = Context {
            now_ms: self.now_ms,
            random: self.revision,
            default_ttl_ms: None,
            keeps_siblings: false,
        };
        let keys = Keyspace::new(self, context, false);
        let (result, outcome) = (work(&keys), keys.finish());
        self.held_transactions = self.held_transactions.saturating_sub(1);
        for key in outcome.changes {
            let stored = self.records.get(&key.name).cloned();
            let stored =
                stored.as_deref().map(|record| Cell::decode(record).expect("a cell")).unwrap_or_default();
            let change = key.of_header(&stored);
            if matches!(change, Some(Change::Clear { .. })) {
                self.records.retain(|name, _| record_name::split(name).0 != key.name);
            }
            key.pages.iter().for_each(|(number, page)| {
                self.store(
                    &Home::page_name(key.home.as_ref(), &key.name, *number),
                    page.clone().map(|page| (page, None)),
                    Kind::String,
                )
            });
            let kind = key.header.as_ref().map_or(Kind::String, |header| header.kind);
            self.store(&key.name, key.header.map(|header| (header.value, header.expires_at)), kind);
        }
        result
    }

    /// Runs one transaction, and drops its changes. Also returns the bytes of the pages and headers that it has built.
    pub(super) fn attempt<R>(&self, work: impl FnOnce(&Keyspace<'_>) -> R) -> (R, usize) {
        let context = Context { now_ms: self.now_ms, random: 1, default_ttl_ms: None, keeps_siblings: false };
        let keys = Keyspace::new(self, context, false);
        let (result, changes) = (work(&keys), keys.finish().changes);
        let pages = changes.iter().flat_map(|key| &key.pages).filter_map(|(_, page)| page.as_ref());
        let headers = changes.iter().filter_map(|key| Some(&key.header.as_ref()?.value));
        (result, pages.chain(headers).map(Bytes::len).sum())
    }

    /// Runs a command. Returns the lines of its reply that are values: strings, numbers, errors, and `nil`.
    pub(super) fn ask(&mut self, words: &[&str]) -> Vec<String> {
        let (name, words) = (
            words.first().expect("a name").to_lowercase(),
            words.iter().map(|word| Bytes::from(word.to_string())).collect::<Vec<_>>(),
        );
        let subcommand = || format!("{name}|{}", words[1].to_ascii_lowercase().escape_ascii());
        let handler = Handler::named(&name).or_else(|| Handler::named(&subcommand())).expect("a command");
        let mut reply = Vec::new();
        let ran = self.transact(|keys| {
            handler.run(keys, &words, &Client::default(), &mut Effects::default(), &mut reply)
        });
        ran.expect("no limit");
        let value = |line: &str| match line {
            "$-1" | "*-1" => Some("nil".to_owned()),
            _ => (!line.starts_with(['*', '$'])).then(|| line.trim_start_matches([':', '+']).to_owned()),
        };
        String::from_utf8(reply).expect("text").lines().filter_map(value).collect()
    }

    /// The number of records that a command reads and writes. It must succeed, and its changes are dropped.
    pub(super) fn cost(&self, name: &str, words: &[Bytes]) -> usize {
        self.reads.take();
        let context = Context { now_ms: self.now_ms, random: 1, default_ttl_ms: None, keeps_siblings: false };
        let keys = Keyspace::new(self, context, false);
        let mut reply = Vec::new();
        let handler = Handler::named(name).expect("a command");
        handler.run(&keys, words, &Client::default(), &mut Effects::default(), &mut reply).expect("no limit");
        assert!(!reply.starts_with(b"-"), "{words:?}: {}", reply.escape_ascii());
        let written: usize = keys.finish().changes.iter().map(|key| 1 + key.pages.len()).sum();
        self.reads.borrow().len() + written
    }

    pub(super) fn store(&mut self, name: &Bytes, value: Option<(Bytes, Option<u64>)>, kind: Kind) {
        let Some((value, expires_at)) = value else { return drop(self.records.remove(name)) };
        self.revision += 1;
        let (dot, change, mut record) = (
            Dot { actor: Actor::OF_SHARDS, counter: self.revision },
            Change::Put { value, expires_at, seen: None },
            Vec::new(),
        );
        Cell::default()
            .changed(&change, dot, Timestamp::default())
            .with_kind(dot, kind)
            .with_cells(dot)
            .encode(&mut record);
        self.written_bytes += record.len();
        self.records.insert(name.clone(), record.into());
    }
}
