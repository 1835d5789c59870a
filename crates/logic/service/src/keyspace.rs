//! The keys of a transaction, for commands on collections and for scripts.
//!
//! A keyspace reads records on demand, and keeps all changes in memory: headers here, and pages in a [`Table`]. So requests see
//! their own writes, and each record is stored once however often it changes.
//!
//! A key has a header and numbered pages. In a strong bucket, a page is a cell of the key or of its [`Home`], with its number as the
//! subkey. Quorum buckets store members and not pages: see `members`.
//!
//! Invariant: the header of a key changes whenever one of its pages does.

mod batch;
mod changes;
mod edits;
mod entries;
mod home;
mod index;
mod key_copy;
mod members;
mod memory;
mod named;
mod paged_string;
mod pages;
mod source;
pub mod splice;
mod strings;
mod summary;
pub mod table;

use std::cell::{Cell as Shared, OnceCell, RefCell};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, EventClass, NodeId, Position, Together, limits, record_name};

pub use crate::cell::ShardRecord;
pub use crate::cell::{Extreme, Intent, Write, score_of, sortable_score};
pub use crate::varint::{put_sized, take_sized};
pub use batch::{BatchLimits, Reach, Setback, StringWork, Transactor, Work};
pub use changes::{KeyChange, Outcome};
pub use edits::{Edit, Operand};
pub use home::{Home, flush_mark, is_flush_mark, reunite_objects};
pub(crate) use home::{ID_START, object_name};
pub use index::{Index, Indexer, Member};
pub use key_copy::KeyCopy;
pub use members::{KeyUse, MemberChange, MemberChanges, Members, Removal, Subkey, is_continued, revival};
pub use named::NamedMembers;
pub use paged_string::{PagedString, xor_into};
pub use source::{Header, HeaderRecord, KeyUsage, Source, expiry_of_hash};
pub use summary::{HEADER_SLICE, Slice, Summary, slice_name, slice_of_name};
pub use table::Table;

use crate::{Cell, Context, KeyEvent, Kind, is_queue};

/// The memory of an entry besides its key and its value.
const ENTRY_BYTES: usize = 64;
/// The most memory of all headers that were used, and of all events.
const HELD_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The number of steps between two checks of the time.
const STEPS_PER_CHECK: u64 = 32;
/// A later command of a shard's batch makes this many steps before its first check. A failed check takes back the commands before it too.
const UNCHECKED_STEPS: u64 = 256;
/// A batch ends after the command with which its transaction has changed or loaded this many bytes.
const BATCH_CHANGED_BYTES: usize = 1024 * 1024;
const BATCH_HELD_BYTES: usize = 4 * 1024 * 1024;

/// A key in the shard that has the bucket's own record.
pub const OWN_RECORD_KEY: &[u8] = &[0xff, 0, 1, 2];

/// The bit in the number of a *detached node*: a page that lists subtrees which a collection no longer has. No command reads it.
pub const DETACHED_NODE: u64 = 1 << 62;

/// Whether a page is a [detached node](DETACHED_NODE).
#[must_use]
pub fn is_detached_node(number: u64) -> bool {
    number & DETACHED_NODE != 0 && !PagedString::is_page(number)
}

/// A client that waits for a change of keys. Older ones come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Waiter {
    /// The Unix time in milliseconds at which it began to wait.
    pub since_ms: u64,
    /// Its node.
    pub node: NodeId,
    /// Its number on that node.
    pub number: u64,
}

/// The wish of a waiter to be woken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The waiter.
    pub waiter: Waiter,
    /// The names of the headers.
    pub names: Vec<Bytes>,
    /// Whether it takes the data away, so that a change wakes only the oldest such waiter.
    pub is_exclusive: bool,
}

