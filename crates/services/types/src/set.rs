//! A set: a table with empty values, or a tree of a few integers.
//!
//! The key of an integer has eight bytes, most of which its node stores once. As in Redis, a set that has become a table stays one.

use std::ops::Range;

use bytes::Bytes;
use slipring_formats::resp::Digits;
use slipring_model::Error;
use slipring_service::keyspace::Operand::Text;
use slipring_service::keyspace::{Keyspace, damaged};
use slipring_service::{Kind, integer};

use crate::encoding::split_number;
use crate::fault::Done;
use crate::node::Node;
use crate::pages::Pages;
use crate::table::{Table, hashed};
use crate::tree::Tree;

/// Redis keeps up to this many integers in their order.
const INTEGERS_MAX: usize = 512;
/// The length of the lowest integer as text.
const INTEGER_BYTES_MAX: usize = 20;
/// If a set has more than this many times the members of another one, few of those share one of its leaves.
const NEIGHBOURS_RATIO_MAX: usize = 16;

pub(crate) struct Set<'k> {
    pub(crate) pages: Pages<'k>,
    pub(crate) table: Table,
    form: SetForm,
}

/// The meaning of the keys in a set's tree. The header stores twice this number, plus one if the table is large.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SetForm {
    /// Those of a table, which was written while it could not be packed. It may contain only integers.
    Unexamined = 0,
    Table = 1,
    Integers = 2,
}

/// Looks up the members of one set in another one.
pub(crate) struct SetProbe<'s, 'k> {
    set: &'s Set<'k>,
    /// Large sets all have the same order, so consecutive members tend to lie in one leaf.
    expects_neighbours: bool,
    leaf: Option<Node<'static>>,
}

impl<'s, 'k> SetProbe<'s, 'k> {
    /// A probe of `set` for the members of `source`, in their order.
    pub(crate) fn new(set: &'s Set<'k>, source: &Set<'_>) -> Self {
        let are_large = set.table.is_large && source.table.is_large;
        Self {
            set,
            expects_neighbours: are_large && set.len() / NEIGHBOURS_RATIO_MAX <= source.len(),
            leaf: None,
        }
    }

    pub(crate) fn has(&mut self, member: &[u8]) -> Result<bool, Error> {
        let set = self.set;
        set.pages.keys.step()?;
        if !self.expects_neighbours {
            return set.has(member);
        }
        set.table.tree.contains_near(&set.pages, &hashed(member), &mut self.leaf)
    }
}

impl<'k> Set<'k> {
    pub(crate) fn open(keys: &'k Keyspace<'k>, key: &Bytes) -> Done<Self> {
        let (pages, mut header) = Pages::open(keys, key, Kind::Set)?;
        let (tree, _) = (Tree::take(&mut header)?, Tree::take(&mut header)?);
        let (form, is_large) = match header.first() {
            None if pages.may_pack => (SetForm::Integers, false),
            None => (SetForm::Unexamined, false),
            Some(flags @ (0 | 1)) => (SetForm::Unexamined, flags & 1 == 1),
            Some(flags @ (2 | 3)) => (SetForm::Table, flags & 1 == 1),
            Some(4) => (SetForm::Integers, false),
            Some(_) => return Err(damaged().into()),
        };
        let mut set = Self { pages, table: Table { tree, is_large }, form };
        set.table.tree.pack_small_root(form == SetForm::Integers);
        Ok(set)
    }

    pub(crate) fn save(&mut self, event: &'static str) -> Result<(), Error> {
        if self.pages.is_partial() {
            return self.pages.save_named(event);
        }
        if self.form == SetForm::Unexamined && self.pages.may_pack {
            match self.integers()? {
                Some(integers) => self.store_integers(&integers)?,
                None => self.form = SetForm::Table,
            }
        }
        let flags = 2 * self.form as u64 + u64::from(self.table.is_large);
        let header = || Tree::header(&[&self.table.tree, &Tree::default()], &[flags]);
        self.pages.save((self.len() > 0).then(header), event)
    }

