//! The settings of AWS. A variable overrides the selected profile.

use std::io;
use std::path::{Path, PathBuf};

use slipring_security::read_small_text;

use super::profiles::{Profiles, Section};

/// The longest file with profiles or with a token.
const FILE_BYTES_MAX: usize = 4 << 20;

pub(super) struct Settings {
    profiles: Profiles,
    /// The name of the selected profile, if it exists.
    pub(super) selected: Option<String>,
}

impl Settings {
    pub(super) fn load() -> Result<Self, String> {
        let named = Self::named_profile();
        let has_key = variable("AWS_ACCESS_KEY_ID").is_some();
        let mut settings = Self { profiles: Profiles::default(), selected: None };
        // A default profile for another server must not redirect the backups of a job that only sets variables.
        if has_key && named.is_none() {
            return Ok(settings);
        }
        settings.add_files()?;
        let name = named.as_deref().unwrap_or("default");
        match settings.profile(name) {
            Ok(_) => settings.selected = Some(name.to_owned()),
            Err(missing) if named.is_some() && !has_key => return Err(missing),
            Err(_) => {}
        }
        Ok(settings)
    }

    pub(super) fn named_profile() -> Option<String> {
        variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"))
    }

    /// The settings with the default profile, if [`load`](Self::load) has left it out. Its files need not be valid then.
    pub(super) fn unread_default(&self) -> Option<Self> {
        if self.selected.is_some() || Self::named_profile().is_some() {
            return None;
        }
        let mut settings = Self { profiles: Profiles::default(), selected: Some("default".to_owned()) };
        settings.add_files().ok()?;
        settings.profile("default").is_ok().then_some(settings)
    }

    pub(super) fn profile(&self, name: &str) -> Result<&Section, String> {
        self.profiles.profile(name).ok_or_else(|| {
            format!("the AWS profile \"{name}\" does not exist; check AWS_CONFIG_FILE and AWS_SHARED_CREDENTIALS_FILE, or ~/.aws")
        })
    }

    pub(super) fn region(&self) -> String {
        self.get(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region").unwrap_or_else(|| "us-east-1".to_owned())
    }

    pub(super) fn authorities(&self) -> Option<PathBuf> {
        self.get(&["AWS_CA_BUNDLE"], "ca_bundle").map(|path| expanded(&path))
    }

    /// The endpoint that the user has set for `s3` or `sts`.
    pub(super) fn custom_endpoint(&self, service: &str) -> Option<String> {
        let nested = format!("{service}.endpoint_url");
        variable(&format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase()))
            .or_else(|| variable("AWS_ENDPOINT_URL"))
            .or_else(|| self.profiles.services(&self.of_profile("services")?)?.get(&nested).cloned())
            .or_else(|| self.of_profile(&nested))
            .or_else(|| self.of_profile("endpoint_url"))
    }

    pub(super) fn endpoint(&self, service: &str) -> String {
        let region = self.region();
        let country = if region.starts_with("cn-") { ".cn" } else { "" };
        self.custom_endpoint(service)
            .unwrap_or_else(|| format!("https://{service}.{region}.amazonaws.com{country}"))
    }

    /// The first of the variables that is set, or else the setting of the profile.
    pub(super) fn get(&self, variables: &[&str], setting: &str) -> Option<String> {
        variables.iter().copied().find_map(variable).or_else(|| self.of_profile(setting))
    }

    fn of_profile(&self, setting: &str) -> Option<String> {
        self.profiles.profile(self.selected.as_ref()?)?.get(setting).cloned()
    }

    fn add_files(&mut self) -> Result<(), String> {
        self.add_file("AWS_CONFIG_FILE", "~/.aws/config")?;
        self.add_file("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")
    }

    fn add_file(&mut self, name: &str, default: &str) -> Result<(), String> {
        let given = variable(name);
        let path = expanded(given.as_deref().unwrap_or(default));
        match read_small_text(&path, FILE_BYTES_MAX) {
            Ok(text) => self.profiles.add(&text).map_err(|line| {
                format!(
                    "line {line} of {} must be a [section], or NAME = VALUE below a section",
                    path.display()
                )
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            // A service often has no access to a home folder.
            Err(_) if given.is_none() && !path.exists() => Ok(()),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        }
    }
}

/// A variable of the environment, unless it is blank.
pub(super) fn variable(name: &str) -> Option<String> {
    Some(std::env::var(name).ok()?.trim().to_owned()).filter(|text| !text.is_empty())
}

pub(super) fn read_token(path: &str) -> Result<String, String> {
    match read_small_text(&expanded(path), FILE_BYTES_MAX) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(format!("cannot read the token file {path}: {error}")),
    }
}

fn expanded(path: &str) -> PathBuf {
    match (Path::new(path).strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path.into(),
    }
}
