//! The token of a node that starts: from its settings, or the one of this user for nodes on loopback.

use anyhow::{Context, bail};
use slipring_security::{Token, local_folder, local_token, read_small_text};

use crate::error::StartError;
use crate::hooks::Hooks;
use crate::settings::Settings;

/// The largest file with a token.
const FILE_BYTES_MAX: usize = 4 * 1024;

/// The token with which the node joins or founds a cluster. `None` if it listens on another address than loopback and the
/// settings contain none. A member needs none, so it starts even if the token cannot be read.
pub(crate) fn of(settings: &Settings, is_member: bool, hooks: &dyn Hooks) -> anyhow::Result<Option<Token>> {
    match given(settings)
        .and_then(|token| token.map_or_else(|| of_this_user(settings), |token| Ok(Some(token))))
    {
        Err(error) if is_member => {
            hooks.note(&format!("{error:#}; this node is a member already, so it starts without a token"));
            Ok(None)
        }
        // Such a node must start even if no file can be written. Others can join it with a token that it creates.
        Err(error)
            if settings.embedding.is_in_memory
                && !settings.has_seeds()
                && matches!(error.downcast_ref(), Some(StartError::Token(_))) =>
        {
            Ok(None)
        }
        token => token,
    }
}

/// The token in the settings.
pub(crate) fn given(settings: &Settings) -> anyhow::Result<Option<Token>> {
    let (text, file) = (&settings.token.0, &settings.token_file);
    let parse = |text: &str, place: &str| text.parse().map(Some).with_context(|| place.to_owned());
    match (text.is_empty(), file.as_os_str().is_empty()) {
        (false, false) => bail!("the token is set twice: in token and in token_file; remove one of them"),
        (false, true) => parse(text, "token"),
        (true, false) => {
            let place = file.display().to_string();
            let text = read_small_text(file, FILE_BYTES_MAX)
                .with_context(|| format!("cannot read the token file {place}"))?;
            parse(&text, &place)
        }
        (true, true) => Ok(None),
    }
}

fn of_this_user(settings: &Settings) -> anyhow::Result<Option<Token>> {
    let is_local = settings.bind.is_loopback() && !settings.embedding.has_own_transport;
    let Some(folder) = local_folder().filter(|_| is_local) else { return Ok(None) };
    if !settings.embedding.is_command_line {
        let unusable =
            |error| StartError::Token(format!("the token in {} cannot be used: {error}", folder.display()));
        return Ok(Some(local_token(&folder).map_err(unusable)?));
    }
    let failed = || {
        let place = folder.display();
        format!(
            "cannot use the token for nodes on loopback in {place}; mend it, or set another one with --token"
        )
    };
    local_token(&folder).map(Some).with_context(failed)
}
