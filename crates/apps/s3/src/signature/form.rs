//! The signature of an upload form, in version 4 or 2. It covers the text of the policy, and nothing else.

use super::{v2, v4};
use crate::error::{Code, Result};
use crate::form_data::Fields;

const FIELDS: [&str; 5] = ["policy", "x-amz-credential", "x-amz-signature", "awsaccesskeyid", "signature"];

pub(crate) struct FormSignature<'f> {
    pub(crate) key_id: &'f str,
    policy: &'f str,
    /// The day, the region and the service. `None` in version 2.
    scope: Option<&'f str>,
    value: &'f str,
}

impl<'f> FormSignature<'f> {
    /// Reads the signature, if the form has any of its fields.
    pub(crate) fn read(fields: &'f Fields) -> Result<Option<Self>> {
        if !FIELDS.iter().any(|name| fields.contains_key(*name)) {
            return Ok(None);
        }
        let field = |name: &str| {
            let missing = || {
                Code::InvalidArgument.because(format!("a signed form needs the field {name} before its file"))
            };
            fields.get(name).map(String::as_str).ok_or_else(missing)
        };
        let policy = field("policy")?;
        if let Some(key_id) = fields.get("awsaccesskeyid") {
            return Ok(Some(Self { key_id, policy, scope: None, value: field("signature")? }));
        }
        let credential = v4::read_credential(field("x-amz-credential")?, field("x-amz-date")?);
        let (Some((key_id, scope)), v4::ALGORITHM) = (credential, field("x-amz-algorithm")?) else {
            return Err(Code::InvalidArgument.because(
                "x-amz-algorithm must be AWS4-HMAC-SHA256, and x-amz-credential KEY/DAY/REGION/s3/aws4_request with the day of x-amz-date",
            ));
        };
        Ok(Some(Self { key_id, policy, scope: Some(scope), value: field("x-amz-signature")? }))
    }

    pub(crate) fn is_valid(&self, secret: &str) -> bool {
        match self.scope {
            Some(scope) => v4::verify(&v4::signing_key(secret, scope), self.policy, self.value),
            None => v2::verify(secret, self.policy.as_bytes(), self.value),
        }
    }
}
