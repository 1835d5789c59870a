//! The access control list of an object or a bucket.
//!
//! Rights come from users and policies, so every list grants all to the owner, as in an Amazon bucket whose ACLs are disabled.
//! A public object is no exception: a client that copies it would ask for the ACL `public-read`, which is rejected.

use crate::call::Call;
use crate::download::open;
use crate::error::Result;
use crate::response::{OWNER, Response, add_owner};
use crate::xml::Document;

const OF_USER: &str = r#" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser""#;

pub(crate) fn of_bucket(call: &Call<'_>) -> Result<Response> {
    call.usable_bucket().map(|_| private())
}

pub(crate) async fn of_object(call: Call<'_>) -> Result<Response> {
    open(&call).await.map(|_| private())
}

fn private() -> Response {
    let mut document = Document::new("AccessControlPolicy");
    add_owner(&mut document, "Owner");
    document.group("AccessControlList", |list| {
        list.group("Grant", |grant| {
            grant.group_with("Grantee", OF_USER, |grantee| {
                grantee.field("ID", OWNER).field("DisplayName", OWNER);
            });
            grant.field("Permission", "FULL_CONTROL");
        });
    });
    document.into()
}