/// The keys of one transaction.
pub struct Keyspace<'s> {
    /// The time and the policy. The time stands still.
    pub context: Context,
    source: &'s dyn Source,
    together: &'s Together,
    /// Whether clients receive events.
    pub wants_events: bool,
    /// See [`Source::merges`].
    pub merges: bool,
    /// See [`Source::records_edits`].
    pub records_edits: bool,
    state: RefCell<State>,
    source_table: Option<&'s Mutex<Table>>,
    /// Used if the source has no table.
    own_table: OnceCell<Box<Mutex<Table>>>,
    /// A copy of the table's figure, so that counting memory needs no lock.
    saved_page_bytes: Shared<usize>,
    steps: Shared<u64>,
    /// The step at which the time is checked next.
    next_check: Shared<u64>,
    random: Shared<u64>,
    /// The number of the last command that has counted as a use of its keys.
    using_commands: Shared<u32>,
    /// That number while such a command runs. Otherwise 0.
    using_command: Shared<u32>,
    memory: memory::Usage,
}

#[derive(Default)]
struct State {
    keys: entries::Entries,
    /// The numbers of the entries that the current command has deleted or left as strings, unless keys merge.
    changed_strings: Vec<usize>,
    own_record: Option<Bytes>,
    outcome: Outcome,
    /// See [`Keyspace::set_consuming`].
    is_consuming: bool,
    /// Whether the current command, script or transaction has changed a key.
    has_changed: bool,
    /// The bytes of the changes besides pages.
    changed_bytes: usize,
    held_bytes: usize,
    /// The number of objects that it has created.
    objects: u64,
}

#[derive(Default)]
struct Entry {
    header: Option<Header>,
    /// Its record before the transaction.
    record: Option<HeaderRecord>,
    had_value: bool,
    /// The number of the last command that has used it.
    used_by: u32,
    is_changed: bool,
    /// Whether the stored pages are gone.
    is_cleared: bool,
    /// The header here lacks it.
    home: Option<Home>,
    /// Whether the anchor of that object does not name this key yet.
    claims_object: bool,
    /// Whether it is a collection whose pages wait for their migration.
    lacks_home: bool,
    is_queue: bool,
    /// The positions of its header and of its object, once a page has needed them.
    position: Option<Position>,
    object_position: Option<Position>,
    pages: table::KeyPages,
    string: Option<Box<strings::StringState>>,
    /// Whether a command has deleted the key itself, and not only its last member.
    is_deleted: bool,
    /// See [`Keyspace::note_emptied`].
    is_emptied: bool,
    intent: Intent,
    members: members::ChangeLog,
    named: NamedMembers,
    edits: Vec<u8>,
}

impl Entry {
    /// Whether it has a change that leaves no collection.
    fn is_changed_string(&self) -> bool {
        self.is_changed && self.header.as_ref().is_none_or(|header| header.kind.is_string())
    }
}

impl State {
    fn note_change(&mut self) {
        self.outcome.produces |= !self.has_changed && !self.is_consuming;
        self.has_changed = true;
    }
}

impl<'s> Keyspace<'s> {
    /// A keyspace without changes.
    #[must_use]
    pub fn new(source: &'s dyn Source, context: Context, wants_events: bool) -> Self {
        let (state, steps, random) = (RefCell::default(), Shared::new(0), Shared::new(context.random));
        Self {
            context,
            source,
            together: source.together(),
            wants_events,
            merges: source.merges(),
            records_edits: source.records_edits(),
            state,
            source_table: source.table(),
            own_table: OnceCell::new(),
            saved_page_bytes: Shared::new(0),
            steps,
            next_check: Shared::new(STEPS_PER_CHECK),
            random,
            using_commands: Shared::new(0),
            using_command: Shared::new(0),
            memory: memory::Usage::default(),
        }
    }

    /// The header of a key that has a value.
    pub fn get(&self, key: &Bytes) -> Result<Option<Header>, Error> {
        self.with_entry(key, |entry| entry.header.clone())
    }

    /// Writes a header. The pages stay. A past expiry deletes the key.
    pub fn put(&self, key: &Bytes, header: Header) -> Result<(), Error> {
        let intent = if header.kind == Kind::String { Intent::overwrite() } else { Intent::default() };
        self.put_with(key, header, intent)
    }

