//! Bucket policies, as far as they let everyone read.
//!
//! Invariant: a policy with any other statement is rejected as a whole. An ignored `Deny` or `Condition` would publish more than
//! its author meant.

use serde_json::Value;

use crate::error::{Code, Error, Result};

/// What anyone may do in a bucket.
#[derive(Debug, Default)]
pub(crate) struct PublicAccess {
    /// Keys, or prefixes followed by `*`.
    readable: Vec<String>,
    pub(crate) allows_listing: bool,
    pub(crate) allows_location: bool,
}

impl PublicAccess {
    pub(crate) fn read(document: &[u8], bucket: &str) -> Result<Self> {
        let policy: Value = serde_json::from_slice(document)
            .map_err(|error| malformed(&format!("it is not JSON: {error}")))?;
        allow_only(&policy, &["Version", "Id", "Statement"])?;
        let mut access = Self::default();
        for statement in items(&policy, "Statement")? {
            access.add(statement, bucket)?;
        }
        Ok(access)
    }

    pub(crate) fn allows_reading(&self, key: &str) -> bool {
        self.readable.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            None => key == pattern,
        })
    }

    fn add(&mut self, statement: &Value, bucket: &str) -> Result<()> {
        allow_only(statement, &["Sid", "Effect", "Principal", "Action", "Resource"])?;
        if texts(statement, "Effect")? != ["Allow"] {
            return Err(unsupported("an Effect other than Allow"));
        }
        let principals = match statement.get("Principal") {
            Some(kinds @ Value::Object(_)) => {
                allow_only(kinds, &["AWS"]).and_then(|()| texts(kinds, "AWS"))?
            }
            _ => texts(statement, "Principal")?,
        };
        if principals != ["*"] {
            return Err(unsupported("a Principal other than *"));
        }
        let arn = format!("arn:aws:s3:::{bucket}");
        let resources = texts(statement, "Resource")?;
        let names_bucket = resources.contains(&arn.as_str());
        let mut patterns = Vec::new();
        for resource in resources.into_iter().filter(|resource| *resource != arn) {
            let pattern = resource.strip_prefix(&arn).and_then(|rest| rest.strip_prefix('/'));
            let pattern = pattern
                .ok_or_else(|| malformed(&format!("each Resource must be {arn}, or begin with {arn}/")))?;
            if pattern.strip_suffix('*').unwrap_or(pattern).contains(['*', '?']) || pattern.contains("${") {
                return Err(unsupported("a variable, or a wildcard other than a final *"));
            }
            patterns.push(pattern.to_owned());
        }
        let names_objects = !patterns.is_empty();
        for action in texts(statement, "Action")? {
            match action.to_ascii_lowercase().as_str() {
                "s3:getobject" if names_objects => self.readable.append(&mut patterns),
                // Common templates name it. No object has an older version.
                "s3:getobjectversion" => {}
                "s3:listbucket" if names_bucket => self.allows_listing = true,
                "s3:getbucketlocation" if names_bucket => self.allows_location = true,
                "s3:getobject" => {
                    return Err(malformed(&format!("{action} needs a Resource such as {arn}/*")));
                }
                "s3:listbucket" | "s3:getbucketlocation" => {
                    return Err(malformed(&format!("{action} needs the Resource {arn}")));
                }
                _ => return Err(unsupported(&format!("the Action {action:.60}"))),
            }
        }
        Ok(())
    }
}

fn allow_only(object: &Value, names: &[&str]) -> Result<()> {
    let fields = object.as_object().ok_or_else(|| malformed("it and its statements must be JSON objects"))?;
    match fields.keys().find(|name| !names.contains(&name.as_str())) {
        Some(other) => Err(unsupported(&format!("the field {other:.60}"))),
        None => Ok(()),
    }
}

/// A field with one value or a list of values.
fn items<'v>(object: &'v Value, name: &str) -> Result<&'v [Value]> {
    match object.get(name) {
        Some(Value::Array(items)) if !items.is_empty() => Ok(items),
        Some(Value::Array(_)) | None => Err(malformed(&format!("{name} is missing"))),
        Some(item) => Ok(std::slice::from_ref(item)),
    }
}

fn texts<'v>(object: &'v Value, name: &str) -> Result<Vec<&'v str>> {
    let texts: Option<_> = items(object, name)?.iter().map(Value::as_str).collect();
    texts.ok_or_else(|| malformed(&format!("{name} must contain strings")))
}

fn malformed(reason: &str) -> Error {
    Code::MalformedPolicy.because(format!("the bucket policy is rejected: {reason}"))
}

fn unsupported(feature: &str) -> Error {
    Error::lacking(format_args!(
        "a policy with {feature}: a policy allows public reading, and `slipring user` grants other rights"
    ))
}
