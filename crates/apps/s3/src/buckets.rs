//! The operations on whole buckets.

use http::StatusCode;
use slipring_blobs::Tags;
use slipring_model::BucketName;

use crate::call::{Call, SETTING_BYTES_MAX, check_use, no_bucket};
use crate::error::{Code, Result};
use crate::operation::{Setting, missing_key};
use crate::response::{REGION, Response, add_owner};
use crate::settings;
use crate::tags::{self, BUCKET_TAGS_MAX};
use crate::text::xml_time;
use crate::xml::{Document, Element};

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

pub(crate) async fn create(mut call: Call<'_>) -> Result<Response> {
    let tags = match call.document(SETTING_BYTES_MAX, read_configuration).await {
        // The body is the content of an object, and success would lose it.
        Err(error) if matches!(error.code, Code::MalformedXML | Code::MaxMessageLengthExceeded) => {
            return Err(missing_key("a PUT with a body other than CreateBucketConfiguration"));
        }
        outcome => outcome?,
    };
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
    let bucket = call.blobs.create_bucket(name).await?;
    if !tags.is_empty() {
        let change = settings::change(Setting::Tagging, tags::document(&tags).end().into());
        bucket.configure(change).await.map_err(|error| {
            Code::OutcomeUnknown
                .because(format!("the bucket exists, but may lack its tags; set them again: {error}"))
        })?;
    }
    Ok(Response::ok().with("location", format!("/{name}")))
}

/// The tags of a new bucket. Its region has no effect.
fn read_configuration(document: &[u8]) -> Result<Tags> {
    if document.is_empty() {
        return Ok(Tags::new());
    }
    let root = Element::read(document, "CreateBucketConfiguration")?;
    root.single("Tags")?.map_or(Ok(Tags::new()), |set| tags::in_element(set, BUCKET_TAGS_MAX))
}

pub(crate) async fn delete(call: &Call<'_>) -> Result<Response> {
    let has_existed = call.blobs.delete_bucket(&call.target.bucket).await?;
    if has_existed { Ok(Response::new(StatusCode::NO_CONTENT)) } else { Err(no_bucket()) }
}

pub(crate) fn head(call: &Call<'_>) -> Result<Response> {
    call.usable_bucket().map(|_| Response::ok().with("x-amz-bucket-region", REGION))
}

/// Answers with an empty element, which means the default of a setting.
pub(crate) fn setting(call: &Call<'_>, root: &'static str) -> Result<Response> {
    call.usable_bucket().map(|_| Document::new(root).into())
}
