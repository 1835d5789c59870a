//! The configuration file: TOML with the grammars of the flags, or else a `redis.conf`.
//!
//! Invariant: an error quotes no line of the file, because a line may have a token.

#[cfg(feature = "toml")]
mod toml_file;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use slipring_security::read_small_text;

use super::list::Layer;
use super::redis_conf::RedisConf;

/// The largest configuration file. The parser refuses more than 80 levels.
const BYTES_MAX: usize = 256 * 1024;

/// The settings in a file.
#[derive(Default)]
pub(super) struct Content {
    pub(super) layer: Layer,
    /// The line of each setting, for errors.
    pub(super) places: BTreeMap<String, String>,
    pub(super) redis_conf: RedisConf,
}

pub(super) fn read(path: &Path) -> anyhow::Result<Content> {
    let file = path.display();
    let text = read_small_text(path, BYTES_MAX)
        .with_context(|| format!("cannot read the configuration file {file}"))?;
    #[cfg(feature = "toml")]
    return toml_file::read(path, &text);
    #[cfg(not(feature = "toml"))]
    match super::redis_conf::is_meant(path, &text) {
        true => super::redis_conf::read(path, &text),
        false => anyhow::bail!("the configuration file {file} needs the feature `toml` of slipring-core"),
    }
}
