//! Gives the target the functions of the cluster. Its other libraries stay.

use anyhow::ensure;
use bytes::Bytes;
use slipring_interchange::{command, quoted};

use super::target::Target;
use crate::transfer::buckets::Buckets;
use crate::transfer::compare::library_name;
use crate::transfer::fetch::Fetcher;

pub(super) struct Libraries {
    source: Fetcher,
    /// The code of the libraries that the cluster had at the last look.
    known: Vec<Bytes>,
}

impl Libraries {
    pub(super) fn new(source: Fetcher) -> Self {
        Self { source, known: Vec::new() }
    }

    pub(super) fn count(&self) -> u64 {
        self.known.len() as u64
    }

    /// Adds the differences to the next transaction of the target.
    pub(super) fn queue(
        &mut self,
        buckets: &Buckets,
        target: &mut Target,
        may_replace: bool,
    ) -> anyhow::Result<()> {
        let wanted = self.source.libraries(buckets.all().map(|(_, bucket)| bucket.number))?;
        if wanted.is_empty() && self.known.is_empty() {
            return Ok(());
        }
        let present = target.fetcher.libraries([0].into_iter())?;
        let has = |codes: &[Bytes], name: &[u8]| codes.iter().any(|code| library_name(code) == Some(name));
        // The deletions come first, because another library may now have a function of the same name.
        for name in self.known.iter().filter_map(|code| library_name(code)) {
            if has(&present, name) && !has(&wanted, name) {
                target.queue_for_server(command([&"FUNCTION", &"DELETE", &name]));
            }
        }
        for code in wanted.iter().filter(|code| !present.contains(code)) {
            let name = library_name(code).unwrap_or_default();
            ensure!(
                may_replace || !has(&present, name),
                "the target has another library {}; delete it, or add --replace",
                quoted(name)
            );
            target.queue_for_server(command([&"FUNCTION", &"LOAD", &"REPLACE", code]));
        }
        self.known = wanted;
        Ok(())
    }
}
