//! Two large lists that clients keep renaming, in a bucket whose size limit has no room for a second copy of either.
//!
//! The rule: a bucket below its limit evicts nothing. So once a list is stored, it is whole under exactly one of its names.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};

use slipring_model::bucket::{Eviction, SizeLimit};

use super::{Client, words};

const ELEMENTS: usize = 400;
const ELEMENT_BYTES: usize = 1_000;
const NAMES: usize = 4;
/// Both lists, and the short ones of a whole run.
const MAX_BYTES: u64 = 1 << 20;
/// Renames the list with the first name that exists, and replies with the lengths of all. It creates the list if it gets a length.
const RENAME: &str = "local lengths, from = {} for number = 1, ARGV[2] do local length = redis.call('LLEN', ARGV[1] .. number) \
                      if length > 0 then from = ARGV[1] .. number lengths[#lengths + 1] = length end end \
                      if from then redis.call('RENAME', from, ARGV[1] .. ARGV[3]) return lengths end \
                      for at = 1, ARGV[4] do redis.call('RPUSH', ARGV[1] .. ARGV[3], string.rep(at % 10, ARGV[5])) end \
                      return {tonumber(ARGV[4])}";

/// Whether each list was stored.
#[derive(Default)]
pub(super) struct Freight([AtomicBool; 2]);

pub(super) fn size_limit() -> SizeLimit {
    SizeLimit {
        max_bytes: NonZeroU64::new(MAX_BYTES),
        eviction: Eviction::AllkeysLru,
        ..SizeLimit::default()
    }
}

impl Freight {
    /// The beginnings of the names of the lists that were stored.
    pub(super) fn stored(&self) -> Vec<String> {
        (0..self.0.len()).filter(|list| self.0[*list].load(Ordering::Relaxed)).map(prefix).collect()
    }
}

/// Fails unless these are the lengths of one whole list.
pub(super) fn check_whole(prefix: &str, lengths: &[usize]) -> Result<(), String> {
    match lengths {
        [ELEMENTS] => Ok(()),
        _ => Err(format!(
            "the lists {prefix}* have the lengths {lengths:?}, although the bucket is below its limit"
        )),
    }
}

impl Client {
    pub(super) async fn rename_freight(&mut self) -> Result<(), String> {
        let list = self.guest.rng.usize(..self.all.freight.0.len());
        let new_length = if self.all.freight.0[list].load(Ordering::Relaxed) { 0 } else { ELEMENTS };
        let mut command = words(&["EVAL", RENAME, "0", &prefix(list)]);
        let numbers = [NAMES, self.guest.rng.usize(1..=NAMES), new_length, ELEMENT_BYTES];
        command.extend(numbers.map(|number| number.to_string()));
        match self.ask(&[command]).await.pop() {
            Some(Ok(lengths)) => {
                let lengths: Vec<usize> = lengths.iter().filter_map(|length| length.parse().ok()).collect();
                self.all.freight.0[list].store(true, Ordering::Relaxed);
                self.guest.journal.count("large lists renamed", 1);
                check_whole(&prefix(list), &lengths)
            }
            Some(Err(error)) if error.contains("OOM") => Err(format!("a renaming has got {error}")),
            Some(Err(_)) | None => Ok(()),
        }
    }
}

fn prefix(list: usize) -> String {
    format!("freight-{list}-")
}
