//! Lists against a plain model, while they are migrated, renamed, trimmed and flushed, and leaders change.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;
use slipring_model::{BucketId, BucketPolicy, Bug, Position, Room, record_name};
use slipring_replica::transaction::Step;
use slipring_replica::{Bucket, Fetching, Proposal, changes};
use slipring_service::keyspace::Home;
use slipring_service::{Cell, Context, SavedRecord, Scope};
use slipring_storage::{Engine, MemoryEngine};
use slipring_types::{Client, Effects, Handler, Recount, recount};

use crate::replica::upkeep::Upkeep;
use crate::store::Census;

const ALL: RangeInclusive<Position> = Position(0)..=Position(u64::MAX);
const LISTS: [&str; 4] = ["a", "b", "c", "d"];

type Command = Vec<String>;

/// The proposals of a leader, without a log. It applies its entries as a follower does.
struct LeaderId {
    engine: Arc<MemoryEngine>,
    bucket: Bucket,
    upkeep: Upkeep,
    workspace: slipring_replica::Workspace,
    census: Census,
    /// Otherwise it writes collections as a conversion or an old backup leaves them.
    has_objects: bool,
    room: Room,
    now_ms: u64,
    revision: u64,
    bytes: i64,
    /// The number of changes that a watch would report.
    reported: usize,
}

/// Its pages stay between proposals, so a migration meets them under their old names.
fn workspace_of(bucket: &Bucket) -> slipring_replica::Workspace {
    let mut workspace = slipring_replica::Workspace::on(bucket.shard().table(Position(0)));
    workspace.limit_cache(1 << 20);
    workspace
}

fn open(engine: &Arc<MemoryEngine>) -> Bucket {
    let name = "jobs".parse().expect("a name");
    Bucket::open(BucketId(0), name, BucketPolicy::strong(), engine.clone(), 4).expect("a bucket")
}

fn records(engine: &dyn Engine) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut records = BTreeMap::new();
    let visit = &mut |_, name: &[u8], record: Option<&[u8]>| {
        records.insert(name.to_vec(), record.expect("it is sound").to_vec()).is_none()
    };
    engine.scan(BucketId(0), ALL, None, visit).expect("a scan");
    records
}

fn command(text: &str) -> Command {
    text.split_whitespace().map(str::to_owned).collect()
}

fn element(number: u32) -> String {
    format!("{number:0300}")
}

fn push(key: &str, numbers: impl Iterator<Item = u32>) -> Command {
    command(&format!("rpush {key}")).into_iter().chain(numbers.map(element)).collect()
}

/// Runs commands as one transaction, and returns their replies.
fn run(proposal: &mut Proposal<'_>, commands: &[Command]) -> String {
    let mut replies = Vec::new();
    let outcome = proposal.run_on_demand(ALL, false, &|| Ok(()), |keys| {
        for words in commands {
            let handler = Handler::named(&words[0]).expect("a command");
            let words: Vec<Bytes> = words.iter().cloned().map(Bytes::from).collect();
            handler.run(keys, &words, &Client::default(), &mut Effects::default(), &mut replies)?;
            keys.end_command();
        }
        Ok(())
    });
    proposal.take(&mut outcome.expect("they run")).expect("there is room");
    String::from_utf8(replies).expect("text")
}

impl LeaderId {
    fn new() -> Self {
        let engine = Arc::new(MemoryEngine::new());
        let bucket = open(&engine);
        Self {
            workspace: workspace_of(&bucket),
            bucket,
            engine,
            upkeep: Upkeep::default(),
            census: Census { totals: Some((0, 0)), unmigrated: None },
            has_objects: false,
            room: Room::Ample,
            now_ms: 1,
            revision: 0,
            bytes: 0,
            reported: 0,
        }
    }

    fn restart(&mut self) {
        self.bucket = open(&self.engine);
        self.upkeep = Upkeep::default();
        self.workspace = workspace_of(&self.bucket);
    }

