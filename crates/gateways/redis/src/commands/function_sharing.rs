//! Decides where `FCALL` looks for a function that the selected database lacks.
//!
//! In Redis a library belongs to the server, and here to a bucket. The reserved databases stand for one Redis server, so on request they
//! use each other's libraries. Other buckets belong to separate applications, and share nothing.
//!
//! Invariant: no present user or token gets code to run in a bucket by loading it into another, unless they may also load it into
//! the first. A library does not record its author, so sharing is off by default.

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

/// Whether a user or a token may store libraries in `source`, but not in the selected bucket. Its functions are then not shared.
///
/// This looks at every user, so ask only about a source that the search has reached.
pub(super) fn has_own_author(session: &Session, source: BucketId) -> bool {
    let may_store = |caller: &Caller, bucket| {
        ["load", "restore"]
            .into_iter()
            .any(|verb| may_run(session, caller, bucket, &["function".into(), verb.into()]))
    };
    Internals::of(&session.node).accounts().users().values().any(|user| {
        let has_own_token = || {
            user.tokens().iter().map(|token| &token.limits).any(|limits| {
                let changes_functions =
                    limits.prefix.is_empty() && !limits.is_read_only && !limits.is_add_only;
                changes_functions
                    && limits
                        .bucket
                        .as_ref()
                        .is_some_and(|name| session.node.bucket_named(name) == Some(source))
            })
        };
        let caller = Caller::of(user);
        may_store(&caller, source) && (!may_store(&caller, session.bucket) || has_own_token())
    })
}

fn may_run(session: &Session, caller: &Caller, bucket: BucketId, words: &[Bytes]) -> bool {
    session.server.catalogue.find(words).check(caller, Some(bucket), words).is_ok()
}
