//! A set: a table with empty values.

use std::ops::Range;

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::keyspace::Keyspace;
use slipring_service::keyspace::Operand::Text;
use slipring_service::{Kind, integer};

use crate::fault::Done;
use crate::pages::Pages;
use crate::table::Table;
use crate::tree::Tree;

/// Redis keeps up to so many integers in their order.
const INTEGERS_MAX: usize = 512;

pub(crate) struct Set<'k> {
    pub(crate) pages: Pages<'k>,
    pub(crate) table: Table,
}

impl<'k> Set<'k> {
    pub(crate) fn open(keys: &'k Keyspace<'k>, key: &Bytes) -> Done<Self> {
        let (pages, mut header) = Pages::open(keys, key, Kind::Set)?;
        let (tree, _) = (Tree::take(&mut header)?, Tree::take(&mut header)?);
        Ok(Self { pages, table: Table { tree, is_large: header.first() == Some(&1) } })
    }

    pub(crate) fn save(&mut self, event: &'static str) -> Result<(), Error> {
        if self.pages.is_partial() {
            return self.pages.save_named(event);
        }
        let header = || Tree::header(&[&self.table.tree, &Tree::default()], &[self.table.is_large.into()]);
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
        Ok(self.table.get(&self.pages, member)?.is_some())
    }

    /// Returns whether the member is new.
    pub(crate) fn add(&mut self, member: &[u8]) -> Result<bool, Error> {
        if self.pages.is_partial() {
            return Ok(!self.pages.put_named(member, Some(&[]), None)?);
        }
        self.pages.note_member(member, Some(&[]), None);
        let is_new = self.table.put(&mut self.pages, member, &[])?.is_none();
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
        let was_there = self.table.remove(&mut self.pages, member)?.is_some();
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
        self.table.fill(&mut self.pages, members.iter().map(|member| (&member[..], &[][..])).collect(), false)
    }

    /// Visits the members of some ranks.
    pub(crate) fn some(
        &self,
        ranks: Range<usize>,
        mut visit: impl FnMut(&[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.table.each(&self.pages, ranks, &mut |member, _| visit(member))
    }

    /// Visits all members until the visitor returns `false`. A few integers come in their order, as in Redis.
    pub(crate) fn all(&self, mut visit: impl FnMut(&[u8]) -> Result<bool, Error>) -> Result<(), Error> {
        let Some(integers) = self.integers()? else { return self.some(0..self.len(), visit) };
        for number in integers {
            if !visit(number.to_string().as_bytes())? {
                break;
            }
        }
        Ok(())
    }

    /// The members in their order, if they are a few integers.
    pub(crate) fn integers(&self) -> Result<Option<Vec<i64>>, Error> {
        let mut integers = Vec::new();
        if self.len() <= INTEGERS_MAX {
            self.some(0..self.len(), |member| {
                Ok(integer(member).map(|number| integers.push(number)).is_some())
            })?;
        }
        integers.sort_unstable();
        Ok((integers.len() == self.len()).then_some(integers))
    }
}
