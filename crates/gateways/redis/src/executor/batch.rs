//! A batch: the commands that the executor gets in one request. A single command is a batch of one.
//!
//! All its attempts and its pending replies share one list of words. Each word points into the buffer in which it has arrived, from a
//! client or from a peer.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use slipring_formats::resp::Command;
use slipring_model::Position;
use slipring_service::keyspace::Reach;
use smallvec::SmallVec;

use super::message::Task;
use crate::spec::Spec;

/// A batch with a second command gets room for this many more.
const USUAL_COMMANDS: usize = 15;
/// An idle connection keeps the room for this many commands and words in a batch.
const COMMANDS_KEPT: usize = 16;
const WORDS_KEPT: usize = 64;

static PLAIN_COMMAND: Task = Task::PLAIN_COMMAND;

/// A batch that takes further commands.
#[derive(Default)]
pub(crate) struct OpenBatch {
    words: Command,
    entries: SmallVec<Entry, 1>,
    /// The bytes of its words and its scripts.
    bytes: usize,
    has_write: bool,
}

/// Some consecutive commands of a closed batch.
#[derive(Clone)]
pub(crate) struct Batch {
    all: Arc<OpenBatch>,
    range: Range<usize>,
    is_read: bool,
}

struct Entry {
    words: Range<usize>,
    call: CallKind,
}

/// All that a batch knows of a command besides its words.
#[derive(Default)]
pub(crate) struct CallKind {
    /// Absent for [`Task::PLAIN_COMMAND`].
    pub(crate) task: Option<Box<Task>>,
    /// Its row, if its client has looked it up.
    pub(crate) spec: Option<&'static Spec>,
    /// The position of its only key, if that is known.
    pub(crate) position: Option<Position>,
    /// The first words of `EVAL` and its like are not for the executor.
    pub(crate) skipped_words: u8,
    pub(crate) is_resp3: bool,
    pub(crate) is_read: bool,
    /// It does not travel, because the node of the client decides whether a command runs across shards.
    pub(crate) reach: Reach,
}

/// One command of a batch.
#[derive(Clone, Copy)]
pub(crate) struct Request<'b> {
    pub(crate) task: &'b Task,
    /// The command, or the keys and the arguments of a script.
    pub(crate) words: &'b [Bytes],
    pub(crate) call: &'b CallKind,
}

impl CallKind {
    /// A task that the node sends for itself.
    pub(crate) fn of(task: Task, is_read: bool) -> Self {
        Self { task: Some(Box::new(task)), is_read, ..Self::default() }
    }

    pub(crate) fn is_script(&self) -> bool {
        matches!(self.task.as_deref(), Some(Task::Script(_)))
    }
}

impl OpenBatch {
    pub(crate) fn push(&mut self, call: CallKind, words: impl ExactSizeIterator<Item = Bytes>) {
        let start = self.make_room(words.len());
        self.words.extend(words);
        self.end_command(call, start);
    }

    /// As [`OpenBatch::push`], but moves all words at once.
    #[inline]
    pub(crate) fn append(&mut self, call: CallKind, words: &mut Command) {
        let start = self.make_room(words.len());
        self.words.append(words);
        self.end_command(call, start);
    }

    /// Returns the place of the next word.
    #[inline]
    fn make_room(&mut self, words: usize) -> usize {
        if self.entries.len() == 1 {
            self.entries.reserve(USUAL_COMMANDS);
            self.words.reserve(USUAL_COMMANDS * words.min(self.words.len()));
        }
        self.words.len()
    }

