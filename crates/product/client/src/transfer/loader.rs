//! Takes the items of a source: counts them, and writes those that fit. A check is a load without a pipeline.

use anyhow::Context;
use bytes::Bytes;
use slipring_formats::rdb::{Piece, Record, Value};
use slipring_interchange::native::{Content, Native};
use slipring_interchange::replay::{self, POSTPONEMENT_MS};
use slipring_interchange::{Bucket, Item, Logged, Misfit, Step, StepKind, Steps, command, quoted};
use slipring_model::limits::KEY_BYTES_MAX;

use crate::transfer::buckets::Buckets;
use crate::transfer::cluster::Cluster;
use crate::transfer::fetch::{Fetched, Fetcher, Scan, on};
use crate::transfer::pipeline::Pipeline;
use crate::transfer::progress::{Progress, now_ms};
use crate::transfer::report::Report;

/// The consumer of one pass over a source.
pub(crate) struct Loader<'l> {
    buckets: &'l Buckets,
    pipeline: Option<&'l mut Pipeline>,
    /// The way for siblings and queues, which only files contain.
    pub(crate) nodes: Option<&'l dyn Cluster>,
    /// Whether each expiry is postponed, because commands follow.
    pub(crate) postpones: bool,
    /// Whether a key that does not fit deletes its earlier value.
    pub(crate) mirrors: bool,
    steps: Steps,
    /// Whether the further pieces of the current key are left out.
    is_skipping: bool,
    /// Whether the latest piece was not the last one of its key.
    is_in_key: bool,
    began_ms: u64,
    report: Report,
}

impl<'l> Loader<'l> {
    pub(crate) fn new(buckets: &'l Buckets, pipeline: Option<&'l mut Pipeline>) -> Self {
        let (steps, report, began_ms) = (Steps::default(), Report::default(), now_ms());
        Self {
            buckets,
            pipeline,
            nodes: None,
            postpones: false,
            mirrors: false,
            steps,
            is_skipping: false,
            is_in_key: false,
            began_ms,
            report,
        }
    }

    pub(crate) fn take(&mut self, item: Item) -> anyhow::Result<()> {
        match item {
            Item::Record(Record::Piece(piece)) => self.piece(piece),
            Item::Record(Record::Library(code)) => self.library(&code),
            Item::Record(Record::Skipped { database, key, reason }) => {
                let has_begun = std::mem::take(&mut self.is_in_key);
                if has_begun && self.is_skipping {
                    Ok(())
                } else {
                    self.reject(database, &key, reason.into(), has_begun)
                }
            }
            Item::Record(Record::Attribute { database, key, attribute }) => {
                // The key itself is reported if its database has no bucket.
                if self.buckets.of(database).is_ok() {
                    self.report.reject(attribute.into(), &key);
                }
                Ok(())
            }
            Item::Command(database, logged) => self.command(database, &logged),
            Item::Native(database, native) => self.native(database, native),
        }
    }

    /// Takes the state of a key on a running source.
    pub(crate) fn take_fetched(&mut self, database: u32, fetched: Fetched) -> anyhow::Result<()> {
        match fetched {
            Fetched::Record(record) => self.take(Item::Record(record)),
            Fetched::Absent(key) => self.delete(database, &key),
        }
    }

    /// Waits for the last writes.
    pub(crate) fn finish(self) -> anyhow::Result<Report> {
        self.pipeline.map_or(Ok(()), Pipeline::flush).map(|()| self.report)
    }

    fn piece(&mut self, mut piece: Piece) -> anyhow::Result<()> {
        self.is_in_key = !piece.is_last;
        self.is_skipping &= !piece.is_first;
        if self.is_skipping {
            return Ok(());
        }
        let bucket = match self
            .buckets
            .of(piece.database)
            .and_then(|bucket| bucket.check_piece(&piece).map(|()| bucket))
        {
            Ok(bucket) => bucket,
            Err(misfit) => return self.reject(piece.database, &piece.key, misfit, !piece.is_first),
        };
        if self.postpones {
            replay::postpone(&mut piece);
        }
        if piece.is_first && (!piece.is_last || has_many_members(&piece.value)) {
            self.report.note_large_key(bucket.number, &piece.key);
        }
        if piece.is_last {
            self.report.keys += 1;
            self.report.expired += u64::from(piece.expires_at.is_some_and(|ms| ms <= self.began_ms));
        }
        let Some(pipeline) = &mut self.pipeline else { return Ok(()) };
        self.steps.of(&piece).into_iter().try_for_each(|step| pipeline.push(bucket.number, step))
    }

    fn native(&mut self, database: u32, native: Native) -> anyhow::Result<()> {
        if let Content::Queue { saved, .. } = &native.content {
            let checked =
                slipring_queue::Request::Load(saved.clone()).check().map_err(slipring_model::Error::from);
            checked.with_context(|| format!("a line of the queue {} is invalid", quoted(&native.key)))?;
        }
        let bucket = match self
            .buckets
            .of(database)
            .and_then(|bucket| bucket.check_native(&native).map(|()| bucket))
        {
            Ok(bucket) => bucket,
            Err(Misfit::NeedsSiblings) => {
                self.report.reject(Misfit::NeedsSiblings, &native.key);
                return native.latest_sibling(database).map_or(Ok(()), |latest| self.piece(latest));
            }
            Err(misfit) if native.is_last() => return self.reject(database, &native.key, misfit, false),
            Err(_) => return Ok(()),
        };
        self.report.keys += u64::from(native.is_last());
        let Some(pipeline) = &mut self.pipeline else { return Ok(()) };
        if let Content::Queue { is_first: true, .. } = native.content {
            pipeline.push(bucket.number, Step::delete(&native.key))?;
        }
        // An earlier write to the same key must not arrive later.
        pipeline.flush()?;
        self.nodes.expect("the loader of a file has nodes").write(bucket, native)
    }