    fn propose<R>(&mut self, has_upkeep: bool, work: impl FnOnce(&mut Proposal<'_>) -> R) -> R {
        let shard = self.bucket.shard();
        let context = Context { now_ms: self.now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let mut proposal = Proposal::new(shard, self.revision, context, &mut self.workspace);
        proposal.follow_entries(shard.table(Position(0)));
        proposal.allow_changes(self.room);
        proposal.allow_splices(0, 0);
        proposal.allow_detaching();
        let _old_format = (!self.has_objects).then(|| Bug("PagesUnderKeys").plant());
        if has_upkeep {
            if let Some(range) = self.census.unmigrated.take_if(|_| self.has_objects) {
                let step = proposal.migrate(range.clone()).expect("the records are sound");
                self.census.unmigrated = step.next.map(|next| next..=*range.end());
            }
            self.upkeep.run(shard, &ALL, &mut proposal, 1).expect("the records are sound");
        }
        let result = work(&mut proposal);
        let proposed = proposal.finish();
        assert_eq!(proposed.revision - self.revision, changes::each(&proposed.changes).count() as u64);
        self.upkeep.note(&proposed);
        self.upkeep.plan_sweeps(&proposed.cleared);
        let committed = slipring_replica::Committed {
            changes: &proposed.changes,
            fetching: &Fetching::default(),
            notes: &[],
        };
        shard.apply(shard.table(Position(0)), committed).expect("it is applied");
        shard.checkpoint_tables().expect("memory takes every write");
        self.census = self.census.after(&proposed.changes, |_| {});
        self.revision = proposed.revision;
        self.bytes += proposed.growth;
        self.reported += changes::each(&proposed.changes).filter(changes::Changed::changes_key).count();
        result
    }

    fn ask(&mut self, command: Command) -> String {
        self.propose(false, |proposal| run(proposal, &[command]))
    }

    /// Checks the owners of all pages, and the totals.
    fn recount(&self) -> Recount {
        let counted = recount(&records(self.bucket.engine.as_ref())).expect("each page has one owner");
        assert_eq!(Some((counted.keys, counted.ending)), self.census.totals);
        assert_eq!(counted.bytes as i64, self.bytes);
        assert!(!self.bucket.has_counted(&ALL) || self.bucket.counted_totals(&ALL).keys == counted.keys);
        counted
    }

    /// Starts GC scans as the comparison with the followers does, until no work is left.
    fn rest(&mut self) {
        for _ in 0..100 {
            if self.census.unmigrated.is_none() && self.recount().garbage == 0 {
                return;
            }
            let mut next = Some(Position(0));
            while let Some(from) = next {
                next = self.bucket.shard().brief_page(from..=*ALL.end()).expect("it is readable").next;
                self.upkeep.begin_gc_scan(from);
                self.propose(true, |_| ());
            }
        }
        panic!("the upkeep does not end: {:?}", self.recount());
    }
}

/// Draws a command, and applies it to the model.
fn draw(rng: &mut Rng, lists: &mut BTreeMap<&str, Vec<u32>>) -> Command {
    let key = rng.choice(LISTS).expect("a key");
    let other = rng.choice(LISTS).expect("a key");
    let list = lists.entry(key).or_default();
    let at = rng.usize(..=list.len());
    match rng.u8(..24) {
        0 => {
            list.clear();
            command(&format!("del {key}"))
        }
        1..5 if !list.is_empty() => {
            let moved = std::mem::take(list);
            lists.insert(other, moved);
            command(&format!("rename {key} {other}"))
        }
        5 if !list.is_empty() => {
            let copy = list.clone();
            lists.insert(other, copy);
            command(&format!("copy {key} {other} replace"))
        }
        6..9 => {
            list.drain(..at);
            command(&format!("ltrim {key} {at} -1"))
        }
        9 => command(&format!("expire {key} 1000")),
        10..18 if at < list.len() => {
            list[at] = rng.u32(..);
            command(&format!("lset {key} {at} {}", element(list[at])))
        }
        _ => {
            let new: Vec<u32> = (0..1 << rng.u8(..10)).map(|_| rng.u32(..)).collect();
            list.extend(&new);
            push(key, new.into_iter())
        }
    }
}

fn many_strings(count: usize) -> Command {
    command(&format!("mset {}", (0..count).map(|number| format!("k{number} v ")).collect::<String>()))
}

#[test]
fn lists_equal_their_model_and_no_page_leaks() {
    let mut half_moved = 0;
    for seed in 0..16 {
        let mut rng = Rng::with_seed(seed);
        let mut leader = LeaderId::new();
        let mut lists = BTreeMap::new();
        for key in LISTS {
            lists.insert(key, Vec::from_iter(0..2500));
            leader.ask(push(key, 0..2500));
        }
        for round in 0..50 {
            leader.has_objects = round > 1;
            if rng.u8(..12) == 0 {
                leader.restart();
            }
            if rng.u8(..12) == 0 {
                leader.ask(many_strings(3000));
            }
            leader.propose(rng.bool(), |proposal| {
                for _ in 0..rng.u8(..3) {
                    let commands: Vec<_> = (0..rng.u8(1..4)).map(|_| draw(&mut rng, &mut lists)).collect();
                    run(proposal, &commands);
                    if round > 1 && rng.u8(..20) == 0 {
                        proposal.flush(ALL).expect("there is room");
                        lists.clear();
                    }
                }
            });
            let key = rng.choice(LISTS).expect("a key");
            let reply = leader.ask(command(&format!("lrange {key} 0 -1")));
            let found: Vec<u32> = reply.lines().filter_map(|line| line.parse().ok()).collect();
            assert!(found == *lists.entry(key).or_default(), "seed {seed}, round {round}");
            leader.recount();
            let header =
                leader.bucket.cell(Position::of(key.as_bytes()), key.as_bytes()).expect("it is sound");
            half_moved += usize::from(header.and_then(|header| Home::in_record(&header)?.unmoved).is_some());
        }
        leader.rest();
        assert!(
            !records(leader.engine.as_ref()).keys().any(|name| record_name::is_cell(name)),
            "seed {seed}"
        );
    }
    assert!(half_moved > 10, "{half_moved}");
}

#[test]
fn migration_needs_no_second_copy_and_changes_no_key() {
    let mut leader = LeaderId::new();
    leader.ask(push("a-key-of-usual-length", 0..9000));
    let LeaderId { revision, bytes, reported, .. } = leader;
    leader.has_objects = true;
    leader.room = Room::Scarce;
    leader.propose(true, |_| ());
    assert_eq!(leader.revision, revision, "it waits for room");
    leader.room = Room::Ample;
    let mut steps = 0;
    while leader.census.unmigrated.is_some() {
        let changed_at =
            leader.propose(true, |proposal| proposal.last_change(&"a-key-of-usual-length".into()));
        assert_eq!((changed_at, leader.reported), (Ok(Some(revision)), reported));
        assert!(leader.bytes <= bytes + 100);
        leader.restart();
        steps += 1;
    }
    assert!((10..16).contains(&steps), "{steps} steps");
    let before = leader.revision;
    leader.ask(command("rename a-key-of-usual-length other"));
    assert_eq!(leader.revision - before, 3);
}

#[test]
fn flush_ends_all_keys_with_one_small_entry_and_reports_each() {
    let mut leader = LeaderId::new();
    leader.has_objects = true;
    leader.ask(many_strings(20_000));
    let before = leader.revision;
    assert_eq!(leader.propose(false, |proposal| proposal.flush(ALL)), Ok(None));
    assert!(leader.revision - before < 1100);
    leader.restart();
    assert_eq!(leader.recount().keys, 0);
    assert_eq!(leader.ask(command("keys *")), "*0\r\n");
    assert_eq!(leader.ask(command("exists k1 k2 k3")), ":0\r\n");
    assert_eq!(leader.ask(command("append k4 new")), ":3\r\n");
    leader.rest();
    assert_eq!(records(leader.bucket.engine.as_ref()).len(), 1);
    assert_eq!(leader.reported, 2 * 20_000 + 1);
}

/// The records of a backup, with each object before its key.
fn save(leader: &LeaderId) -> [Vec<SavedRecord>; 2] {
    let saved =
        |(name, record): (Vec<u8>, Vec<u8>)| SavedRecord::of(&name, &Cell::decode(&record).expect("a cell"));
    let all = records(leader.bucket.engine.as_ref()).into_iter().map(saved);
    all.partition(|record| record_name::is_of_object(&record.name)).into()
}

#[test]
fn restore_replaces_the_pages_that_an_expiry_or_a_deletion_has_left() {
    for (steps, end) in [(9, "pexpire jobs 5"), (1, "del jobs")] {
        let mut leader = LeaderId::new();
        leader.ask(push("jobs", 0..1500));
        leader.has_objects = true;
        for _ in 0..steps {
            leader.propose(true, |_| ());
        }
        let expected = leader.ask(command("lrange jobs 0 -1"));
        let saved = save(&leader);
        for at in (0..1500).step_by(50) {
            leader.ask(command(&format!("lset jobs {at} {}", element(0))));
        }
        leader.ask(command(end));
        leader.now_ms = 100;
        for records in saved {
            leader.propose(false, |proposal| proposal.restore(&records)).expect("there is room");
        }
        assert!(leader.ask(command("lrange jobs 0 -1")) == expected, "{end}");
        leader.recount();
    }
}

#[test]
fn service_that_replaces_a_collection_beside_an_expired_key_ends_its_object() {
    let mut leader = LeaderId::new();
    leader.has_objects = true;
    leader.ask(push("jobs", 0..100));
    leader.ask(command("psetex lock 5 owner"));
    leader.now_ms = 100;
    let deletion = |key: &'static str| Step {
        key: key.into(),
        scope: Scope::default(),
        run: Box::new(|_, cells| {
            cells.remove();
            Ok(())
        }),
    };
    leader
        .propose(false, |proposal| proposal.run_all(["jobs", "lock"].map(deletion).into(), &[]))
        .expect("it runs");
    assert_eq!(leader.recount().keys, 0);
}

#[test]
fn migration_and_flush_leave_expiry_to_the_trusted_clock() {
    let mut leader = LeaderId::new();
    leader.ask(many_strings(3000));
    leader.ask(push("flushed", 0..100));
    leader.propose(false, |proposal| proposal.flush(ALL)).expect("there is room");
    leader.ask(push("later", 0..100));
    leader.ask(command("pexpire later 5"));
    leader.has_objects = true;
    leader.now_ms = 100;
    leader.rest();
    assert_eq!(leader.recount().keys, 1);
}