    #[inline]
    fn end_command(&mut self, call: CallKind, start: usize) {
        self.bytes += self.words.split_at(start).1.iter().map(Bytes::len).sum::<usize>();
        if let Some(Task::Script(script)) = call.task.as_deref() {
            self.bytes += script.code.len();
        }
        self.has_write |= !call.is_read;
        self.entries.push(Entry { words: start..self.words.len(), call });
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_read(&self) -> bool {
        !self.has_write
    }

    pub(super) fn calls_mut(&mut self) -> impl Iterator<Item = &mut CallKind> {
        self.entries.iter_mut().map(|entry| &mut entry.call)
    }

    /// Closes the batch, and leaves this one empty. The memory of an `earlier` batch serves again, unless a request still has it.
    #[inline]
    pub(crate) fn close_into(&mut self, earlier: &mut Option<Batch>) -> Batch {
        let closed = match earlier.as_mut().and_then(|earlier| {
            Some((Arc::get_mut(&mut earlier.all)?, &mut earlier.range, &mut earlier.is_read))
        }) {
            Some((all, range, is_read)) => {
                *range = 0..self.len();
                *is_read = self.is_read();
                std::mem::swap(all, self);
                self.clear();
                earlier.as_ref().expect("it has just been filled")
            }
            None => earlier.insert(std::mem::take(self).close()),
        };
        closed.clone()
    }

    /// Drops all commands, whose words pin the input of their connection.
    #[inline]
    fn clear(&mut self) {
        if self.entries.capacity() > COMMANDS_KEPT || self.words.capacity() > WORDS_KEPT {
            *self = Self::default();
        }
        self.words.truncate(0);
        self.entries.clear();
        self.bytes = 0;
        self.has_write = false;
    }

    pub(crate) fn close(self) -> Batch {
        Batch { range: 0..self.len(), is_read: self.is_read(), all: Arc::new(self) }
    }
}

impl Batch {
    pub(crate) fn of(call: CallKind, words: &[Bytes]) -> Self {
        let mut batch = OpenBatch::default();
        batch.push(call, words.iter().cloned());
        batch.close()
    }

    /// Drops its commands, and keeps the memory. Returns `false` if a request still has them.
    #[inline]
    pub(crate) fn release(&mut self) -> bool {
        self.range = 0..0;
        Arc::get_mut(&mut self.all).map(OpenBatch::clear).is_some()
    }

    /// Some of its commands.
    pub(crate) fn part(&self, range: Range<usize>) -> Self {
        let range = self.range.start + range.start..self.range.start + range.end;
        let mut part = Self { all: Arc::clone(&self.all), range, is_read: false };
        part.is_read = part.entries().iter().all(|entry| entry.call.is_read);
        part
    }

    pub(crate) fn len(&self) -> usize {
        self.range.len()
    }

    /// Whether no command changes anything.
    #[inline]
    pub(crate) fn is_read(&self) -> bool {
        self.is_read
    }

    pub(crate) fn reach(&self) -> Reach {
        let reach_of = |entry: &Entry| match entry.call.task.as_deref() {
            Some(Task::Script(script)) if script.is_cluster && entry.call.reach != Reach::SeveralShards => {
                Reach::OwnShard
            }
            _ => entry.call.reach,
        };
        self.entries().iter().map(reach_of).find(|reach| *reach != Reach::AnyShard).unwrap_or_default()
    }

    /// The position of the only key of its first command, if that is known.
    #[inline]
    pub(crate) fn first_position(&self) -> Option<Position> {
        self.all.entries.get(self.range.start)?.call.position
    }

    pub(crate) fn has_script(&self) -> bool {
        self.entries().iter().any(|entry| entry.call.is_script())
    }

    /// All words of a command, as its client has sent them.
    #[inline]
    pub(crate) fn words(&self, index: usize) -> &[Bytes] {
        let words = self.entries().get(index).and_then(|entry| self.all.words.get(entry.words.clone()));
        words.expect("the batch has this command")
    }

    pub(crate) fn requests(&self) -> impl ExactSizeIterator<Item = Request<'_>> + Clone {
        self.requests_in(0..self.len())
    }

    #[inline]
    pub(super) fn requests_in(
        &self,
        range: Range<usize>,
    ) -> impl ExactSizeIterator<Item = Request<'_>> + Clone {
        self.entries().get(range).unwrap_or_default().iter().map(|Entry { words, call }| Request {
            task: call.task.as_deref().unwrap_or(&PLAIN_COMMAND),
            words: self
                .all
                .words
                .get(words.start + usize::from(call.skipped_words)..words.end)
                .unwrap_or_default(),
            call,
        })
    }

    #[inline]
    fn entries(&self) -> &[Entry] {
        self.all.entries.get(self.range.clone()).expect("a part lies within its batch")
    }
}
