//! Holds a request to its access, its footprint and its query.
//!
//! A node loads, locks and replicates only what a request declares. Any other read would see a wrong state, and any other change
//! would be lost.
//!
//! Invariant: such a request fails without effect, whichever cells other requests of its transaction have loaded.

use std::panic::resume_unwind;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};

use super::Cells;
use crate::{Access, Footprint, Query};

const NO_SUBKEY: &str =
    "used a subkey that its request has neither named nor found; name it in `Service::footprint`";

/// The rules for the code that uses a view.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Guard {
    /// The node itself uses the view.
    Off,
    /// A service may use the header, and what its request has declared.
    Declared,
    /// As `Declared`, but the header comes from a replica that may be out of date.
    Blind,
}

/// What a request may use besides the header of its key.
#[derive(Default)]
pub(super) struct Declared {
    /// The subkeys that it has named or found, in ascending order.
    subkeys: Vec<Bytes>,
    names_subkeys: bool,
    has_all: bool,
    has_keys: bool,
    has_search: bool,
    has_query: bool,
    has_rank: bool,
}

impl Declared {
    fn has_subkey(&self, subkey: &[u8]) -> bool {
        self.has_all || self.subkeys.binary_search_by(|declared| (**declared).cmp(subkey)).is_ok()
    }

    fn is_header_only(&self) -> bool {
        !(self.names_subkeys || self.has_all || self.has_keys || self.has_search || self.has_query)
    }
}

/// A read that needs a declaration.
#[derive(Clone, Copy)]
pub(super) enum Read<'s> {
    Subkey(&'s [u8]),
    All,
    Found,
    Query,
    Rank,
}

impl Read<'_> {
    fn is_in(self, declared: &Declared) -> bool {
        match self {
            Self::Subkey(subkey) => declared.has_subkey(subkey),
            Self::All => declared.has_all || declared.names_subkeys,
            Self::Found => declared.has_search || declared.has_query,
            Self::Query => declared.has_query,
            Self::Rank => declared.has_rank,
        }
    }

    fn mistake(self) -> &'static str {
        match self {
            Self::Subkey(_) => NO_SUBKEY,
            Self::All => {
                "called `Cells::all` without the cells of the key; return `Footprint::All` from `Service::footprint`"
            }
            Self::Found => {
                "called `Cells::found` without a search; return `Footprint::First` from `Service::footprint`, or a query from `Service::query`"
            }
            Self::Query => {
                "called `Cells::count` or `Cells::cursor` without a query; return one from `Service::query`"
            }
            Self::Rank => {
                "called `Cells::rank` without a cell to rank; return a query with `rank_of` from `Service::query`"
            }
        }
    }
}

/// Ends the run of a service. The node catches the error, and withdraws the changes.
#[cold]
pub(super) fn reject(mistake: &'static str) -> ! {
    resume_unwind(Box::new(error_of(mistake)))
}

#[cold]
fn error_of(mistake: &str) -> Error {
    Error::new(ErrorKind::Internal, format!("nothing was changed, because the service {mistake}"))
}

impl Cells<'_> {
    fn declared(&self) -> Option<&Declared> {
        self.beside.as_ref().map(|beside| &beside.declared)
    }

    pub(super) fn allows(&self, read: Read<'_>) -> bool {
        self.guard == Guard::Off || self.declared().is_some_and(|declared| read.is_in(declared))
    }

    pub(super) fn check_read(&self, read: Read<'_>) {
        if !self.allows(read) {
            reject(read.mistake());
        }
    }

    #[inline(always)]
    pub(super) fn check_header_read(&self) {
        if self.guard == Guard::Blind {
            reject(
                "read the old value in a blind write; return `Access::ReadModifyWrite` from `Service::access`",
            );
        }
    }

    fn has_changes(&self) -> bool {
        let Some(beside) = &self.beside else { return self.change.is_some() };
        self.change.is_some() || !beside.changes.is_empty() || beside.others.values().any(Self::has_changes)
    }

    fn check_subkeys(&self) -> Result<(), Error> {
        let Some(beside) = &self.beside else { return Ok(()) };
        if !beside.changes.keys().all(|subkey| beside.declared.has_subkey(subkey)) {
            return Err(error_of(NO_SUBKEY));
        }
        if beside.others.values().any(|other| other.check_subkeys().is_err()) {
            return Err(error_of("changed a subkey of another key; send that key a request of its own"));
        }
        Ok(())
    }
}

