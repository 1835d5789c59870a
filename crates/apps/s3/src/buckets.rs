//! The operations on whole buckets.

use http::StatusCode;
use slipring_model::{BucketId, BucketName};
use slipring_node::accounts::{Right, check};

use crate::call::{Call, no_bucket};
use crate::error::{Code, Result};
use crate::response::{REGION, Response, add_owner};
use crate::text::xml_time;
use crate::xml::Document;

/// Lists the buckets that the caller may use.
pub(crate) fn list(call: &Call<'_>) -> Result<Response> {
    let (prefix, after) = (call.target.get("prefix"), call.target.get("continuation-token"));
    let is_wanted = |name: &str| name.starts_with(prefix.unwrap_or_default()) && Some(name) > after;
    let buckets =
        call.blobs.buckets().into_iter().filter(|(id, name)| is_wanted(name) && check_use(*id).is_ok());
    let mut names: Vec<String> = buckets.map(|(_, name)| name).collect();
    names.sort();
    let count_max = call.target.number("max-buckets")?.unwrap_or(usize::MAX);
    let has_more = names.len() > count_max;
    names.truncate(count_max);
    let mut document = Document::new("ListAllMyBucketsResult");
    add_owner(&mut document, "Owner");
    document.group("Buckets", |buckets| {
        for name in &names {
            // The layout has no time of creation, and clients need the field.
            buckets
                .group("Bucket", |bucket| _ = bucket.field("Name", name).field("CreationDate", xml_time(0)));
        }
    });
    document.optional("ContinuationToken", names.last().filter(|_| has_more)).optional("Prefix", prefix);
    Ok(document.into())
}

/// Creates a bucket. The body can only name a region, so it is not read.
pub(crate) async fn create(call: &Call<'_>) -> Result<Response> {
    let name = call.target.bucket.as_str();
    if let Err(problem) = name.parse::<BucketName>() {
        return Err(Code::InvalidBucketName.because(format!("the name of the bucket is invalid: {problem}")));
    }
    // rclone asks for this before each upload, also for a user that may create no bucket.
    if let Some(bucket) = call.blobs.bucket(name) {
        check_use(bucket.id())?;
        return Err(Code::BucketAlreadyOwnedByYou.because("the bucket exists already"));
    }
    if call.access.node.bucket_named(name).is_some() {
        return Err(Code::BucketAlreadyExists
            .because("a bucket with other data than blobs has this name; choose another one"));
    }
    call.blobs.create_bucket(name).await?;
    Ok(Response::ok().with("location", format!("/{name}")))
}

pub(crate) async fn delete(call: &Call<'_>) -> Result<Response> {
    let has_existed = call.blobs.delete_bucket(&call.target.bucket).await?;
    if has_existed { Ok(Response::new(StatusCode::NO_CONTENT)) } else { Err(no_bucket()) }
}

pub(crate) fn head(call: &Call<'_>) -> Result<Response> {
    check_use(call.bucket()?.id()).map(|()| Response::ok().with("x-amz-bucket-region", REGION))
}

/// Answers with an empty element, which means the default of a setting.
pub(crate) fn setting(call: &Call<'_>, root: &'static str) -> Result<Response> {
    check_use(call.bucket()?.id()).map(|()| Document::new(root).into())
}

/// Checks that the caller has any right in a bucket.
fn check_use(bucket: BucketId) -> Result<()> {
    let may = |right| check(right, Some(bucket), &[], &[]);
    Ok(may(Right::Read).or_else(|_| may(Right::Write)).or_else(|_| may(Right::List))?)
}
