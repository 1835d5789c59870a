//! A running source and its buckets side by side: copies keys, and finds those that differ.

use std::collections::BTreeMap;

use crate::connection::Reply;
use bytes::Bytes;
use slipring_formats::rdb::Record;
use slipring_interchange::{Bucket, Digest, Extent, Item, Misfit, command};
use slipring_model::limits::KEY_BYTES_MAX;

use crate::transfer::buckets::Buckets;
use crate::transfer::fetch::{Fetched, Fetcher, Scan, on};
use crate::transfer::loader::Loader;
use crate::transfer::patch::Patch;
use crate::transfer::pipeline::Pipeline;
use crate::transfer::progress::{Progress, now_ms};
use crate::transfer::report::{MISSING_SIBLINGS, Report, Sample};
use crate::transfer::server::Lost;

/// The source, and the buckets that should equal it.
pub(crate) struct Mirror<'m> {
    pub(crate) source: Fetcher,
    pub(crate) target: Fetcher,
    pub(crate) pipeline: Pipeline,
    pub(crate) buckets: &'m Buckets,
    pub(crate) progress: &'m Progress,
    /// The code of the libraries that the source had at the last look. The cluster's other libraries are not the import's.
    pub(crate) libraries: Vec<Bytes>,
}

/// The result of a pass over both sides. The report describes the source.
#[derive(Default)]
pub(crate) struct Comparison {
    pub(crate) report: Report,
    pub(crate) differences: Sample,
}

/// The action for a key that differs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    Copy,
    Report,
}

/// The name in the first line of a library, such as `#!lua name=counters`.
pub(crate) fn library_name(code: &[u8]) -> Option<&[u8]> {
    let header = code.split(|byte| *byte == b'\n').next()?;
    header.split(u8::is_ascii_whitespace).find_map(|word| {
        let (option, name) = word.split_at_checked(b"name=".len())?;
        option.eq_ignore_ascii_case(b"name=").then_some(name)
    })
}

