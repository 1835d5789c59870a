//! A command's end of the local sockets.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use slipring_input::address::HTTP_PORT;
pub use slipring_local::sockets::Question;
use slipring_local::sockets::{Description, PATIENCE, TOKEN_FILE, name_by_data, name_by_port};

use crate::grammar::FOLDER;

const ANSWER_BYTES_MAX: u64 = 64 * 1024;
/// A node that describes itself later is treated as absent.
const DESCRIPTION_TIME: Duration = Duration::from_secs(5);

/// A node on this machine, which belongs to this user.
pub struct LocalNode {
    name: SocketAddr,
    data: PathBuf,
}

/// Whether the node of a data directory is healthy, and its sentence.
pub fn ask_health(data: &Path, question: Question) -> anyhow::Result<(bool, String)> {
    let exchange = || {
        let answer = ask(&name_by_data(data)?, question, PATIENCE)?;
        let (verdict, text) = answer.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
        io::Result::Ok((*verdict == 1, String::from_utf8_lossy(text).into_owned()))
    };
    exchange().with_context(|| {
        format!("no node answers this user for {}; start it, or ask as its user", data.display())
    })
}

impl LocalNode {
    /// The node for a command without `--node`, if the default address does not lead to it, or asks for more than the
    /// command has.
    pub fn find(has_login: bool) -> Option<Self> {
        let data = std::env::var("SLIPRING_DATA").ok().and_then(|text| (FOLDER.read)(&text).ok());
        let names = [name_by_port(HTTP_PORT), name_by_data(&data.unwrap_or_else(|| "slipring-data".into()))];
        let (name, about) = names.into_iter().flatten().find_map(|name| {
            let answer = ask(&name, Question::Describe, DESCRIPTION_TIME).ok()?;
            Some((name, serde_json::from_slice::<Description>(&answer).ok()?))
        })?;
        let default = (Ipv4Addr::LOCALHOST, HTTP_PORT);
        let has_default_address = about.http.is_some_and(|http| {
            http.port() == HTTP_PORT && (http.ip().is_unspecified() || http.ip() == default.0)
        });
        let is_needed = match has_default_address {
            true => about.needs_tls || about.needs_login && !has_login,
            // A tunnel or another node at the default address keeps its priority.
            false => TcpStream::connect_timeout(&default.into(), DESCRIPTION_TIME).is_err(),
        };
        is_needed.then_some(Self { name, data: about.data })
    }

    /// Opens a connection for a protocol. Also returns the owner's token, if this process can read it.
    pub fn connect(&self, protocol: Question) -> io::Result<(UnixStream, Option<String>)> {
        let mut stream = UnixStream::connect_addr(&self.name)?;
        stream.write_all(&[protocol as u8])?;
        let token = self.token(user_of(&stream)?);
        Ok((stream, token))
    }

    fn token(&self, listener: u32) -> Option<String> {
        let (file, mut token) = (File::open(self.data.join(TOKEN_FILE)).ok()?, String::new());
        // Any user can take the name of the socket, and name any folder. That user gets only its own files.
        file.metadata().ok().filter(|file| file.uid() == listener)?;
        file.take(ANSWER_BYTES_MAX).read_to_string(&mut token).ok()?;
        Some(token)
    }
}

fn ask(name: &SocketAddr, question: Question, limit: Duration) -> io::Result<Vec<u8>> {
    let (mut stream, mut answer) = (UnixStream::connect_addr(name)?, Vec::new());
    stream.set_read_timeout(Some(limit))?;
    stream.write_all(&[question as u8])?;
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    Ok(answer)
}

/// The user at the other end. The standard library cannot tell it.
fn user_of(stream: &UnixStream) -> io::Result<u32> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    stream.set_nonblocking(true)?;
    let user = tokio::net::UnixStream::from_std(stream.try_clone()?)?.peer_cred()?.uid();
    stream.set_nonblocking(false)?;
    Ok(user)
}
