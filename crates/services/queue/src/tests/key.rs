//! The records of one key, on which requests run as they do on a leader.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::saved_queue::SavedQueue;
use slipring_model::{Actor, Dot, Timestamp};
use slipring_service::{Cell, Cells, Change, Context, Footprint, Service, Subcells};

use crate::{QUEUES, Request, Response};

/// The key of a queue, and the clock and the revision of its shard.
#[derive(Default)]
pub(super) struct Key {
    header: Vec<u8>,
    cells: BTreeMap<Bytes, Vec<u8>>,
    pub(super) revision: u64,
    pub(super) now_ms: u64,
}

impl Key {
    pub(super) fn ask(&mut self, request: Request) -> Response {
        let context = Context { now_ms: self.now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
        self.change(&QUEUES.footprint(&request), |cells| QUEUES.execute(&context, request, cells))
    }

    /// The messages and the taken ids, as an export reads them.
    pub(super) fn saved(&self) -> SavedQueue {
        let mut saved = SavedQueue::default();
        for (subkey, cell) in &self.cells {
            if let Some(value) = decode(cell).value(self.now_ms) {
                crate::saved::add_cell(&mut saved, subkey, &value.bytes.to_vec().into(), value.expires_at);
            }
        }
        saved
    }

    /// Writes the header, as another service could.
    pub(super) fn set(&mut self, value: Vec<u8>) {
        self.change(&Footprint::Header, |cells| cells.put(value, None));
    }

    fn change<R>(&mut self, footprint: &Footprint, run: impl FnOnce(&mut Cells<'_>) -> R) -> R {
        let subkeys = match footprint {
            Footprint::Subkeys(subkeys) => subkeys.clone(),
            Footprint::First(_) => self.cells.keys().cloned().collect(),
            _ => Vec::new(),
        };
        let (header, stored) = (self.header.clone(), self.cells.clone());
        let header = decode(&header);
        let load = |subkey: Bytes| (subkey.clone(), decode(stored.get(&subkey).map_or(&[], Vec::as_slice)));
        let loaded: Subcells<'_> = subkeys.into_iter().map(load).collect();
        let dot = Dot { actor: Actor::default(), counter: self.revision + 1 };
        let mut cells = Cells::new(&header, self.now_ms).beside(&loaded).before(dot);
        cells.follow(&QUEUES);
        if let Footprint::First(search) = footprint {
            assert!(cells.select(search, None));
        }
        let response = run(&mut cells);
        let (Some(change), changes) = cells.into_changes() else { return response };
        self.revision += 1;
        self.header = self.changed(&header, &change, dot);
        if matches!(change, Change::Clear { .. }) {
            self.cells.clear();
        }
        for (subkey, change) in changes {
            let cell = self.changed(loaded.get(&subkey).expect("a subkey of the footprint"), &change, dot);
            self.cells.insert(subkey, cell);
        }
        response
    }

    fn changed(&self, cell: &Cell<'_>, change: &Change, dot: Dot) -> Vec<u8> {
        let mut bytes = Vec::new();
        cell.clone().changed(change, dot, Timestamp::from_unix_ms(self.now_ms)).encode(&mut bytes);
        bytes
    }
}

fn decode(bytes: &[u8]) -> Cell<'_> {
    if bytes.is_empty() { Cell::default() } else { Cell::decode(bytes).expect("a cell") }
}
