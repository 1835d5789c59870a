//! Reads the log of this cluster's names, some pages at a time.

use std::ops::Range;

use bytes::Bytes;
use slipring_model::Error;
use slipring_names::acceptor::{Claim, Record};

use crate::store::Store;

/// The most pages that one step reads.
const PAGES_MAX: u64 = 32;

/// A name in the log.
pub(crate) struct Entry<T> {
    pub(crate) page: u64,
    pub(crate) name: Bytes,
    pub(crate) detail: T,
}

/// Reads the first pages of a range, and the records of their names. Returns the names that `select` keeps, and the next page.
pub(crate) async fn read<T>(
    store: &Store,
    pages: Range<u64>,
    select: impl Fn(u64, &Record) -> Option<T>,
) -> Result<(Vec<Entry<T>>, u64), Error> {
    if pages.is_empty() {
        return Ok((Vec::new(), pages.start));
    }
    let read = store.pages(pages.start..pages.end.min(pages.start.saturating_add(PAGES_MAX))).await?;
    let next = pages.start + read.len() as u64;
    let numbered = read.into_iter().zip(pages.start..);
    let (names, numbers): (Vec<Bytes>, Vec<u64>) =
        numbered.flat_map(|(names, page)| names.into_iter().map(move |name| (name, page))).unzip();
    let mut numbered = numbers.iter();
    let details = records(store, &names, |record| select(*numbered.next()?, record)).await?;
    let entries = names.into_iter().zip(numbers).zip(details);
    Ok((
        entries.filter_map(|((name, page), detail)| Some(Entry { page, name, detail: detail? })).collect(),
        next,
    ))
}

/// A detail of each name's record. It should be small, because the values of all names may be large together.
pub(crate) async fn records<T>(
    store: &Store,
    names: &[Bytes],
    mut detail: impl FnMut(&Record) -> T,
) -> Result<Vec<T>, Error> {
    let mut details = Vec::with_capacity(names.len());
    while let Some(rest @ [_, ..]) = names.get(details.len()..) {
        details.extend(store.first_records(rest).await?.iter().map(&mut detail));
    }
    Ok(details)
}

/// A short stand-in for a claim, by which clusters compare their decisions.
pub(crate) fn fingerprint(claim: &Claim) -> u64 {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    hash.update(&claim.request);
    hash.update(&claim.value);
    hash.digest()
}