/// For the node.
#[doc(hidden)]
impl Cells<'_> {
    /// Notes what the request has declared. Call this after its search or its query has selected the cells.
    pub fn declare(&mut self, footprint: Footprint, query: Option<Query>) {
        let beside = self.beside.get_or_insert_default();
        let mut declared = Declared { has_query: query.is_some(), ..Declared::default() };
        match footprint {
            Footprint::Header => {}
            Footprint::Subkeys(subkeys) => {
                declared.names_subkeys = true;
                declared.subkeys = subkeys;
            }
            Footprint::All => declared.has_all = true,
            Footprint::First(_) => declared.has_search = true,
            Footprint::Keys(_) => declared.has_keys = true,
        }
        if let Some(ranked) = query.and_then(|query| query.ranked) {
            declared.has_rank = true;
            declared.subkeys.push(ranked);
        }
        declared.subkeys.extend(beside.first.iter().copied().cloned());
        declared.subkeys.sort_unstable();
        beside.declared = declared;
    }

    /// Lets a service run a request with this access. An undeclared read unwinds, with an [`Error`] as its payload.
    ///
    /// # Errors
    /// The service has made an undeclared change. The caller must withdraw all changes.
    #[inline(always)]
    pub fn guarded(&mut self, access: Access, execute: impl FnOnce(&mut Self)) -> Result<(), Error> {
        // A request with further cells reads them from a quorum together with the header, whatever its access is.
        let is_blind = access == Access::BlindWrite && self.declared().is_none_or(Declared::is_header_only);
        self.guard = if is_blind { Guard::Blind } else { Guard::Declared };
        execute(self);
        // The events of a blind write may look at the value that it replaces.
        self.guard = Guard::Declared;
        self.check_changes(access)
    }

    /// Checks that the request has declared all its changes so far.
    ///
    /// # Errors
    /// As [`Cells::guarded`].
    #[inline(always)]
    pub fn check_changes(&self, access: Access) -> Result<(), Error> {
        if access == Access::Read && self.has_changes() {
            return Err(error_of(
                "changed a cell in a read; return `Access::ReadModifyWrite` from `Service::access`",
            ));
        }
        if self.beside.is_none() { Ok(()) } else { self.check_subkeys() }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use slipring_model::{Actor, Dot, Timestamp};

    use super::*;
    use crate::{Cell, Change, Queried, Search, Subcells};

    /// Runs a request in a transaction that has loaded the cells `a` and `b`, and the key `other`. Returns the error.
    fn mistake(
        access: Access,
        footprint: Footprint,
        query: Option<Query>,
        execute: impl FnOnce(&mut Cells<'_>),
    ) -> Option<String> {
        let change = Change::Put { value: "1".into(), expires_at: None, seen: None };
        let dot = Dot { actor: Actor { assignment: 1, incarnation: 1 }, counter: 1 };
        let cell = Cell::default().changed(&change, dot, Timestamp(1));
        let loaded = Subcells::from([("a".into(), cell.clone()), ("b".into(), cell.clone())]);
        let others = Subcells::from([("other".into(), cell.clone())]);
        let mut cells = Cells::new(&cell, 0).beside(&loaded).with_others(&others);
        if query.is_some() || matches!(footprint, Footprint::First(_)) {
            cells.show(Queried { subkeys: vec!["a".into()], ..Queried::default() });
        }
        cells.declare(footprint, query);
        let ran = catch_unwind(AssertUnwindSafe(|| cells.guarded(access, execute)));
        let result = ran.unwrap_or_else(|payload| Err(*payload.downcast().expect("an error")));
        result.err().map(|error| error.message.into_owned())
    }

    fn only_a() -> Footprint {
        Footprint::Subkeys(vec!["a".into()])
    }

    #[test]
    fn read_changes_nothing() {
        let changes: [fn(&mut Cells<'_>); 7] = [
            |cells| cells.put("2", None),
            |cells| cells.add(1),
            |cells| cells.expire(Some(9)),
            |cells| cells.clear(),
            |cells| cells.put_at("a", "2", None),
            |cells| cells.remove_at("a"),
            |cells| cells.other(b"other").remove(),
        ];
        for change in changes {
            assert!(
                mistake(Access::Read, only_a(), None, change).is_some_and(|text| text.contains("in a read"))
            );
            assert_eq!(mistake(Access::ReadModifyWrite, only_a(), None, change), None);
        }
    }

    #[test]
    fn blind_write_reads_no_header() {
        let reads: [fn(&mut Cells<'_>); 3] =
            [|cells| _ = cells.value(), |cells| _ = cells.integer(), |cells| _ = cells.siblings()];
        for read in reads {
            assert!(mistake(Access::BlindWrite, Footprint::Header, None, read).is_some());
            assert_eq!(mistake(Access::BlindWrite, only_a(), None, read), None);
        }
        let write = |cells: &mut Cells<'_>| {
            cells.add(1);
            cells.expire(Some(9));
            cells.put_sum("3", None);
            cells.put("4", None);
        };
        assert_eq!(mistake(Access::BlindWrite, Footprint::Header, None, write), None);
    }

    #[test]
    fn each_use_of_cells_needs_its_declaration() {
        let declarations = [
            ("header", Footprint::Header, None),
            ("subkeys", only_a(), None),
            ("all", Footprint::All, None),
            ("first", Footprint::First(Search { from: Bytes::new(), limit: 1 }), None),
            ("query", Footprint::Header, Some(Query::first(1))),
            ("rank", Footprint::Header, Some(Query::first(1).rank_of("b"))),
        ];
        let check = |allowed: &str, execute: fn(&mut Cells<'_>)| {
            for (name, footprint, query) in declarations.clone() {
                let found = mistake(Access::ReadModifyWrite, footprint, query, execute);
                assert_eq!(found.is_none(), allowed.contains(name), "{name}, of {allowed}: {found:?}");
            }
        };
        check("subkeys all first query rank", |cells| assert!(cells.at(b"a").is_some()));
        check("all rank", |cells| assert!(cells.at(b"b").is_some()));
        check("all", |cells| assert!(cells.at(b"absent").is_none()));
        check("all rank", |cells| cells.put_at("b", "2", None));
        check("all rank", |cells| cells.remove_at("b"));
        check("all rank", |cells| cells.expire_at("b", None));
        check("subkeys all", |cells| _ = cells.all());
        check("first query rank", |cells| assert_eq!(cells.found().count(), 1));
        check("query rank", |cells| _ = cells.count());
        check("query rank", |cells| _ = cells.cursor());
        check("rank", |cells| _ = cells.rank());
        check("", |cells| _ = cells.other(b"unknown"));
        check("", |cells| _ = cells.other(b"other").all());
        check("", |cells| cells.other(b"other").put_at("a", "2", None));
    }

    #[test]
    fn request_sees_no_cell_of_another_request() {
        let execute = |cells: &mut Cells<'_>| assert_eq!(cells.all().count(), 1);
        assert_eq!(mistake(Access::Read, only_a(), None, execute), None);
    }
}
