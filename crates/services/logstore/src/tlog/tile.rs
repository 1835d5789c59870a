//! Tiles: the hashes of every eighth height of a tree, in groups of 256. All other hashes follow from them.
//!
//! Source: c2sp.org/tlog-tiles.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use crate::tlog::hash::{Hash, node_hash};
use crate::tlog::text::{Rejected, number};
use crate::tlog::tree::Subtree;

/// The heights of a tree that one tile covers.
pub const TILE_HEIGHT: u32 = 8;
/// The hashes or entries in a full tile.
pub const TILE_WIDTH: u64 = 1 << TILE_HEIGHT;
const LEVEL_MAX: u64 = 63;

/// The name of a tile or of a bundle of entries. Its text is the path after `tile/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tile {
    /// 0 for the hashes of entries. `None` for the entries themselves.
    pub level: Option<u8>,
    /// Its place in the level.
    pub index: u64,
    /// The number of its hashes or entries: 1 to 256.
    pub width: u16,
}

impl Tile {
    /// The places of its hashes or entries within their level. `None` if a tree of this size does not have them all.
    #[must_use]
    pub fn within(self, size: u64) -> Option<Range<u64>> {
        let start = self.index.checked_mul(TILE_WIDTH)?;
        let end = start.checked_add(self.width.into())?;
        (end <= size.checked_shr(u32::from(self.level.unwrap_or(0)) * TILE_HEIGHT)?).then_some(start..end)
    }
}

impl Subtree {
    /// The level and the index of the tile from which its hash follows.
    #[must_use]
    pub fn tile(self) -> (u8, u64) {
        ((self.height / TILE_HEIGHT) as u8, self.index >> (TILE_HEIGHT - self.height % TILE_HEIGHT))
    }

    /// Its hash, from the bytes of that tile. `None` if the tile is too short.
    #[must_use]
    pub fn hash_in(self, tile: &[u8]) -> Option<Hash> {
        let height = self.height % TILE_HEIGHT;
        let first = ((self.index << height) % TILE_WIDTH) as usize;
        tile.as_chunks().0.get(first..first + (1 << height)).map(complete_hash)
    }
}

impl fmt::Display for Tile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.level {
            Some(level) => write!(f, "{level}/")?,
            None => f.write_str("entries/")?,
        }
        for group in (1..=self.index.checked_ilog(1000).unwrap_or(0)).rev() {
            write!(f, "x{:03}/", self.index / 1000_u64.pow(group) % 1000)?;
        }
        write!(f, "{:03}", self.index % 1000)?;
        if u64::from(self.width) < TILE_WIDTH { write!(f, ".p/{}", self.width) } else { Ok(()) }
    }
}

impl FromStr for Tile {
    type Err = Rejected;

    fn from_str(path: &str) -> Result<Self, Rejected> {
        // The comparison refuses every other spelling of the same tile.
        let tile = parse(path).filter(|tile| tile.to_string() == path);
        tile.ok_or(Rejected("the path of a tile is like 0/x001/234, 1/000.p/17 or entries/005"))
    }
}

fn parse(path: &str) -> Option<Tile> {
    let (path, width) = match path.split_once(".p/") {
        Some((path, width)) => (path, number(width).filter(|width| (1..TILE_WIDTH).contains(width))?),
        None => (path, TILE_WIDTH),
    };
    let (level, groups) = path.split_once('/')?;
    let level = match level {
        "entries" => None,
        digits => Some(number(digits).filter(|level| *level <= LEVEL_MAX)? as u8),
    };
    let index = groups.split('/').try_fold(0_u64, |index, group| {
        index.checked_mul(1000)?.checked_add(group.trim_start_matches('x').parse().ok()?)
    })?;
    Some(Tile { level, index, width: width as u16 })
}

/// The number of hashes must be a power of two.
fn complete_hash(hashes: &[Hash]) -> Hash {
    match hashes {
        [only] => *only,
        _ => {
            let (left, right) = hashes.split_at(hashes.len() / 2);
            node_hash(&complete_hash(left), &complete_hash(right))
        }
    }
}
