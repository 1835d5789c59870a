//! Reads the chunks of one extent: from its data shards, and with the parity where those fail.
//!
//! Invariant: each piece is checked against the table before it is used, and each restored chunk after.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use slipring_catalog::erasure::Table;
use slipring_catalog::{Coding, ExtentId};
use slipring_model::{Error, ErrorKind};
use slipring_tasks::{Boxed, join_all};

use crate::catalog::{Damage, Records};
use crate::limits::{BATCH_STRIPES, PATIENCE, SHORT_PATIENCE};
use crate::message::Question;
use crate::metrics::Incident;

/// The most moves of its extent that a read follows.
const MOVES_MAX: usize = 4;

pub(crate) struct Fetcher {
    records: Records,
    pub(crate) id: ExtentId,
    pub(crate) coding: Coding,
    table: Option<Table>,
    /// Whether a holder was silent during the last attempt.
    met_silence: bool,
}

/// The pieces of some stripes, by stripe and shard.
struct Grid {
    first: usize,
    rows: Vec<Vec<Option<Bytes>>>,
}

impl Fetcher {
    pub(crate) fn new(records: &Records, id: ExtentId, coding: Coding) -> Self {
        Self { records: records.clone(), id, coding, table: None, met_silence: false }
    }

    pub(crate) async fn open(records: &Records, id: ExtentId) -> Result<Self, Error> {
        Ok(Self::new(records, id, records.coding(id).await?.ok_or_else(deleted)?))
    }

