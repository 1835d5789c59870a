//! The shards that have work for one task, so that the task visits no others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// A list of members, each at most once. It keeps no member alive, because each refers to its list.
pub(crate) struct ReadyList<T> {
    members: Mutex<Vec<Weak<T>>>,
    has_any: Notify,
    /// The flag with which a member notes that it is in this list.
    flag: fn(&T) -> &AtomicBool,
}

impl<T> ReadyList<T> {
    pub(crate) fn new(flag: fn(&T) -> &AtomicBool) -> Self {
        Self { members: Mutex::default(), has_any: Notify::new(), flag }
    }

    /// Adds a member, unless it is listed. The task will see all that the caller has done before.
    #[inline]
    pub(crate) fn add(&self, member: &T, handle: &Weak<T>) {
        if !(self.flag)(member).swap(true, Ordering::AcqRel) {
            self.members.lock().push(Weak::clone(handle));
            self.has_any.notify_one();
        }
    }

    /// As [`Self::add`], but without a wake-up: the caller is the list's own task, which takes the members next.
    #[inline]
    pub(crate) fn add_own(&self, member: &T, handle: &Weak<T>) {
        if !(self.flag)(member).swap(true, Ordering::AcqRel) {
            self.members.lock().push(Weak::clone(handle));
        }
    }

    /// Waits for a member. The list may still be empty afterwards.
    pub(crate) fn wait(&self) -> Notified<'_> {
        self.has_any.notified()
    }

    /// Moves all members to the end of `ready`.
    pub(crate) fn take(&self, ready: &mut Vec<Arc<T>>) {
        let mut members = self.members.lock();
        for member in members.iter().filter_map(Weak::upgrade) {
            (self.flag)(&member).swap(false, Ordering::AcqRel);
            ready.push(member);
        }
        members.clear();
    }
}
