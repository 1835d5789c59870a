//! The operations on the settings of a bucket. Each setting is stored as the document that the client sent, after a check.
//!
//! No node caches a setting, so a change holds on all nodes once it is acknowledged.

use bytes::Bytes;
use http::StatusCode;
use slipring_blobs::{BlobBucket, BucketSettings, Lifecycle};
use slipring_node::accounts::{Right, check};

use crate::call::{Call, SETTING_BYTES_MAX};
use crate::cors::Cors;
use crate::error::{Code, Result};
use crate::lifecycle;
use crate::operation::Setting;
use crate::policy::PublicAccess;
use crate::response::Response;
use crate::tags::{self, BUCKET_TAGS_MAX};
use crate::xml::Document;

/// Room for 1,000 short rules.
const LIFECYCLE_BYTES_MAX: usize = 256 * 1024;
/// The header that accompanies lifecycle rules, and the name under which it is stored. It has no effect without transitions,
/// but Terraform waits until it reads the value that it has written.
const MINIMUM_SIZE: &str = "x-amz-transition-default-minimum-object-size";
const DEFAULT_MINIMUM_SIZE: &str = "all_storage_classes_128K";
const MINIMUM_SIZES: [&str; 2] = [DEFAULT_MINIMUM_SIZE, "varies_by_storage_class"];

pub(crate) async fn get(call: Call<'_>, setting: Setting) -> Result<Response> {
    let bucket = call.usable_bucket()?;
    let Some(document) = bucket.setting(setting.name()).await? else {
        return Err(match setting {
            Setting::Cors => Code::NoSuchCORSConfiguration.because("the bucket has no CORS rules"),
            Setting::Lifecycle => {
                Code::NoSuchLifecycleConfiguration.because("the bucket has no lifecycle rules")
            }
            Setting::Policy => Code::NoSuchBucketPolicy.because("the bucket has no policy"),
            Setting::Tagging => Code::NoSuchTagSet.because("the bucket has no tags"),
        });
    };
    let kind = if setting == Setting::Policy { "application/json" } else { "application/xml" };
    let response = Response::ok().with("content-type", kind).with_body(document.into());
    if setting != Setting::Lifecycle {
        return Ok(response);
    }
    let stored = bucket.setting(MINIMUM_SIZE).await?;
    let minimum_size = stored.as_deref().and_then(|bytes| str::from_utf8(bytes).ok());
    Ok(response.with(MINIMUM_SIZE, minimum_size.unwrap_or(DEFAULT_MINIMUM_SIZE)))
}

pub(crate) async fn put(mut call: Call<'_>, setting: Setting) -> Result<Response> {
    let bucket = call.bucket()?;
    check(Right::Manage, Some(bucket.id()), &[], &[])?;
    let name = call.target.bucket.clone();
    let asked =
        call.header(MINIMUM_SIZE).filter(|_| setting == Setting::Lifecycle).unwrap_or(DEFAULT_MINIMUM_SIZE);
    let Some(minimum_size) = MINIMUM_SIZES.into_iter().find(|known| *known == asked) else {
        return Err(
            Code::InvalidArgument.because(format!("{MINIMUM_SIZE} must be {}", MINIMUM_SIZES.join(" or ")))
        );
    };
    let read = |document: &[u8]| {
        let mut changes = change(setting, Bytes::copy_from_slice(document));
        match setting {
            Setting::Cors => drop(Cors::read(document)?),
            Setting::Policy => drop(PublicAccess::read(document, &name)?),
            Setting::Tagging => drop(tags::read(document, BUCKET_TAGS_MAX)?),
            // The leader of the bucket applies the rules, and may have no S3 port.
            Setting::Lifecycle => {
                changes.insert(Lifecycle::SETTING.to_owned(), lifecycle::read(document)?.encode());
                changes.insert(MINIMUM_SIZE.to_owned(), minimum_size.into());
            }
        }
        Ok(changes)
    };
    let bytes_max = if setting == Setting::Lifecycle { LIFECYCLE_BYTES_MAX } else { SETTING_BYTES_MAX };
    bucket.configure(call.document(bytes_max, read).await?).await?;
    Ok(match setting {
        Setting::Cors => Response::ok(),
        Setting::Lifecycle => Response::ok().with(MINIMUM_SIZE, minimum_size),
        Setting::Policy | Setting::Tagging => Response::new(StatusCode::NO_CONTENT),
    })
}

pub(crate) async fn delete(call: Call<'_>, setting: Setting) -> Result<Response> {
    let mut changes = change(setting, Bytes::new());
    if setting == Setting::Lifecycle {
        changes.insert(Lifecycle::SETTING.to_owned(), Bytes::new());
        changes.insert(MINIMUM_SIZE.to_owned(), Bytes::new());
    }
    call.bucket()?.configure(changes).await?;
    Ok(Response::new(StatusCode::NO_CONTENT))
}

pub(crate) async fn policy_status(call: Call<'_>) -> Result<Response> {
    let access = public_access(&call.usable_bucket()?, &call.target.bucket).await?;
    let mut document = Document::new("PolicyStatus");
    document.field("IsPublic", access.is_some());
    Ok(document.into())
}

pub(crate) fn change(setting: Setting, document: Bytes) -> BucketSettings {
    BucketSettings::from([(setting.name().to_owned(), document)])
}

pub(crate) async fn cors(bucket: &BlobBucket) -> Result<Cors> {
    let document = bucket.setting(Setting::Cors.name()).await?;
    document.map_or(Ok(Cors::default()), |document| Cors::read(&document))
}

/// A policy names its bucket. So a bucket that was restored under another name is private.
pub(crate) async fn public_access(bucket: &BlobBucket, name: &str) -> Result<Option<PublicAccess>> {
    let document = bucket.setting(Setting::Policy.name()).await?;
    Ok(document.and_then(|document| PublicAccess::read(&document, name).ok()))
}
