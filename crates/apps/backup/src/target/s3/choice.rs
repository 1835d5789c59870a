//! Tells which source of credentials is used, and which other settings have no effect because of it.
//!
//! The sources have the order of [`credentials::find`](super::credentials::find). Only settings are read here, and no service is asked.

use super::profiles::Section;
use super::settings::{Settings, variable};

/// The settings with which a profile is a source of credentials, besides a role.
const KEY_SETTINGS: [&str; 4] = ["aws_access_key_id", "credential_process", "sso_session", "sso_start_url"];

pub(super) struct Choice {
    used: String,
    passed_over: Vec<String>,
}

impl Choice {
    pub(super) fn of(settings: &Settings) -> Self {
        let unread = settings.unread_default();
        let with_profile = unread.as_ref().unwrap_or(settings);
        let role = variable("AWS_ROLE_ARN");
        let has_token = variable("AWS_WEB_IDENTITY_TOKEN_FILE").is_some();
        let sources = [
            variable("AWS_ACCESS_KEY_ID").map(|_| "the key in AWS_ACCESS_KEY_ID".to_owned()),
            role.as_ref().filter(|_| has_token).map(|arn| format!("the role {arn} in AWS_ROLE_ARN")),
            with_profile
                .selected
                .as_ref()
                .and_then(|name| of_profile(name, with_profile.profile(name).ok()?)),
            variable("SLIPRING_AWS_ROLE").map(|kind| format!("the role of the {kind} in SLIPRING_AWS_ROLE")),
        ];
        let mut sources = sources.into_iter().flatten();
        let used = sources.next().unwrap_or_default();
        let mut passed_over: Vec<String> = sources.collect();
        if let Some(last) = passed_over.last_mut() {
            last.push_str(" (to use a later source, remove the earlier ones)");
        }
        if let Some(arn) = role.filter(|_| !has_token) {
            passed_over
                .push(format!("the role {arn} in AWS_ROLE_ARN (it needs AWS_WEB_IDENTITY_TOKEN_FILE)"));
        }
        if let Some(name) = Settings::named_profile().filter(|_| settings.selected.is_none()) {
            passed_over.push(format!("the profile \"{name}\" (it does not exist)"));
        }
        if let Some(unread) = &unread {
            let remedy = "of the profile \"default\" (set AWS_PROFILE=default to use it)";
            if unread.region() != settings.region() {
                passed_over.push(format!("the region {} {remedy}", unread.region()));
            }
            if unread.custom_endpoint("s3") != settings.custom_endpoint("s3") {
                passed_over.push(format!("the endpoint {remedy}"));
            }
        }
        Self { used, passed_over }
    }

    pub(super) fn is_contested(&self) -> bool {
        !self.passed_over.is_empty()
    }

    pub(super) fn sentence(&self) -> String {
        let mut text = format!("requests to S3 use {}", self.used);
        if self.is_contested() {
            text.push_str("; passed over: ");
            text.push_str(&self.passed_over.join(", "));
        }
        text
    }
}

fn of_profile(name: &str, profile: &Section) -> Option<String> {
    match profile.get("role_arn") {
        Some(arn) => Some(format!("the role {arn} of the profile \"{name}\"")),
        None => {
            let has_key = KEY_SETTINGS.iter().any(|setting| profile.contains_key(*setting));
            has_key.then(|| format!("the key of the profile \"{name}\""))
        }
    }
}
