//! A batch against the same commands one by one, on a shard that fails some of them.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::ErrorKind;
use slipring_service::Context;
use slipring_service::keyspace::{Header, Source, StringWork, Work};

use super::*;
use crate::executor::batch::{CallKind, OpenBatch};

const CONTEXT: Context = Context { now_ms: 1, random: 0, default_ttl_ms: None, keeps_siblings: false };

/// It cannot read the key `broken`, defers the key `later`, and has no room for the key `full`.
#[derive(Default)]
struct Shard {
    headers: BTreeMap<Bytes, Header>,
    transactions: usize,
    rejections: Cell<usize>,
}

impl Source for Shard {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        unreachable!("it has no records")
    }

    fn header(&self, name: &Bytes, _: u64) -> Result<Option<Header>, Error> {
        match &name[..] {
            b"broken" => Err(Error::new(ErrorKind::Internal, "broken")),
            b"later" => Err(Error::unavailable("later")),
            _ => Ok(self.headers.get(name).cloned()),
        }
    }

    fn keys(&self, _: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        unreachable!("no command lists keys")
    }

    fn check_time(&self) -> Result<(), Error> {
        Ok(())
    }
}

impl Transactor for Shard {
    fn transact(&mut self, work: Work<'_>) -> Result<(), Setback> {
        self.transactions += 1;
        let keys = Keyspace::new(self, CONTEXT, false);
        work(&keys).map_err(|error| match error.kind {
            ErrorKind::Unavailable => Setback::Deferred,
            _ => Setback::Rejected(error),
        })?;
        let changes = keys.finish().changes;
        if changes.iter().any(|change| change.name == "full") {
            return Err(Setback::Rejected(Error::new(ErrorKind::Overloaded, "full")));
        }
        for change in changes {
            match change.header {
                Some(header) => self.headers.insert(change.name, header),
                None => self.headers.remove(&change.name),
            };
        }
        Ok(())
    }

    fn on_string(&mut self, _: &Bytes, _: Position, _: bool, _: StringWork<'_>) -> Result<bool, Setback> {
        Ok(false)
    }

    fn prefetch(&self, _: &[Position]) {}

    fn count_rejection(&self, _: &Error) {
        self.rejections.set(self.rejections.get() + 1);
    }
}

fn batch(commands: &[&str]) -> Batch {
    let strings: Vec<_> = slipring_node::ServiceCommand::all_of(&slipring_kv::KV).collect();
    let catalogue = crate::commands::catalogue(&strings).unwrap();
    let mut batch = OpenBatch::default();
    for command in commands {
        let words: Vec<Bytes> = command.split(' ').map(|word| word.to_owned().into()).collect();
        batch.push(CallKind { spec: Some(catalogue.find(&words)), ..CallKind::default() }, words.into_iter());
    }
    batch.close()
}

fn run(batch: &Batch, shard: &mut Shard, reply_bytes: usize, is_time_over: &dyn Fn() -> bool) -> Vec<String> {
    let mut replies = Replies::default();
    if let Err(error) = in_shard(batch, BatchLimits { reply_bytes, is_time_over }, shard, &mut replies) {
        assert_eq!(batch.len(), 1, "{error}");
        shard.count_rejection(&error);
        replies.push_error(&error);
    }
    replies.iter().map(|reply| String::from_utf8_lossy(reply.bytes).trim_end().to_owned()).collect()
}

#[test]
fn batch_equals_its_commands_one_by_one_wherever_it_fails_or_ends() {
    let pool =
        ["incr a", "get a", "rpush l x", "lpop l", "del a", "mset a 7 broken 1", "mset a 8 full 1", "llen a"];
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..300 {
        let commands: Vec<_> = (0..rng.usize(1..60)).map(|_| pool[rng.usize(..pool.len())]).collect();
        let batch = batch(&commands);
        let mut model = Shard::default();
        let alone = |at| run(&batch.part(at..at + 1), &mut model, usize::MAX, &|| false);
        let expected: Vec<_> = (0..batch.len()).flat_map(alone).collect();

        let mut shard = Shard::default();
        let mut replies = Vec::new();
        while replies.len() < batch.len() {
            let readings = Cell::new(rng.usize(..20));
            let is_time_over = || readings.replace(readings.get().saturating_sub(1)) == 0;
            let some =
                run(&batch.part(replies.len()..batch.len()), &mut shard, rng.usize(1..400), &is_time_over);
            assert!(!some.is_empty(), "each attempt makes progress");
            replies.extend(some);
        }
        assert_eq!(replies, expected, "{commands:?}");
        assert_eq!(shard.headers, model.headers, "{commands:?}");
        assert_eq!(shard.rejections, model.rejections);
    }
}

#[test]
fn commands_without_failures_share_one_transaction() {
    let mut shard = Shard::default();
    let replies =
        run(&batch(&["incr a", "llen a", "rpush l x", "incr a"]), &mut shard, usize::MAX, &|| false);
    assert_eq!((replies.len(), replies[3].as_str(), shard.transactions), (4, ":2", 1));
}

#[test]
fn failed_command_has_no_effect_and_the_others_run_once() {
    let commands = ["incr a", "mset a 7 broken 1", "incr a", "mset a 8 full 1", "incr a"];
    let replies = run(&batch(&commands), &mut Shard::default(), usize::MAX, &|| false);
    assert_eq!(replies, [":1", "-INTERNAL broken", ":2", "-OVERLOADED full", ":3"]);
}

#[test]
fn batch_ends_before_a_deferred_command() {
    let batch = batch(&["incr a", "incr a", "get later", "incr a"]);
    let mut shard = Shard::default();
    assert_eq!(run(&batch, &mut shard, usize::MAX, &|| false), [":1", ":2"]);
    assert!(run(&batch.part(2..4), &mut shard, usize::MAX, &|| false).is_empty());
    assert_eq!(shard.headers[&b"a"[..]].value, "2");
}