    /// As [`Keyspace::put`], for a command that names only a part of the header.
    pub fn put_with(&self, key: &Bytes, header: Header, mut intent: Intent) -> Result<(), Error> {
        if header.expires_at.is_some_and(|at| at <= self.context.now_ms) {
            return self.remove(key).map(drop);
        }
        self.state.borrow_mut().note_change();
        let (expires_at, written_at_ms) = (header.expires_at, self.context.now_ms);
        let before = self.change(key, |entry| {
            if self.merges {
                intent.creates = entry.header.is_none();
                entry.intent = std::mem::take(&mut entry.intent).then(intent);
            }
            entry.header.replace(Header { written_at_ms, ..header })
        })?;
        self.state.borrow_mut().outcome.sets_expiry |=
            expires_at.is_some() && before.is_none_or(|before| before.expires_at != expires_at);
        Ok(())
    }

    /// Notes changes of members in their order, if keys merge. The caller must also write the header.
    pub fn put_members(&self, key: &Bytes, changes: MemberChanges) -> Result<(), Error> {
        let mut bytes_before = 0;
        let bytes = self.with_entry(key, |entry| {
            bytes_before = entry.members.bytes;
            entry.members.append(changes);
            entry.members.bytes
        })?;
        let state = &mut *self.state.borrow_mut();
        state.held_bytes = state.held_bytes + bytes - bytes_before;
        self.cover(state)
    }

    /// Deletes a key with its pages. Returns whether it had a value.
    pub fn remove(&self, key: &Bytes) -> Result<bool, Error> {
        self.end_key(key, true)
    }

    /// As [`Keyspace::remove`], for a collection that has lost its last member.
    pub fn remove_empty(&self, key: &Bytes) -> Result<bool, Error> {
        self.end_key(key, false)
    }

    fn end_key(&self, key: &Bytes, is_deleted: bool) -> Result<bool, Error> {
        if self.get(key)?.is_none() {
            // Another replica of a cache may still have the key.
            return if self.merges { self.change(key, |_| false) } else { Ok(false) };
        }
        self.state.borrow_mut().note_change();
        let ended = self.change(key, |entry| {
            self.revert_pages(std::mem::take(&mut entry.pages));
            let is_deleted = is_deleted || entry.is_deleted;
            let edits = std::mem::take(&mut entry.edits);
            std::mem::replace(
                entry,
                Entry {
                    record: entry.record,
                    had_value: entry.had_value,
                    used_by: entry.used_by,
                    is_cleared: true,
                    is_deleted,
                    edits,
                    intent: Intent::overwrite(),
                    ..Entry::default()
                },
            )
        })?;
        let state = &mut *self.state.borrow_mut();
        state.held_bytes -= ended.string.map_or(0, |string| string.held_bytes());
        state.outcome.abandoned.extend(ended.home.map(|home| home.object));
        state.changed_bytes -= ended.named.changed_bytes();
        Ok(true)
    }

    /// The keys with a value from a position on, and the position of the rest.
    pub fn keys(&self, from: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        self.check_time()?;
        let (mut keys, next) = self.source.keys(from)?;
        let state = self.state.borrow();
        let is_within = |key: &Bytes| {
            let position = self.together.position(key);
            from <= position && next.is_none_or(|next| position < next)
        };
        keys.retain(|key| state.keys.number_of(key).is_none());
        let known = state.keys.all.iter().filter(|(key, entry)| entry.header.is_some() && is_within(key));
        keys.extend(known.map(|(key, _)| key.clone()));
        Ok((keys, next))
    }

