//! No code: only the dependencies of this crate matter.
//!
//! Cargo chooses the features of libraries by the packages that a command names. With this package beside it, any one
//! package gets the features of the whole workspace, and so reuses all that the workspace has compiled.
