//! Once a second, each node asks another one for a random piece with its proof.
//!
//! Silence is no failure, so a node that restarts loses no reputation. But silence must not hide a loss either: the auditor asks for
//! the same piece again, and a node that answers all other questions has withheld it.
//!
//! Source: the audits and the containment of Storj's whitepaper, version 3, 4.13.

use std::sync::Arc;

use bytes::Bytes;
use slipring_catalog::erasure::Table;
use slipring_catalog::{Coding, ExtentId, Request, ShardId};
use slipring_model::{Error, ErrorKind};

use crate::catalog::{Damage, Records};
use crate::host::BlobHost;
use crate::ledger::Tally;
use crate::limits::{PATIENCE, TICK};
use crate::message::{Purpose, Question};
use crate::metrics::Incident;

/// The most attempts to get one piece from a node that is up.
const ATTEMPTS_MAX: usize = 3;
/// An audit chooses among this many extents from a random id on, so that large gaps between ids matter less.
const CHOICES: u32 = 8;

pub(crate) async fn run(host: Arc<BlobHost>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some((bucket, _)) = choose(&host, host.buckets()) else { continue };
        // A node that is cut off would find all others absent.
        if host.node.serves()
            && let Err(error) = audit(&Records { host: Arc::clone(&host), bucket }).await
        {
            Incident::BackgroundTask.note(format_args!("audit: {error}"));
        }
    }
}

async fn audit(records: &Records) -> Result<(), Error> {
    let host = &records.host;
    let from = ExtentId { stream: slipring_catalog::Id(host.node.random()), index: 0 };
    let mut page = records.extents(Request::Extents { from, limit: 1 }).await?;
    if page.is_empty() {
        page = records.extents(Request::Extents { from: ExtentId::default(), limit: CHOICES }).await?;
    } else if let Some((first, _)) = page.first() {
        // A large blob has many extents with one stream, so the index needs a draw of its own.
        let from = ExtentId { index: (host.draw() % (1 << (host.draw() % 15))) as u32, ..*first };
        page.extend(records.extents(Request::Extents { from, limit: CHOICES }).await?);
    }
    let Some((id, Some(coding))) = choose(host, page).map(|(id, extent)| (id, extent.coding)) else {
        return Ok(());
    };
    let layout = host.node.layout();
    let others = coding.shards.iter().enumerate().filter(|(_, shard)| {
        !shard.is_damaged && shard.id.node != host.node.id() && layout.nodes().contains_key(&shard.id.node)
    });
    let Some((index, shard)) = choose(host, others.map(|(index, shard)| (index, shard.id)).collect()) else {
        return Ok(());
    };
    let stripe = host.draw() as usize % coding.shape().stripes().max(1);
    match judge(records, (id, &coding), (index, shard), stripe).await {
        Ok(found) => host.find(shard.node, found),
        Err(damage) => records.mark((id, &coding), shard, damage).await,
    }
    Ok(())
}

async fn judge(
    records: &Records,
    extent: (ExtentId, &Coding),
    (index, shard): (usize, ShardId),
    stripe: usize,
) -> Result<Tally, Damage> {
    for _ in 0..ATTEMPTS_MAX {
        match challenge(records, extent, (index, shard), stripe).await {
            Ok(true) => return Ok(Tally { passed: 1, ..Tally::default() }),
            Ok(false) => return Err(Damage::WrongPiece),
            Err(error) if error.kind == ErrorKind::Corrupt => return Err(Damage::Missing),
            Err(_) if records.host.peers.offer(shard.node, Purpose::Ordinary, 0).await.is_err() => {
                return Ok(Tally { absent: 1, ..Tally::default() });
            }
            Err(_) => tokio::time::sleep(TICK).await,
        }
    }
    Err(Damage::Withheld)
}

/// Whether a node shows the right piece, and the table that proves it.
async fn challenge(
    records: &Records,
    (id, coding): (ExtentId, &Coding),
    (index, shard): (usize, ShardId),
    stripe: usize,
) -> Result<bool, Error> {
    let (shape, host) = (coding.shape(), &records.host);
    let read = async |place| {
        host.peers
            .send(shard.node, &Question::Read(records.file(id, shard), place), Bytes::new(), PATIENCE)
            .await
    };
    let (table, piece) =
        (read(shape.table_place(index)).await?, read(shape.place(index, stripe..stripe + 1)).await?);
    let check = || {
        Table::check(shape, table, (coding.content.hash, coding.parity))
            .is_some_and(|table| table.has(index, stripe, &piece))
    };
    Ok(host.node.in_background(false, check).await)
}

fn choose<T>(host: &BlobHost, mut items: Vec<T>) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(host.draw() as usize % items.len()))
}
