//! The files and the sources of addresses that the settings name. `start` uses them, and `config` checks them.

use std::path::Path;

use anyhow::{Context, bail};
use slipring_discovery::Sources;
use slipring_node::{ClusterSecret, SettingError};

#[cfg(feature = "redis")]
use super::gateways::Gateways;
use super::initial_password;
use crate::hooks::Hooks;
use crate::settings::Settings;

/// The content of the files. A file may be a pipe, so each one is read once.
pub(crate) struct Inputs {
    pub(crate) secret: Option<ClusterSecret>,
    pub(crate) password: Option<String>,
    #[cfg(feature = "redis")]
    pub(crate) gateways: Gateways,
}

impl Inputs {
    /// Reads the files that a node needs before it touches its data directory. `password` is that of the program.
    pub(crate) fn read(
        settings: &Settings,
        password: Option<String>,
        hooks: &dyn Hooks,
    ) -> anyhow::Result<Self> {
        for text in settings.redis_conf.notes() {
            hooks.note(&text);
        }
        if settings.embedding.is_command_line && settings.data.is_file() {
            bail!("the data directory {} is a file; set a directory with --data", settings.data.display());
        }
        // An invalid source must not leave a new data directory behind.
        sources(settings, None)?;
        rendezvous(settings, None)?;
        Ok(Self {
            secret: settings.cluster_secret()?,
            password: initial_password::read(&settings.initial_password_file, hooks)
                .context(SettingError::naming("initial_password_file"))?
                .or(password),
            #[cfg(feature = "redis")]
            gateways: Gateways::read(settings)?,
        })
    }

    /// Whether the node may only join a cluster that has users, and so founds none.
    pub(crate) fn needs_users(&self, settings: &Settings) -> bool {
        settings.guarded_address().is_some()
            && self.password.is_none()
            && !settings.redis_conf.users.need_login
    }
}

/// The sources for joining, and those for announcements alone. Some keep a key in `folder`.
pub(crate) fn sources(settings: &Settings, folder: Option<&Path>) -> anyhow::Result<(Sources, Sources)> {
    let seeds = Sources::read(&settings.join, folder).context(SettingError::naming("join"))?;
    Ok((
        seeds,
        Sources::read_for_announcing(&settings.announce, folder).context(SettingError::naming("announce"))?,
    ))
}

/// The sources at which the clusters of a federation find each other.
pub(crate) fn rendezvous(settings: &Settings, folder: Option<&Path>) -> anyhow::Result<Sources> {
    Sources::read(&settings.rendezvous, folder).context(SettingError::naming("rendezvous"))
}
