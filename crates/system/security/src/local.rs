//! The founding token of this user on this machine.
//!
//! Nodes that listen on loopback use it unless they get another token. So the commands for a first cluster need none. The
//! file belongs to the user, as the data directories do, and other users cannot read it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::secret::Secret;
use crate::small_file::read_small_text;
use crate::token::Token;

/// The name of the file.
const FILE: &str = "loopback-token";
const FILE_BYTES_MAX: usize = 4 * 1024;

/// The folder for the file: `$XDG_STATE_HOME/slipring`, or `~/.local/state/slipring`. `None` if neither variable is set.
#[must_use]
pub fn local_folder() -> Option<PathBuf> {
    let folder = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = folder("XDG_STATE_HOME").or_else(|| folder("HOME").map(|home| home.join(".local/state")))?;
    Some(state.join("slipring"))
}

/// The token in a folder. Creates it if it does not exist. All processes get the same one.
///
/// # Errors
/// The file cannot be read or written, other users can read it, or it contains no token.
pub fn local_token(folder: &Path) -> io::Result<Token> {
    let path = folder.join(FILE);
    if !path.exists() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let secret = Secret::random().ok_or_else(|| io::Error::other("the system has no random numbers"))?;
        create(&path, &Token { secret, cluster: None })?;
    }
    let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidData, message);
    if fs::metadata(&path)?.permissions().mode() & 0o077 != 0 {
        return Err(invalid(
            "other users can read the file: remove it, and start all nodes of this machine again".into(),
        ));
    }
    read_small_text(&path, FILE_BYTES_MAX)?
        .parse()
        .map_err(|error| invalid(format!("{error}; remove the file")))
}

/// Writes a file that other users cannot read. If another process creates the same file, that one stays.
fn create(path: &Path, token: &Token) -> io::Result<()> {
    let partial = path.with_extension(token.id().to_string());
    let mut file: File =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    let written = writeln!(file, "{token}").and_then(|()| file.sync_all());
    let linked = written.and_then(|()| fs::hard_link(&partial, path));
    fs::remove_file(&partial)?;
    match linked {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_processes_of_a_user_get_one_token() {
        let folder = std::env::temp_dir().join(format!("slipring-token-{}", std::process::id()));
        let tokens: Vec<Token> = std::thread::scope(|scope| {
            let one = || local_token(&folder.join("state")).expect("a token");
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(one)).collect();
            threads.into_iter().map(|thread| thread.join().expect("it ends")).collect()
        });
        let again = local_token(&folder.join("state")).expect("the same token");
        assert!(tokens.iter().all(|token| *token == again));
        let path = folder.join("state").join(FILE);
        assert_eq!(fs::metadata(&path).expect("it exists").permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("the own file");
        assert!(local_token(&folder.join("state")).is_err(), "others could have read it");
        fs::remove_dir_all(&folder).expect("the own folder");
    }
}
