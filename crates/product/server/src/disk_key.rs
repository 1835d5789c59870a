//! `slipring key`: replaces the key of an encrypted data directory on a stopped node.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Subcommand;
use slipring_client::grammar::FILE;
use slipring_client::output::say;
use slipring_core::host::read_key;
use slipring_storage::DataDir;

use crate::owner::Owner;
use crate::settings::{Place, Program};

#[derive(Subcommand)]
pub(crate) enum KeyCommand {
    /// Replace the disk key of a stopped node. Rewrites no data, so it takes no time.
    Rotate {
        /// The file with the new key: 32 bytes, or their base64 or hexadecimal form.
        #[arg(long, value_name = "FILE", value_parser = FILE)]
        new_key_file: PathBuf,
        #[command(flatten)]
        place: Place,
    },
}

impl KeyCommand {
    pub(crate) fn run(self, program: Program) -> anyhow::Result<()> {
        let Self::Rotate { new_key_file, place } = self;
        let settings = place.settings(program)?;
        let data = settings.data.display();
        settings.check_used()?;
        let _owner = Owner::of(&settings.data);
        let new = read_key(&new_key_file, "disk")?;
        let Some(old) = settings.disk_key()? else { bail!("name the present key with --disk-key-file") };
        let replaced = DataDir::claim_any_format(&settings.data, Some(&old))?.replace_key(&new);
        replaced
            .context("the data may need either key now; keep both until the node has started with one")?;
        say!("The data in {data} now needs the key in {}.", new_key_file.display());
        say!("Start the node with it. Keep the old key as long as you have backups from before.");
        Ok(())
    }
}

/// The key of encrypted backups, which has the same forms.
pub(crate) fn of_backups(file: &Path) -> anyhow::Result<slipring_backup::Key> {
    Ok(slipring_backup::Key::new(&read_key(file, "backup")?.0))
}
