//! The siblings of a cell. Nearly every cell has one, and that one needs no allocation.
//!
//! `SmallVec` does not fit here: with it, a cell could not be used where a shorter lifetime is expected.

use std::ops::{Deref, DerefMut};

use super::Sibling;

/// A list of siblings. It dereferences to a slice.
#[derive(Clone, Debug)]
pub struct Siblings<'a>(List<'a>);

#[derive(Clone, Debug)]
enum List<'a> {
    One(Sibling<'a>),
    Any(Vec<Sibling<'a>>),
}

impl<'a> Siblings<'a> {
    #[inline]
    pub(super) fn one(sibling: Sibling<'a>) -> Self {
        Self(List::One(sibling))
    }

    #[inline]
    pub(super) fn push(&mut self, sibling: Sibling<'a>) {
        if self.is_empty() {
            self.0 = List::One(sibling);
        } else {
            let mut all = std::mem::take(self).into_vec();
            all.push(sibling);
            self.0 = List::Any(all);
        }
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&Sibling<'a>) -> bool) {
        match &mut self.0 {
            List::One(only) if keeps(only) => {}
            List::One(_) => *self = Self::default(),
            List::Any(all) => all.retain(keeps),
        }
    }

    fn into_vec(self) -> Vec<Sibling<'a>> {
        match self.0 {
            List::One(only) => vec![only],
            List::Any(all) => all,
        }
    }
}

impl Default for Siblings<'_> {
    #[inline]
    fn default() -> Self {
        Self(List::Any(Vec::new()))
    }
}

impl<'a> Deref for Siblings<'a> {
    type Target = [Sibling<'a>];

    #[inline]
    fn deref(&self) -> &Self::Target {
        match &self.0 {
            List::One(only) => std::slice::from_ref(only),
            List::Any(all) => all,
        }
    }
}

impl DerefMut for Siblings<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        match &mut self.0 {
            List::One(only) => std::slice::from_mut(only),
            List::Any(all) => all,
        }
    }
}

impl<'a> FromIterator<Sibling<'a>> for Siblings<'a> {
    fn from_iter<I: IntoIterator<Item = Sibling<'a>>>(siblings: I) -> Self {
        Self(List::Any(siblings.into_iter().collect()))
    }
}

impl PartialEq for Siblings<'_> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Siblings<'_> {}
