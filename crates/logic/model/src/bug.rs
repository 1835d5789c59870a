//! Planted bugs: deliberate mistakes that tests switch on, to verify that their checkers detect them.
//!
//! A bug has no declaration. Its code asks [`planted`] for its name, and a test plants the `Bug` of that name. So a new bug rebuilds only
//! the crate that contains it. `cargo xtask tidy` checks that the names on both sides agree.
//!
//! A bug affects only the thread that plants it, so simulated clusters on other threads stay correct.
//!
//! Source: the failpoints of etcd.

#[cfg(feature = "mutants")]
pub use switch::{Bug, PlantedBug, planted};

/// Whether this build contains the planted bugs.
pub const CAN_PLANT_BUGS: bool = cfg!(feature = "mutants");

/// Whether this thread has planted the bug with this name. Without the feature `mutants`, it never has.
#[cfg(not(feature = "mutants"))]
#[must_use]
#[inline(always)]
pub const fn planted(_name: &'static str) -> bool {
    false
}

#[cfg(feature = "mutants")]
mod switch {
    use std::cell::RefCell;
    use std::fmt;
    use std::marker::PhantomData;

    thread_local! {
        static PLANTED: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
    }

    /// Whether this thread has planted the bug with this name.
    #[must_use]
    pub fn planted(name: &'static str) -> bool {
        // The destructors of other thread locals may ask after the list is gone.
        PLANTED.try_with(|names| names.borrow().contains(&name)).unwrap_or(false)
    }

    /// The name of a bug that a test can plant.
    #[derive(Clone, Copy, PartialEq, Eq)]
    pub struct Bug(pub &'static str);

    impl Bug {
        /// Plants the bug on this thread, beside any others, until the result is dropped.
        pub fn plant(self) -> PlantedBug {
            PLANTED.with_borrow_mut(|names| names.push(self.0));
            PlantedBug { name: self.0, on_this_thread: PhantomData }
        }
    }

    impl fmt::Debug for Bug {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    /// Keeps a bug planted.
    #[derive(Debug)]
    #[must_use = "the bug is removed when this is dropped"]
    pub struct PlantedBug {
        name: &'static str,
        on_this_thread: PhantomData<*const ()>,
    }

    impl Drop for PlantedBug {
        fn drop(&mut self) {
            PLANTED.with_borrow_mut(|names| {
                if let Some(index) = names.iter().position(|name| *name == self.name) {
                    names.swap_remove(index);
                }
            });
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        #[expect(clippy::disallowed_methods, reason = "a planted bug must not reach another thread")]
        fn bug_lasts_as_long_as_its_guard_and_stays_on_its_thread() {
            let first = Bug("First").plant();
            let second = Bug("Second").plant();
            assert!(planted("First") && planted("Second"));
            assert!(!std::thread::spawn(|| planted("First")).join().expect("it ends"));
            drop(first);
            assert!(!planted("First") && planted("Second"));
            drop(second);
            assert!(!planted("Second"));
        }
    }
}
