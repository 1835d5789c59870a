//! The commands of the binary `slipring`: the node, the client commands and the demonstration.

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic if the output is closed; `output` does not"
)]

mod announced;
mod audit_log;
mod certificate;
mod cli;
mod client;
mod clone;
mod data_dir;
mod declared;
mod demo;
mod disk_key;
mod give_back;
mod http;
#[cfg(target_os = "linux")]
mod huge_pages;
mod initial_password;
mod inputs;
mod join_token;
mod limit_files;
mod loading;
mod local_socket;
mod log;
mod machine_memory;
mod open_files;
mod owner;
mod panics;
mod port_tls;
mod ports;
mod reachable;
mod recover;
mod reload;
mod s3_port;
mod settings;
mod shell;
mod sidecar;
mod start;
mod table;
mod threads;
mod top;
mod transfer;
mod warm_up;

use std::process::ExitCode;

/// Runs the command line of this process, and returns its exit code.
pub fn main() -> ExitCode {
    machine_memory::spare_memory();
    #[cfg(target_os = "linux")]
    huge_pages::defer();
    cli::main()
}