impl Mirror<'_> {
    /// Reads the whole source through a scan, and writes it unless this is a check.
    pub(crate) fn scan(&mut self, is_check: bool) -> anyhow::Result<Report> {
        self.begin(if is_check { "checking" } else { "importing" })?;
        let mut loader = Loader::new(self.buckets, (!is_check).then_some(&mut self.pipeline));
        let mut partial_scans = 0;
        for (database, _) in self.buckets.all() {
            let mut scan = Scan::of_source(&mut self.source.server)?;
            while let Some(keys) = scan.next(&mut self.source.server, database)? {
                self.source.fetch(database, &keys, &mut |fetched| loader.take_fetched(database, fetched))?;
                self.progress.0.inc(keys.len() as u64);
            }
            partial_scans += u64::from(scan.is_partial);
        }
        self.source
            .libraries(self.buckets.all().map(|(database, _)| database))?
            .into_iter()
            .try_for_each(|code| loader.take(Item::Record(Record::Library(code))))?;
        let mut report = loader.finish()?;
        report.reject_unnamed(Misfit::OneReplica, partial_scans);
        self.note_other_databases(&mut report)?;
        self.note_siblings(&mut report)?;
        self.note_protected_keys(&mut report)?;
        Ok(report)
    }

    /// Gives keys the state that they have in the source now. `take_extent` tells the part of a key that has changed.
    pub(crate) fn copy(
        &mut self,
        database: u32,
        keys: &[Bytes],
        take_extent: &mut dyn FnMut(&Bytes) -> Extent,
    ) -> anyhow::Result<Report> {
        let bucket = self.buckets.of(database)?;
        let mut whole = Vec::new();
        for wanted in self.source.measure(database, keys)? {
            let extent = take_extent(wanted.key);
            if wanted.is_large() {
                let Self { source, target, pipeline, .. } = self;
                let mut patch = Patch { source, target, pipeline, database, bucket, wanted: &wanted };
                match patch.apply(extent) {
                    Ok(()) => continue,
                    Err(error) if error.is::<Lost>() => return Err(error),
                    // If the cause lasts, the whole copy reports it.
                    Err(_) => {}
                }
            }
            whole.push(wanted);
        }
        let mut loader = Loader::new(self.buckets, Some(&mut self.pipeline));
        loader.mirrors = true;
        self.source.fetch_measured(database, whole, &mut |fetched| loader.take_fetched(database, fetched))?;
        loader.finish()
    }

    /// Gives the buckets the libraries of the source, and deletes those that it no longer has.
    pub(crate) fn copy_libraries(&mut self) -> anyhow::Result<Report> {
        let libraries = self.source.libraries(self.buckets.all().map(|(database, _)| database))?;
        let is_gone = |name: &&[u8]| !libraries.iter().any(|code| library_name(code) == Some(name));
        // The deletions come first, because another library may now have a function of the same name.
        for name in self.libraries.iter().filter_map(|code| library_name(code)).filter(is_gone) {
            let name = Bytes::copy_from_slice(name);
            for (_, bucket) in self.buckets.all().filter(|(_, bucket)| bucket.shards.is_some()) {
                let reply =
                    self.target.server.try_ask(bucket.number, command([&"FUNCTION", &"DELETE", &name]))?;
                // A repeated deletion finds no library, and the protocol has no kind of error for that.
                if matches!(reply, Reply::Error(_)) && !reply.text().contains("Library not found") {
                    anyhow::bail!("the cluster refuses FUNCTION DELETE: {}", reply.text());
                }
            }
        }
        self.libraries = libraries;
        let mut loader = Loader::new(self.buckets, Some(&mut self.pipeline));
        for code in &self.libraries {
            loader.take(Item::Record(Record::Library(code.clone())))?;
        }
        loader.finish()
    }

    /// Compares each key of either side.
    pub(crate) fn compare(&mut self, remedy: Remedy) -> anyhow::Result<Comparison> {
        self.begin("comparing")?;
        let mut found = Comparison::default();
        for (database, bucket) in self.buckets.all() {
            let mut scan = Scan::of_source(&mut self.source.server)?;
            while let Some(keys) = scan.next(&mut self.source.server, database)? {
                let differing = self.differing((database, bucket), &keys, remedy, &mut found.report)?;
                self.settle((database, bucket), &differing, remedy, &mut found.differences)?;
                self.progress.0.inc(keys.len() as u64);
            }
            found.report.reject_unnamed(Misfit::OneReplica, scan.is_partial.into());
            let mut scan = Scan::new();
            while let Some(keys) = scan.next(&mut self.target.server, bucket.number)? {
                let questions: Vec<_> = keys.iter().map(|key| on("EXISTS", key)).collect();
                let answers = keys.into_iter().zip(self.source.server.ask_all(database, &questions)?);
                let extra: Vec<Bytes> =
                    answers.filter(|(_, exists)| exists.count() == Some(0)).map(|(key, _)| key).collect();
                self.settle((database, bucket), &extra, remedy, &mut found.differences)?;
            }
        }
        self.note_other_databases(&mut found.report)?;
        self.note_siblings(&mut found.report)?;
        self.note_protected_keys(&mut found.report)?;
        Ok(found)
    }

    /// The number of keys in the databases that have a bucket.
    pub(crate) fn source_key_count(&mut self) -> anyhow::Result<u64> {
        self.buckets.all().map(|(database, _)| self.source.server.key_count(database)).sum()
    }

    fn begin(&mut self, action: &'static str) -> anyhow::Result<()> {
        self.source_key_count().map(|count| self.progress.keys(action, count))
    }

    fn settle(
        &mut self,
        place: (u32, &Bucket),
        keys: &[Bytes],
        remedy: Remedy,
        differences: &mut Sample,
    ) -> anyhow::Result<()> {
        if remedy == Remedy::Copy {
            keys.iter().for_each(|key| differences.add(key));
            return self.copy(place.0, keys, &mut |_| Extent::Whole).map(drop);
        }
        // A key may have expired between the reads of its two copies.
        self.differing(place, keys, remedy, &mut Report::default())?
            .iter()
            .for_each(|key| differences.add(key));
        Ok(())
    }

    /// A key that does not fit must be absent from its bucket.
    fn differing(
        &mut self,
        (database, bucket): (u32, &Bucket),
        keys: &[Bytes],
        remedy: Remedy,
        report: &mut Report,
    ) -> anyhow::Result<Vec<Bytes>> {
        // The bucket's TTL is no difference. But a stale expiry looks the same, so such a key is copied while that is possible.
        let accepts_ttl = bucket.ttl_ms.is_some() && remedy == Remedy::Report;
        let now_ms = now_ms();
        let wanted = digests(&mut self.source, (database, bucket), keys, now_ms)?;
        let storable: Vec<Bytes> = keys.iter().filter(|key| key.len() <= KEY_BYTES_MAX).cloned().collect();
        let stored = digests(&mut self.target, (bucket.number, bucket), &storable, now_ms)?;
        let mut differing = Vec::new();
        for (key, wanted) in wanted {
            let wanted = wanted.map_err(|misfit| report.reject(misfit, &key)).unwrap_or_default();
            report.keys += u64::from(wanted != Digest::default());
            let stored = stored.get(&key).map_or(Some(Digest::default()), |stored| stored.clone().ok());
            let wanted = stored.filter(|_| accepts_ttl).map_or(wanted, |stored| wanted.or_expiry_of(&stored));
            if !stored.is_some_and(|stored| stored.matches(&wanted, self.source.tolerance_ms())) {
                differing.push(key);
            }
        }
        Ok(differing)
    }

    /// The source may be a node, whose Redis port shows only the latest sibling. Its buckets with siblings have no hashes.
    fn note_siblings(&mut self, report: &mut Report) -> anyhow::Result<()> {
        let source = &mut self.source.server;
        if !source.is_node()? {
            return Ok(());
        }
        for (database, _) in self.buckets.all() {
            let reply = source.try_ask(database, on("HLEN", &Bytes::new()))?;
            if matches!(reply, Reply::Error(_)) && !reply.is_error("WRONGTYPE") && !reply.is_error("NOPERM") {
                report.reject_unnamed(MISSING_SIBLINGS, source.key_count(database)?);
            }
        }
        Ok(())
    }

    fn note_protected_keys(&mut self, report: &mut Report) -> anyhow::Result<()> {
        for (database, _) in self.buckets.all() {
            self.source.each_protected_key(database, &mut |key| report.reject(Misfit::NoEviction, key))?;
        }
        Ok(())
    }

    fn note_other_databases(&mut self, report: &mut Report) -> anyhow::Result<()> {
        for (database, count) in self.source.server.key_counts()? {
            if let Err(misfit) = self.buckets.of(database)
                && !self.buckets.ignores_others
            {
                report.reject_unnamed(misfit, count);
            }
        }
        Ok(())
    }
}

fn digests(
    fetcher: &mut Fetcher,
    (database, bucket): (u32, &Bucket),
    keys: &[Bytes],
    now_ms: u64,
) -> anyhow::Result<BTreeMap<Bytes, Result<Digest, Misfit>>> {
    let mut digests = BTreeMap::new();
    fetcher.fetch(database, keys, &mut |fetched| {
        match fetched {
            Fetched::Record(Record::Piece(piece)) => {
                let entry = digests.entry(piece.key.clone()).or_insert(Ok(Digest::default()));
                match (bucket.check_piece(&piece), entry) {
                    (Ok(()), Ok(digest)) => digest.add(&piece, now_ms),
                    (Err(misfit), entry) => *entry = Err(misfit),
                    (Ok(()), Err(_)) => {}
                }
            }
            Fetched::Record(Record::Skipped { key, reason, .. }) => {
                drop(digests.insert(key, Err(reason.into())))
            }
            Fetched::Absent(key) => drop(digests.insert(key, Ok(Digest::default()))),
            Fetched::Record(Record::Library(_) | Record::Attribute { .. }) => {}
        }
        Ok(())
    })?;
    Ok(digests)
}
