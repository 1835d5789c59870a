//! The operations that delete objects. A missing object counts as deleted.

use futures::{StreamExt, stream};
use http::StatusCode;
use slipring_blobs::{BlobBucket, Condition};

use crate::call::Call;
use crate::conditions::unquoted;
use crate::error::{Error, Result};
use crate::metrics;
use crate::response::Response;
use crate::target::check_key;
use crate::xml::{Document, Element, malformed};

/// The most objects of one request, as in S3.
const OBJECTS_MAX: usize = 1_000;
/// The most deletions that run at a time. They share the syncs of their shard.
const TOGETHER_MAX: usize = 64;

pub(crate) async fn one(call: Call<'_>) -> Result<Response> {
    call.bucket()?.delete(call.key(), call.condition()?).await?;
    Ok(Response::new(StatusCode::NO_CONTENT))
}

/// Each object has an outcome of its own.
pub(crate) async fn many(mut call: Call<'_>) -> Result<Response> {
    let bucket = call.bucket()?;
    let (objects, is_quiet) = call.xml("Delete", read).await?;
    let deletions: Vec<_> =
        objects.into_iter().map(|(key, condition)| delete(&bucket, key, condition)).collect();
    let (mut outcomes, mut document) =
        (stream::iter(deletions).buffered(TOGETHER_MAX), Document::new("DeleteResult"));
    while let Some((key, outcome)) = outcomes.next().await {
        match outcome {
            Ok(()) if is_quiet => {}
            Ok(()) => _ = document.group("Deleted", |deleted| _ = deleted.field("Key", &key)),
            Err(error) => {
                metrics::note(
                    &error,
                    format_args!("one of several deletions from {}", call.access.caller.address()),
                );
                document.group("Error", |failed| {
                    failed
                        .field("Key", &key)
                        .field("Code", error.code.name())
                        .field("Message", &error.message);
                });
            }
        }
    }
    Ok(document.into())
}

async fn delete(bucket: &BlobBucket, key: String, condition: Condition) -> (String, Result<()>) {
    let outcome = bucket.delete(key.clone(), condition).await;
    (key, outcome.map(drop).map_err(Error::from))
}

/// The keys with their conditions, and whether the response leaves successes out.
fn read(request: &Element) -> Result<(Vec<(String, Condition)>, bool)> {
    if !(1..=OBJECTS_MAX).contains(&request.all("Object").count()) {
        return Err(malformed(&format!("it must name 1 to {OBJECTS_MAX} objects")));
    }
    let objects = request.all("Object").map(|object| {
        let key = object.field("Key").ok_or_else(|| malformed("an object has no Key"))?;
        check_key(key)?;
        if object.field("VersionId").is_some_and(|id| !matches!(id, "" | "null")) {
            return Err(Error::lacking("versions of objects"));
        }
        if object.field("LastModifiedTime").or(object.field("Size")).is_some() {
            return Err(Error::lacking("deletions with a condition on the time or the size"));
        }
        let condition = object.field("ETag").map(|tag| Condition::Etag(unquoted(tag).to_owned()));
        Ok((key.to_owned(), condition.unwrap_or_default()))
    });
    Ok((objects.collect::<Result<_>>()?, request.field("Quiet").is_some_and(|text| text.trim() == "true")))
}
