//! What a node shares with the commands on its machine: the grammars of values, files with secrets, and the local sockets.

pub mod byte_size;
pub mod grammar;
pub mod secrets;
pub mod socket_file;
pub mod sockets;