    /// The first chunks of a range, at least one, and the table that proves them.
    pub(crate) fn chunks(&mut self, wanted: Range<usize>) -> Boxed<'_, Result<(Vec<Bytes>, Table), Error>> {
        Boxed::new(async move {
            for _ in 0..MOVES_MAX {
                self.met_silence = false;
                if let Some(found) = self.attempt(wanted.clone()).await {
                    return Ok(found);
                }
                let coding = self.records.coding(self.id).await?.ok_or_else(deleted)?;
                if coding.ids().eq(self.coding.ids()) {
                    break;
                }
                (self.coding, self.table) = (coding, None);
            }
            let (ExtentId { stream, index }, code) = (self.id, self.coding.code);
            let problem = format!(
                "fewer than {} of the {} shards of extent {stream}-{index}",
                code.data(),
                code.shards()
            );
            let error = match self.met_silence {
                true => Error::unavailable(format!(
                    "{problem} can be read; start the nodes that are down, and see `slipring blob status`"
                )),
                false => Error::new(
                    ErrorKind::Corrupt,
                    format!("{problem} are whole; restore the blob from a backup"),
                ),
            };
            Incident::Unreadable.note(&error);
            Err(error)
        })
    }

    async fn attempt(&mut self, wanted: Range<usize>) -> Option<(Vec<Bytes>, Table)> {
        let table = self.table().await?;
        let chunks = if table.shape.is_sliced() {
            let slices = self.pieces(&table, 0..table.shape.code.data()).await?;
            table.join(&slices)?.get(wanted)?.to_vec()
        } else {
            self.pieces(&table, wanted).await?
        };
        Some((chunks, table))
    }

    /// The first data pieces of a range.
    async fn pieces(&mut self, table: &Table, wanted: Range<usize>) -> Option<Vec<Bytes>> {
        let (shape, data) = (table.shape, table.shape.code.data());
        let first = wanted.start / data;
        let wanted = wanted.start..wanted.end.min((first + BATCH_STRIPES) * data);
        let stripes = first..wanted.end.div_ceil(data);
        let empty = |stripe| {
            (0..shape.code.shards())
                .map(move |shard| (shape.piece_bytes(shard, stripe) == 0).then(Bytes::new))
        };
        let mut grid = Grid { first, rows: stripes.clone().map(|stripe| empty(stripe).collect()).collect() };
        let own_stripes = |shard: usize| {
            wanted.start.saturating_sub(shard).div_ceil(data)..wanted.end.saturating_sub(shard).div_ceil(data)
        };
        let direct: Vec<_> = (0..data)
            .filter(|shard| self.doubt(*shard) == 0)
            .map(|shard| (shard, own_stripes(shard)))
            .collect();
        self.fill(table, &mut grid, direct, SHORT_PATIENCE).await;
        for patience in [SHORT_PATIENCE, PATIENCE] {
            let mut others = self.order();
            while let lack @ 1.. = grid.lack(&wanted, data) {
                others.retain(|shard| grid.rows.iter().any(|row| row.get(*shard) == Some(&None)));
                let next: Vec<_> =
                    others.drain(..lack.min(others.len())).map(|shard| (shard, stripes.clone())).collect();
                if next.is_empty() {
                    break;
                }
                self.fill(table, &mut grid, next, patience).await;
            }
        }
        let chunks = wanted.map(|chunk| {
            let (stripe, shard) = (chunk / data, chunk % data);
            let row = grid.rows.get_mut(stripe - first)?;
            if let Some(piece) = row.get(shard)? {
                return Some(piece.clone());
            }
            shape.restore(stripe, row);
            // The check also finds parity that was computed from other data.
            let is_right = |(shard, piece): (usize, &Option<Bytes>)| {
                piece.as_ref().is_some_and(|piece| table.has(shard, stripe, piece))
            };
            row.iter().enumerate().take(data).all(is_right).then(|| row.get(shard).cloned())??
        });
        chunks.collect()
    }

    async fn table(&mut self) -> Option<Table> {
        let (shape, hashes) = (self.coding.shape(), (self.coding.content.hash, self.coding.parity));
        for patience in [SHORT_PATIENCE, PATIENCE] {
            for shard in if self.table.is_none() { self.order() } else { break } {
                let read = self.read(shard, shape.table_place(shard), patience).await;
                let Some(bytes) = self.judge(shard, read).await else { continue };
                self.table = Table::check(shape, bytes, hashes);
                if self.table.is_some() {
                    break;
                }
                self.mark(shard, Damage::WrongPiece).await;
            }
        }
        self.table.clone()
    }

    async fn fill(
        &mut self,
        table: &Table,
        grid: &mut Grid,
        mut reads: Vec<(usize, Range<usize>)>,
        patience: Duration,
    ) {
        reads.retain(|(_, stripes)| !stripes.is_empty());
        let places =
            reads.iter().map(|(shard, stripes)| (*shard, table.shape.place(*shard, stripes.clone())));
        let answers: Vec<_> = places.map(|(shard, place)| self.read(shard, place, patience)).collect();
        let answers = join_all(answers).await;
        for ((shard, stripes), answer) in reads.into_iter().zip(answers) {
            let Some(mut bytes) = self.judge(shard, answer).await else { continue };
            for stripe in stripes {
                let piece = bytes.split_to(table.shape.piece_bytes(shard, stripe).min(bytes.len()));
                let slot = grid.rows.get_mut(stripe - grid.first).and_then(|row| row.get_mut(shard));
                match slot.filter(|_| table.has(shard, stripe, &piece)) {
                    Some(slot) => *slot = Some(piece),
                    None => self.mark(shard, Damage::WrongPiece).await,
                }
            }
        }
    }

    async fn read(&self, shard: usize, place: Range<u64>, patience: Duration) -> Result<Bytes, Error> {
        let host = &self.records.host;
        let id = self.coding.ids().nth(shard).filter(|id| host.node.layout().nodes().contains_key(&id.node));
        let id = id.ok_or_else(|| Error::new(ErrorKind::Invalid, "the node is no member"))?;
        host.peers
            .send(id.node, &Question::Read(self.records.file(self.id, id), place), Bytes::new(), patience)
            .await
    }

    async fn judge(&mut self, shard: usize, answer: Result<Bytes, Error>) -> Option<Bytes> {
        match answer.as_ref().map_err(|error| error.kind) {
            Ok(_) | Err(ErrorKind::Invalid) => {}
            Err(ErrorKind::Corrupt) => self.mark(shard, Damage::Missing).await,
            Err(_) => self.met_silence = true,
        }
        answer.ok()
    }

    async fn mark(&mut self, shard: usize, damage: Damage) {
        if let Some(known) = self.coding.shards.get_mut(shard).filter(|known| !known.is_damaged) {
            known.is_damaged = true;
            let id = known.id;
            self.records.mark((self.id, &self.coding), id, damage).await;
        }
    }

    /// All shards, the most promising first. A damaged one may still have the pieces that the others lack.
    fn order(&self) -> Vec<usize> {
        let mut shards: Vec<usize> = (0..self.coding.shards.len()).collect();
        shards.sort_by_cached_key(|shard| self.doubt(*shard));
        shards
    }

    fn doubt(&self, shard: usize) -> u8 {
        let peers = &self.records.host.peers;
        match self.coding.shards.get(shard) {
            Some(known) if !peers.is_suspect(known.id.node) => {
                2 * u8::from(known.is_damaged) + u8::from(peers.distrusted.lock().contains(&known.id.node))
            }
            _ => 4,
        }
    }
}

impl Grid {
    /// The most pieces that one stripe needs before its wanted chunks can be restored.
    fn lack(&self, wanted: &Range<usize>, data: usize) -> usize {
        let lack = |chunk: usize| {
            let row = self.rows.get(chunk / data - self.first)?;
            row.get(chunk % data)?.is_none().then(|| data.saturating_sub(row.iter().flatten().count()))
        };
        wanted.clone().filter_map(lack).max().unwrap_or(0)
    }
}

fn deleted() -> Error {
    Error::new(ErrorKind::Conflict, "the blob was replaced or deleted during the read; read it again")
}
