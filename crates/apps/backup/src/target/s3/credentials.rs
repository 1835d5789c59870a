//! Finds the access key: in variables, in a profile, through a web identity, or as the role of the machine.
//!
//! Invariant: the first source that is configured decides. If it fails, no other identity takes its place.
//! Invariant: a metadata service is asked only if a setting names it.

use super::access_key::AccessKey;
use super::client::Client;
use super::settings::{Settings, read_token, variable};
use super::sts::{self, Identity, Role};
use super::{metadata, process};

/// The most profiles in a chain of `source_profile`.
const CHAIN_MAX: usize = 8;

/// Reads all files again, because other programs rotate the keys and tokens in them.
pub(super) fn find(client: &Client) -> Result<AccessKey, String> {
    if let Some(key) = of_variables()? {
        return Ok(key);
    }
    let settings = Settings::load()?;
    if let Some(path) = variable("AWS_WEB_IDENTITY_TOKEN_FILE") {
        let arn = variable("AWS_ROLE_ARN").ok_or("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN")?;
        let session_name = variable("AWS_ROLE_SESSION_NAME");
        let role = Role { arn: &arn, session_name: session_name.as_deref(), ..Role::default() };
        return sts::assume(client, &settings, &role, &Identity::WebToken(read_token(&path)?));
    }
    if let Some(name) = &settings.selected
        && let Some(key) = of_profile(client, &settings, name, 0)?
    {
        return Ok(key);
    }
    match variable("SLIPRING_AWS_ROLE").map(|role| role.to_ascii_lowercase()).as_deref() {
        Some("instance") => metadata::of_instance(client, &settings),
        Some("container") => metadata::of_container(client),
        Some(other) => Err(format!("SLIPRING_AWS_ROLE must be instance or container, not \"{other}\"")),
        None => Err(
            "no credentials were found; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AWS_PROFILE, or \
            AWS_WEB_IDENTITY_TOKEN_FILE, or set SLIPRING_AWS_ROLE to instance or container"
                .to_owned(),
        ),
    }
}

fn of_variables() -> Result<Option<AccessKey>, String> {
    match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(id), Some(secret)) => {
            Ok(Some(AccessKey::new(&id, &secret, variable("AWS_SESSION_TOKEN").as_deref())))
        }
        (None, None) => Ok(None),
        _ => Err("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither".to_owned()),
    }
}

/// `None` if the profile has only other settings, such as a region. `depth` counts the profiles that lead to it.
fn of_profile(
    client: &Client,
    settings: &Settings,
    name: &str,
    depth: usize,
) -> Result<Option<AccessKey>, String> {
    let profile = settings.profile(name)?;
    let get = |setting: &str| profile.get(setting).map(String::as_str);
    let invalid = |problem: &str| format!("the AWS profile \"{name}\" {problem}");
    let needs_person = || {
        invalid(
            "needs a login; use another profile, whose credential_process runs `aws configure export-credentials`",
        )
    };
    if depth == CHAIN_MAX {
        return Err(invalid("is in a cycle of source_profile, or in a chain that is too long"));
    }
    let own_key = match (get("aws_access_key_id"), get("aws_secret_access_key")) {
        (Some(id), Some(secret)) => Some(AccessKey::new(id, secret, get("aws_session_token"))),
        (None, None) => None,
        _ => return Err(invalid("needs both aws_access_key_id and aws_secret_access_key")),
    };
    // A source with a key ends the chain, so a profile can be its own source.
    if own_key.is_some() && (depth > 0 || get("role_arn").is_none()) {
        return Ok(own_key);
    }
    let Some(arn) = get("role_arn") else {
        return match get("credential_process") {
            Some(command) => process::run(command, client.timeout).map(Some),
            None if get("sso_session").or(get("sso_start_url")).is_some() => Err(needs_person()),
            None => Ok(None),
        };
    };
    if get("mfa_serial").is_some() {
        return Err(needs_person());
    }
    let identity = match (get("web_identity_token_file"), get("source_profile"), get("credential_source")) {
        (Some(path), None, None) => Identity::WebToken(read_token(path)?),
        (None, Some(source), None) => {
            let key = of_profile(client, settings, source, depth + 1)?;
            Identity::Key(key.ok_or_else(|| invalid("has a source_profile without credentials"))?)
        }
        (None, None, Some("Ec2InstanceMetadata")) => Identity::Key(metadata::of_instance(client, settings)?),
        (None, None, Some("EcsContainer")) => Identity::Key(metadata::of_container(client)?),
        _ => {
            return Err(invalid(
                "needs exactly one of source_profile, web_identity_token_file, and credential_source with \
                 Ec2InstanceMetadata or EcsContainer",
            ));
        }
    };
    let role = Role {
        arn,
        session_name: get("role_session_name"),
        external_id: get("external_id"),
        duration_seconds: get("duration_seconds"),
    };
    sts::assume(client, settings, &role, &identity).map(Some)
}