    /// The rules that give each key its position. Scans list keys in that order.
    pub fn together(&self) -> &'s Together {
        self.together
    }

    #[inline]
    fn name_of(&self, key: &Bytes) -> Bytes {
        match self.together.name(key) {
            std::borrow::Cow::Borrowed(_) => key.clone(),
            std::borrow::Cow::Owned(name) => name.into(),
        }
    }

    /// The number of keys with a value, if that is known without a scan.
    pub fn key_count(&self) -> Result<Option<u64>, Error> {
        self.check_time()?;
        let gain =
            |(_, entry): &(Bytes, Entry)| i64::from(entry.header.is_some()) - i64::from(entry.had_value);
        let gained = self.state.borrow().keys.all.iter().map(gain).sum();
        Ok(self.source.key_count()?.map(|before| before.saturating_add_signed(gained)))
    }

    /// The revision of the shard before the request. Each changed record adds one. A restore and a forced recovery add more.
    pub fn revision(&self) -> u64 {
        self.source.revision()
    }

    /// A value of the bucket that belongs to no key, so that no list shows it and no clearing removes it.
    pub fn own_record(&self) -> Result<Bytes, Error> {
        let written = self.state.borrow().own_record.clone();
        written.map_or_else(|| Ok(self.load(&own_record_name())?.unwrap_or_default().value), Ok)
    }

    /// Writes that value.
    pub fn put_own_record(&self, value: Bytes) {
        let state = &mut *self.state.borrow_mut();
        state.note_change();
        state.own_record = Some(value);
    }

    /// Says whether the next changes work off stored data. The first change of a script or a transaction decides for all of it.
    pub fn set_consuming(&self, is_consuming: bool) {
        self.state.borrow_mut().is_consuming = is_consuming;
    }

    /// Says whether the next command counts as a use of the keys that it finds. No access counts before the first call.
    #[inline]
    pub fn set_using(&self, is_using: bool) {
        self.using_commands.set(self.using_commands.get().saturating_add(1));
        self.using_command.set(if is_using { self.using_commands.get() } else { 0 });
    }

    /// The uses of a key, if it exists and its bucket tracks them.
    pub fn usage(&self, key: &Bytes) -> Result<Option<KeyUsage>, Error> {
        let written_at_ms = self.get(key)?.map(|header| header.written_at_ms);
        Ok(written_at_ms.and_then(|at_ms| self.source.usage(&self.name_of(key), at_ms)))
    }

    /// Asks for the removal of the expired fields of a hash at this time, even if no command comes.
    pub fn note_field_expiry(&self, key: &Bytes, at_ms: u64) {
        self.source.note_field_expiry(&self.name_of(key), at_ms);
    }

    /// Notes an event.
    pub fn note(&self, key: &Bytes, class: EventClass, name: &'static str) {
        if self.wants_events {
            let state = &mut *self.state.borrow_mut();
            state.held_bytes += key.len() + ENTRY_BYTES;
            state.outcome.events.push(KeyEvent { key: key.clone(), class, name });
        }
    }

    /// Whether a stored key may have cells of a service, such as the messages of a queue. Redis commands see only its header.
    pub fn has_service_cells(&self, key: &Bytes) -> Result<bool, Error> {
        self.source.has_service_cells(&self.name_of(key))
    }

    /// Whether a key is a queue. Redis commands see only its header.
    pub fn is_queue(&self, key: &Bytes) -> Result<bool, Error> {
        self.with_entry(key, |entry| entry.is_queue)
    }

    /// Renames the noted events with one name, for a command that is made of another one.
    pub fn rename_events(&self, from: &str, to: &'static str) {
        for event in self.state.borrow_mut().outcome.events.iter_mut().filter(|event| event.name == from) {
            event.name = to;
        }
    }

    /// Notes that a part of a key gets an expiry. The request is refused if the clocks of the nodes disagree.
    pub fn note_expiry(&self, at_ms: u64) {
        let outcome = &mut self.state.borrow_mut().outcome;
        outcome.sets_expiry = true;
        outcome.deadline_ms = outcome.deadline_ms.max(Some(at_ms));
    }

    /// Asks for a wake-up when one of the keys changes. It may come without a change, or not at all.
    pub fn wait(&self, waiter: Waiter, keys: &[Bytes], is_exclusive: bool) {
        let names = keys.iter().map(|key| Bytes::copy_from_slice(&self.together.name(key))).collect();
        self.state.borrow_mut().outcome.waits.push(Wait { waiter, names, is_exclusive });
    }

    /// Notes that the command is a further attempt of a waiter, so that other commands need not leave its keys to it any more.
    pub fn note_retry(&self, waiter: Waiter) {
        self.state.borrow_mut().outcome.retried = Some(waiter);
    }

    /// Notes that a stream has lost its last entry. For a waiter, that is as if the key were deleted.
    pub fn note_emptied(&self, key: &Bytes) -> Result<(), Error> {
        self.with_entry(key, |entry| entry.is_emptied = true)
    }

    /// A random number, by SplitMix64.
    pub fn draw(&self) -> u64 {
        self.random.set(self.random.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mixed = (self.random.get() ^ self.random.get() >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// Fails if the request has run for too long. Counts as the steps between two such checks.
    pub fn check_time(&self) -> Result<(), Error> {
        self.steps.set(self.steps.get() + STEPS_PER_CHECK);
        self.source.check_time()
    }

    /// The number of steps so far.
    pub fn steps(&self) -> u64 {
        self.steps.get()
    }

    /// Counts a step of about a microsecond. Every loop that the arguments do not bound must call this.
    pub fn step(&self) -> Result<(), Error> {
        self.steps.set(self.steps.get() + 1);
        if self.steps.get() < self.next_check.get() {
            return Ok(());
        }
        self.next_check.set(self.steps.get() + STEPS_PER_CHECK);
        self.source.check_time()
    }

    /// Whether it has changed or loaded so much that no further command of a batch should join it.
    pub fn is_full(&self) -> bool {
        let state = self.state.borrow();
        state.changed_bytes >= BATCH_CHANGED_BYTES || state.held_bytes >= BATCH_HELD_BYTES
    }

    /// See [`Source::prefetch`].
    pub fn prefetch(&self, positions: &[Position]) {
        self.source.prefetch(positions);
    }

    #[inline]
    fn with_entry<R>(&self, key: &Bytes, visit: impl FnOnce(&mut Entry) -> R) -> Result<R, Error> {
        self.step()?;
        let state = &mut *self.state.borrow_mut();
        if state.held_bytes > HELD_BYTES_MAX {
            return Err(too_large("uses keys with more than 512 MiB"));
        }
        let entry = match state.keys.get_mut(key) {
            Some(entry) => entry,
            None => self.load_entry(state, key)?,
        };
        if entry.used_by < self.using_command.get() {
            self.note_use(key, entry);
        }
        Ok(visit(entry))
    }

    /// A command asks for its key several times, and only the first time counts. The command that creates a key does not use it.
    fn note_use(&self, key: &Bytes, entry: &mut Entry) {
        entry.used_by = self.using_command.get();
        if entry.header.is_some() && !self.merges {
            let position = entry.record.map_or_else(|| self.together.position(key), |record| record.position);
            self.source.note_use(position);
        }
    }

    fn load_entry<'e>(&self, state: &'e mut State, key: &Bytes) -> Result<&'e mut Entry, Error> {
        if key.len() > limits::KEY_BYTES_MAX {
            return Err(Error::new(ErrorKind::Invalid, "the key is longer than 4096 bytes"));
        }
        let name = self.name_of(key);
        let (header, record) = self.source.header_with_record(&name, self.context.now_ms)?;
        let is_partial =
            header.as_ref().is_some_and(|header| header.kind != Kind::String && header.value.is_empty());
        let named = if is_partial { self.source.named_members(&name) } else { NamedMembers::default() };
        state.held_bytes +=
            key.len() + 4 * ENTRY_BYTES + header.as_ref().map_or(0, |header| header.value.len());
        self.cover(state)?;
        let is_queue = !self.merges
            && header.as_ref().is_some_and(|header| is_queue(&header.value))
            && self
                .source
                .read(&name)?
                .is_some_and(|record| Cell::decode(&record).is_ok_and(|cell| cell.is_queue()));
        let entry = state.keys.add(
            key,
            Entry { had_value: header.is_some(), header, record, named, is_queue, ..Entry::default() },
        );
        if let Some(Header { kind, value, .. }) = entry.header.as_mut().filter(|_| !self.merges) {
            entry.lacks_home = Home::is_missing(*kind, value);
            if let Some((home, rest)) = Home::take(*kind, value, |object| value.slice_ref(object)) {
                value.advance(value.len() - rest.len());
                entry.home = Some(Home { changed_at: None, ..home });
            }
        }
        Ok(entry)
    }

    /// Changes a header, and counts its bytes.
    fn change<R>(&self, key: &Bytes, change: impl FnOnce(&mut Entry) -> R) -> Result<R, Error> {
        let bytes = |entry: &Entry| {
            key.len() + ENTRY_BYTES + entry.header.as_ref().map_or(0, |header| header.value.len())
        };
        let mut before = 0;
        let mut after = 0;
        let mut is_new_string = false;
        let result = self.with_entry(key, |entry| {
            let was_string = entry.is_changed_string();
            before = if entry.is_changed { bytes(entry) } else { 0 };
            let result = change(entry);
            entry.is_changed = true;
            after = bytes(entry);
            is_new_string = !was_string && entry.is_changed_string();
            result
        })?;
        if is_new_string && !self.merges {
            let state = &mut *self.state.borrow_mut();
            state.changed_strings.push(state.keys.last);
        }
        self.count_change(before, after).map(|()| result)
    }

    fn count_change(&self, before: usize, after: usize) -> Result<(), Error> {
        let state = &mut *self.state.borrow_mut();
        state.changed_bytes = state.changed_bytes + after - before;
        match state.changed_bytes + self.saved_page_bytes.get() > limits::TRANSACTION_BYTES_MAX {
            true => Err(too_large("changes more than 80 MiB")),
            false => self.cover(state),
        }
    }

    fn load(&self, name: &Bytes) -> Result<Option<Header>, Error> {
        self.source.header(name, self.context.now_ms)
    }
}

