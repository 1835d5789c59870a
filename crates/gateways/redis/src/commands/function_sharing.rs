//! Decides where `FCALL` looks for a function that the selected database lacks.
//!
//! In Redis a library belongs to the server, and here to a bucket. The reserved databases stand for one Redis server, so on request they
//! use each other's libraries. Other buckets belong to separate applications, and share nothing.
//!
//! Invariant: nobody gets code to run in a bucket by loading it into another, unless they could also load it into the first. So the
//! right to share is decided when a library is loaded, and is stored with it. Later changes of users and tokens do not affect it.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use slipring_model::BucketId;
use slipring_node::Internals;
use slipring_node::accounts::Caller;

use crate::session::Session;

/// The other buckets whose functions the client may call, by their numbers. `name` is that of the calling command.
pub(super) fn sources(session: &Session, name: &Bytes) -> Vec<BucketId> {
    let layout = session.node.layout();
    let databases = layout.databases();
    if !session.server.shares_functions.load(Ordering::Relaxed)
        || session.database.number() >= databases.count()
    {
        return Vec::new();
    }
    let call = [name.clone(), Bytes::new(), Bytes::from_static(b"0")];
    let caller = session.choices.login.limited();
    let is_source = |bucket: &BucketId| {
        *bucket != session.bucket
            && databases.number_of(*bucket) < databases.count()
            && Internals::of(&session.node).is_strong_bucket_of(*bucket, "kv")
            && caller.as_ref().is_none_or(|caller| may_run(session, caller, *bucket, &call))
    };
    let mut sources: Vec<BucketId> = layout.visible_buckets().map(|(id, _)| *id).filter(is_source).collect();
    sources.sort_by_key(|bucket| databases.number_of(*bucket));
    sources
}

/// Whether the libraries that this `FUNCTION LOAD` or `FUNCTION RESTORE` stores are shared: its client may run it in every bucket.
pub(super) fn may_share(session: &Session, command: &[Bytes]) -> bool {
    // No rule names this bucket, so it stands for all buckets, including those of databases that are still unused.
    let any_bucket = BucketId(u32::MAX);
    session.server.shares_functions.load(Ordering::Relaxed)
        && session.choices.login.limited().is_none_or(|caller| may_run(session, &caller, any_bucket, command))
}

/// The error reply for a function that a source has, but does not share.
pub(super) fn not_shared(session: &Session, source: BucketId) -> String {
    let number = session.node.layout().databases().number_of(source);
    format!(
        "ERR Function not found; database {number} has one of this name, but does not share it: if you trust its library, load \
         it again as a user with all buckets"
    )
}

fn may_run(session: &Session, caller: &Caller, bucket: BucketId, words: &[Bytes]) -> bool {
    session.server.catalogue.find(words).check(caller, Some(bucket), words).is_ok()
}