    /// Redis has one set of libraries for all databases, so each strong bucket gets it.
    fn library(&mut self, code: &Bytes) -> anyhow::Result<()> {
        let header = code.slice(..code.iter().position(|byte| *byte == b'\n').unwrap_or(code.len()));
        let strong = self.strong_buckets();
        if strong.is_empty() {
            self.report.reject(Misfit::NeedsStrong("a library of functions".to_owned()), &header);
        } else {
            self.report.libraries += 1;
        }
        // An earlier library of the same name may be on another connection.
        if let Some(pipeline) = &mut self.pipeline {
            pipeline.flush()?;
        }
        let load = || Step::replacing(header.clone(), command([&"FUNCTION", &"LOAD", &"REPLACE", code]));
        strong.into_iter().try_for_each(|bucket| self.push(bucket, load()))
    }

    fn command(&mut self, database: u32, logged: &Logged) -> anyhow::Result<()> {
        let key = replay::subject(&logged.words);
        let checked = self.buckets_for(database, logged).and_then(|buckets| {
            let commands = replay::commands(logged)?;
            buckets
                .iter()
                .try_for_each(|bucket| commands.iter().try_for_each(|words| bucket.check_command(words)))?;
            Ok((buckets, commands))
        });
        let (buckets, commands) = match checked {
            Ok(checked) => checked,
            Err(misfit) => return self.reject(database, &key, misfit, false),
        };
        self.report.commands += 1;
        for (bucket, words) in
            buckets.iter().flat_map(|bucket| commands.iter().map(move |words| (bucket, words)))
        {
            self.push(
                bucket,
                Step { key: key.clone(), commands: vec![words.clone()], kind: StepKind::Once },
            )?;
        }
        Ok(())
    }

    fn buckets_for(&self, database: u32, logged: &Logged) -> Result<Vec<&'l Bucket>, Misfit> {
        let strong = self.strong_buckets();
        Ok(match replay::scope(logged) {
            replay::Scope::Database => vec![self.buckets.of(database)?],
            replay::Scope::Libraries if !strong.is_empty() => strong,
            _ => self.buckets.all().map(|(_, bucket)| bucket).collect(),
        })
    }

    fn strong_buckets(&self) -> Vec<&'l Bucket> {
        self.buckets.all().map(|(_, bucket)| bucket).filter(|bucket| bucket.shards.is_some()).collect()
    }

    /// `has_begun` means that earlier pieces of the key are in the bucket.
    fn reject(&mut self, database: u32, key: &Bytes, misfit: Misfit, has_begun: bool) -> anyhow::Result<()> {
        self.is_skipping = true;
        if self.buckets.of(database).is_ok() || !self.buckets.ignores_others {
            self.report.reject(misfit, key);
        }
        if has_begun || self.mirrors { self.delete(database, key) } else { Ok(()) }
    }

    fn delete(&mut self, database: u32, key: &Bytes) -> anyhow::Result<()> {
        match self.buckets.of(database) {
            Ok(bucket) if key.len() <= KEY_BYTES_MAX => self.push(bucket, Step::delete(key)),
            _ => Ok(()),
        }
    }

    fn push(&mut self, bucket: &Bucket, step: Step) -> anyhow::Result<()> {
        self.pipeline.as_mut().map_or(Ok(()), |pipeline| pipeline.push(bucket.number, step))
    }
}

/// Gives each key and each field of a bucket its true expiry, after a load that has postponed it.
pub(crate) fn end_postponement(
    fetcher: &mut Fetcher,
    pipeline: &mut Pipeline,
    bucket: u32,
    progress: &Progress,
) -> anyhow::Result<()> {
    let earlier = |ms: Option<u64>| ms?.checked_sub(POSTPONEMENT_MS).map(|ms| ms.to_string());
    progress.keys("setting the expiry", fetcher.server.key_count(bucket)?);
    let mut scan = Scan::new();
    while let Some(keys) = scan.next(&mut fetcher.server, bucket)? {
        let questions: Vec<_> =
            keys.iter().flat_map(|key| [on("TYPE", key), on("PEXPIRETIME", key)]).collect();
        let replies = fetcher.server.ask_all(bucket, &questions)?;
        let states = || keys.iter().zip(replies.as_chunks().0);
        let hashes: Vec<Bytes> =
            states().filter(|(_, [kind, _])| kind.text() == "hash").map(|(key, _)| key.clone()).collect();
        fetcher.fetch(bucket, &hashes, &mut |fetched| {
            let Fetched::Record(Record::Piece(Piece { key, value: Value::Hash(fields), .. })) = fetched
            else {
                return Ok(());
            };
            let mut times = fields.iter().filter_map(|field| Some((&field.name, earlier(field.expires_at)?)));
            times.try_for_each(|(name, ms)| {
                pipeline.push(
                    bucket,
                    Step::replacing(key.clone(), command([&"HPEXPIREAT", &key, &ms, &"FIELDS", &"1", name])),
                )
            })
        })?;
        for (key, ms) in states().filter_map(|(key, [_, expiry])| Some((key, earlier(expiry.count())?))) {
            pipeline.push(bucket, Step::replacing(key.clone(), command([&"PEXPIREAT", key, &ms])))?;
        }
        progress.0.inc(keys.len() as u64);
    }
    pipeline.flush()
}

/// Whether a quorum bucket takes a noticeable time to index the value.
fn has_many_members(value: &Value) -> bool {
    const MANY: usize = 10_000;
    match value {
        Value::Set(members) => members.len() >= MANY,
        Value::SortedSet(members) => members.len() >= MANY,
        Value::Hash(fields) => fields.len() >= MANY,
        _ => false,
    }
}