/// The error for a collection with a page that is missing or malformed.
#[must_use]
pub fn damaged() -> Error {
    Error::new(
        ErrorKind::Internal,
        "a page of the key is missing or malformed; nothing was done: delete the key, and please report this bug",
    )
}

/// The error for a key that a request in a quorum bucket has not declared.
#[must_use]
pub fn undeclared() -> Error {
    let message = "in a quorum bucket, a script or command may use only the keys that it declares; nothing was done: declare the \
                   key, or run `slipring bucket convert NAME --preset strong`";
    Error::new(ErrorKind::Invalid, message)
}

fn too_large(problem: &str) -> Error {
    Error::new(ErrorKind::Invalid, format!("the request {problem}; nothing was done, split it"))
}

/// The name of a page's record. Its subkey is the number without leading zeros.
#[must_use]
pub fn page_name(header: &[u8], number: u64) -> Bytes {
    record_name::of_cell(header, page_subkey(&number.to_be_bytes())).into()
}

/// The position of a page, from that of its header.
#[must_use]
pub fn page_position(header: Position, number: u64) -> Position {
    header.of_cell(page_subkey(&number.to_be_bytes()))
}

/// The number of the page with this subkey, if a page can have it.
#[must_use]
pub fn page_number(subkey: &[u8]) -> Option<u64> {
    (subkey.len() <= 8 && subkey.first() != Some(&0))
        .then(|| subkey.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)))
}

fn page_subkey(digits: &[u8; 8]) -> &[u8] {
    digits.split_at(u64::from_be_bytes(*digits).leading_zeros() as usize / 8).1
}

/// The name of a cell without a key: `OWN_RECORD_KEY` would need an escape to be the name of a header.
fn own_record_name() -> Bytes {
    page_name(OWN_RECORD_KEY, 0)
}
