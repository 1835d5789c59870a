//! Lists of names for clients, in the order of this cluster's log.

use bytes::Bytes;
use slipring_model::Error;
use slipring_names::acceptor::{RESERVED, Record};
use slipring_node::accounts::{Right, check, sees};
use slipring_tasks::Boxed;

use crate::federation::Federation;
use crate::limits::LIST_NAMES_MAX;
use crate::log;
use crate::names::{Names, invalid};
use crate::store::without_effect;

/// The most steps through the log for one page of a list.
const LIST_STEPS_MAX: usize = 16;
/// A cursor has the number of a page above these bits, and in them the number of its names that are done.
const CURSOR_BITS: u32 = 20;

/// The names that a list shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Listed {
    /// Those with a decision.
    #[default]
    Stored,
    /// Those with a vote and without a known decision.
    Reserved,
    /// Those that this cluster had given to another owner than the federation.
    Lost,
}

/// One page of a list, in the order in which this cluster first heard of the names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// The names. A page may be empty although the list goes on.
    pub names: Vec<Bytes>,
    /// The cursor of the next page. `None` at the end.
    pub cursor: Option<u64>,
}

impl Names {
    /// Returns up to `count` names that this cluster knows. The first cursor is 0.
    ///
    /// # Errors
    /// `Invalid`: `count` is not 1 to [`LIST_NAMES_MAX`]. `Unavailable`: too few nodes answer.
    pub async fn list(&self, listed: Listed, cursor: u64, count: usize) -> Result<Listing, Error> {
        self.list_page(listed, cursor, count).await
    }

    fn list_page(&self, listed: Listed, cursor: u64, count: usize) -> Boxed<'_, Result<Listing, Error>> {
        Boxed::new(async move {
            check(Right::List, Some(self.bucket()), &[], &[])?;
            if !(1..=LIST_NAMES_MAX).contains(&count) {
                return Err(invalid(&format!("a page has 1 to {LIST_NAMES_MAX} names")));
            }
            let listing = self.0.detach(async move |federation| federation.list(listed, cursor, count).await);
            let (mut listing, bucket) = (listing.await.map_err(without_effect)?, self.bucket());
            listing.names.retain(|name| sees(bucket, name));
            Ok(listing)
        })
    }
}

impl Federation {
    async fn list(&self, listed: Listed, cursor: u64, count: usize) -> Result<Listing, Error> {
        let mut listing = Listing::default();
        if self.known_state().await?.is_none() {
            return Ok(listing);
        }
        let (end, mut page) = (self.store.seal().await?.pages, cursor >> CURSOR_BITS);
        let select = |page, record: &Record| {
            let claim = match listed {
                Listed::Stored => record.decided(),
                Listed::Reserved => record.reserved(),
                Listed::Lost => record.lost(),
            };
            // A name is on one page of each life.
            Some(record.page == page && claim.is_some())
        };
        for _ in 0..LIST_STEPS_MAX {
            let (entries, next) = log::read(&self.store, page..end, select).await?;
            let mut at = page << CURSOR_BITS;
            for entry in entries {
                at = at.max(entry.page << CURSOR_BITS);
                if at >= cursor && entry.detail && !entry.name.starts_with(RESERVED) {
                    if listing.names.len() == count {
                        return Ok(Listing { cursor: Some(at), ..listing });
                    }
                    listing.names.push(entry.name);
                }
                at += 1;
            }
            page = next;
        }
        Ok(Listing { cursor: (page < end).then_some(page << CURSOR_BITS), ..listing })
    }
}
