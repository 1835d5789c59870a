//! The disk key, which opens an encrypted data directory: its file, and its replacement on a stopped node.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{ArgMatches, Subcommand};
use slipring_client::grammar::FILE;
use slipring_client::output::say;
use slipring_security::{Secret, read_small};
use slipring_storage::DataDir;

use crate::owner::Owner;
use crate::settings::{Place, Settings};

/// No form of a key is longer.
const FILE_BYTES_MAX: usize = 1024;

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
    /// Runs the command. `matches` are those of `slipring key`.
    pub(crate) fn run(self, matches: &ArgMatches) -> anyhow::Result<()> {
        let Self::Rotate { new_key_file, place } = self;
        let settings = place.settings(matches.subcommand().map_or(matches, |(_, own)| own))?;
        let data = settings.data.display();
        settings.check_used()?;
        let _owner = Owner::of(&settings.data);
        let new = read(&new_key_file, "disk")?;
        let Some(old) = of(&settings)? else { bail!("name the present key with --disk-key-file") };
        let replaced = DataDir::claim_with(&settings.data, Some(&old))?.replace_key(&new);
        replaced
            .context("the data may need either key now; keep both until the node has started with one")?;
        say!("The data in {data} now needs the key in {}.", new_key_file.display());
        say!("Start the node with it. Keep the old key as long as you have backups from before.");
        Ok(())
    }
}

/// The disk key of the settings, if they name one.
pub(crate) fn of(settings: &Settings) -> anyhow::Result<Option<Secret>> {
    let file = &settings.disk_key_file;
    (!file.as_os_str().is_empty()).then(|| read(file, "disk")).transpose()
}

/// The key of encrypted backups, which has the same forms.
pub(crate) fn of_backups(file: &Path) -> anyhow::Result<slipring_backup::Key> {
    Ok(slipring_backup::Key::new(&read(file, "backup")?.0))
}

fn read(file: &Path, purpose: &str) -> anyhow::Result<Secret> {
    let place = file.display();
    let bytes = read_small(file, FILE_BYTES_MAX)
        .with_context(|| format!("cannot read the {purpose} key file {place}"))?;
    parse(&bytes).with_context(|| {
        format!(
            "the {purpose} key file {place} must have 32 random bytes, or their base64 or hexadecimal form; to create a key: \
             openssl rand -base64 32"
        )
    })
}

fn parse(bytes: &[u8]) -> Option<Secret> {
    if let Ok(key) = bytes.try_into() {
        return Some(Secret(key));
    }
    let text = slipring_input::text::read(bytes).ok()?;
    let text = text.trim();
    let key = match text.len() {
        64 => hex::decode(text).ok()?,
        _ => STANDARD.decode(text).ok()?,
    };
    key.try_into().ok().map(Secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_key_is_read_in_each_of_its_forms() {
        let key = [0xab; 32];
        let forms =
            [key.to_vec(), "ab".repeat(32).into_bytes(), format!("{}\n", STANDARD.encode(key)).into()];
        assert!(forms.iter().all(|form| parse(form) == Some(Secret(key))));
        let wrong: [&[u8]; 5] = [b"", &key[1..], b"secret", &[b'g'; 64], &[0xff; 44]];
        assert!(wrong.iter().all(|form| parse(form).is_none()));
    }
}