    /// Saves the set if it has changed. If keys merge, a member that is added again is stored too, to win over a concurrent removal.
    pub(crate) fn save_if(&mut self, is_changed: bool, event: &'static str) -> Result<(), Error> {
        match is_changed {
            true => self.save(event),
            false if self.pages.members.is_empty() => Ok(()),
            false => self.save(""),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn has(&self, member: &[u8]) -> Result<bool, Error> {
        if self.pages.is_partial() {
            return Ok(self.pages.named(member)?.is_some());
        }
        let value = match self.form {
            SetForm::Integers => {
                let Some(number) = integer_in(member) else { return Ok(false) };
                self.table.tree.seek(&self.pages, &key_of(number))?.value
            }
            _ => self.table.get(&self.pages, member)?,
        };
        Ok(value.is_some())
    }

    /// Returns whether the member is new.
    pub(crate) fn add(&mut self, member: &[u8]) -> Result<bool, Error> {
        if self.pages.is_partial() {
            return Ok(!self.pages.put_named(member, Some(&[]), None)?);
        }
        self.pages.note_member(member, Some(&[]), None);
        let is_new = match self.form {
            SetForm::Integers => self.add_to_integers(member)?,
            _ => self.table.insert(&mut self.pages, member, &[])?,
        };
        if is_new {
            self.pages.note_edit("add", &[("member", Text(member))]);
        }
        Ok(is_new)
    }

    /// Returns whether the member was there.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Result<bool, Error> {
        if self.pages.is_partial() {
            return Ok(self.has(member)? && self.pages.put_named(member, None, None)?);
        }
        let before = match self.form {
            SetForm::Integers => {
                let Some(number) = integer_in(member) else { return Ok(false) };
                self.table.tree.remove(&mut self.pages, &key_of(number))?
            }
            _ => self.table.remove(&mut self.pages, member)?,
        };
        let was_there = before.is_some();
        if was_there {
            self.pages.note_edit("remove", &[("member", Text(member))]);
            self.pages.note_member(member, None, None);
        }
        Ok(was_there)
    }

    /// Fills an empty set. The members must differ.
    pub(crate) fn fill(&mut self, members: &[Bytes]) -> Result<(), Error> {
        self.pages.keys.prepare_changes(members.iter().map(Bytes::len).sum())?;
        for member in members {
            self.pages.note_member(member, Some(&[]), None);
            self.pages.note_edit("add", &[("member", Text(member))]);
        }
        if self.form == SetForm::Integers {
            if members.len() <= INTEGERS_MAX
                && let Some(integers) =
                    members.iter().map(|member| integer_in(member)).collect::<Option<Vec<_>>>()
            {
                return self.store_integers(&integers);
            }
            self.clear(SetForm::Table)?;
        }
        self.table.fill(&mut self.pages, members.iter().map(|member| (&member[..], &[][..])).collect(), false)
    }

    /// Visits the members of some ranks.
    pub(crate) fn some(
        &self,
        ranks: Range<usize>,
        mut visit: impl FnMut(&[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.table.each(&self.pages, ranks, &mut |key, _| match self.form {
            SetForm::Integers => visit(&Digits::signed(number_of(key))),
            _ => visit(key),
        })
    }

    /// Visits all members until the visitor returns `false`. A few integers come in their order, as in Redis.
    pub(crate) fn all(&self, mut visit: impl FnMut(&[u8]) -> Result<bool, Error>) -> Result<(), Error> {
        let Some(integers) = self.integers()? else { return self.some(0..self.len(), visit) };
        for number in integers {
            if !visit(&Digits::signed(number))? {
                break;
            }
        }
        Ok(())
    }

    /// The members in their order, if they are a few integers.
    pub(crate) fn integers(&self) -> Result<Option<Vec<i64>>, Error> {
        let mut integers = Vec::new();
        if self.len() <= INTEGERS_MAX {
            self.table.each(&self.pages, 0..self.len(), &mut |key, _| {
                let number =
                    if self.form == SetForm::Integers { Some(number_of(key)) } else { integer_in(key) };
                integers.extend(number);
                Ok(number.is_some())
            })?;
        }
        integers.sort_unstable();
        Ok((integers.len() == self.len()).then_some(integers))
    }

    /// Adds any member to a set of integers, which may make it a table. Returns whether the member is new.
    fn add_to_integers(&mut self, member: &[u8]) -> Result<bool, Error> {
        let Some(number) = integer_in(member) else {
            self.store_table()?;
            return self.table.insert(&mut self.pages, member, &[]);
        };
        let is_new = self.table.tree.put(&mut self.pages, &key_of(number), &[])?.is_none();
        if self.len() > INTEGERS_MAX {
            self.store_table()?;
        }
        Ok(is_new)
    }

    /// Turns a set of integers into a table, which has them in their order.
    fn store_table(&mut self) -> Result<(), Error> {
        let mut integers = Vec::with_capacity(self.len());
        self.table.each(&self.pages, 0..self.len(), &mut |key, _| {
            integers.push(number_of(key));
            Ok(true)
        })?;
        self.clear(SetForm::Table)?;
        if integers.is_empty() {
            return Ok(());
        }
        integers.sort_unstable();
        let members: Vec<_> = integers.into_iter().map(Digits::signed).collect();
        self.table.fill(&mut self.pages, members.iter().map(|member| (&member[..], &[][..])).collect(), false)
    }

    /// Replaces all members.
    fn store_integers(&mut self, integers: &[i64]) -> Result<(), Error> {
        let mut keys: Vec<_> = integers.iter().copied().map(key_of).collect();
        keys.sort_unstable();
        self.clear(SetForm::Integers)?;
        let entries: Vec<_> = keys.iter().map(|key| (&key[..], &[][..])).collect();
        self.table.tree.splice(&mut self.pages, 0..0, &entries)
    }

    /// Empties the tree, so that it can get keys of another form.
    fn clear(&mut self, form: SetForm) -> Result<(), Error> {
        let tree = &mut self.table.tree;
        tree.splice(&mut self.pages, 0..tree.len(), &[])?;
        tree.pack_small_root(form == SetForm::Integers);
        self.table.is_large = false;
        self.form = form;
        Ok(())
    }
}

/// The integer of which a member is the usual text.
#[inline]
fn integer_in(member: &[u8]) -> Option<i64> {
    let may_be_integer = member.len() <= INTEGER_BYTES_MAX && matches!(member, [b'-' | b'0'..=b'9', ..]);
    may_be_integer.then(|| integer(member)).flatten()
}

/// The sign is the lowest bit, so that small numbers of both signs begin with the same zeros.
fn key_of(number: i64) -> [u8; 8] {
    (number << 1 ^ number >> 63).to_be_bytes()
}

fn number_of(key: &[u8]) -> i64 {
    let (bits, _) = split_number(key);
    (bits >> 1) as i64 ^ -((bits & 1) as i64)
}
