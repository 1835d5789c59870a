//! The files and the sources of addresses that the settings name. `start` uses them, and `config` checks them.

use std::path::Path;

use anyhow::{Context, bail};
use slipring_client::output::note;
use slipring_discovery::Sources;
use slipring_node::{ClusterSecret, SettingError, StartError};
use slipring_storage::DataDir;

use crate::limit_files::{self, LimitFiles};
use crate::settings::Settings;
use crate::{disk_key, initial_password, join_token, log, machine_memory};

/// The content of the files. A file may be a pipe, so each one is read once.
pub(crate) struct Inputs {
    pub(crate) secret: Option<ClusterSecret>,
    pub(crate) password: Option<String>,
    pub(crate) limits: LimitFiles,
}

impl Inputs {
    /// Reads the files that a node needs before it touches its data directory.
    pub(crate) fn read(settings: &Settings) -> anyhow::Result<Self> {
        for text in settings.redis_conf.notes() {
            note!("slipring: {text}");
        }
        if settings.data.is_file() {
            bail!("the data directory {} is a file; set a directory with --data", settings.data.display());
        }
        // An invalid source must not leave a new data directory behind.
        sources(settings, None)?;
        rendezvous(settings, None)?;
        Ok(Self {
            secret: settings.cluster_secret()?,
            password: initial_password::read(&settings.initial_password_file)
                .context(SettingError::naming("initial_password_file"))?,
            limits: limit_files::read(&settings.limits)?,
        })
    }

    /// Whether the node may only join a cluster that has users, and so founds none.
    pub(crate) fn needs_users(&self, settings: &Settings) -> bool {
        settings.is_reachable()
            && !settings.insecure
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

/// Checks all that a start checks, besides the ports, the stores and other nodes. Changes nothing.
pub(crate) fn check(settings: &Settings) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _context = runtime.enter();
    machine_memory::check(machine_memory::bytes())?;
    log::filter(settings)?;
    settings.tls_files()?.map(|files| files.read()).transpose()?;
    disk_key::of(settings)?;
    let inputs = Inputs::read(settings)?;
    if !DataDir::is_used(&settings.data) {
        join_token::given(settings)?;
        if inputs.needs_users(settings) && settings.join.iter().all(|source| source.is_empty()) {
            return Err(StartError::NoUsers.into());
        }
    }
    Ok(())
}
