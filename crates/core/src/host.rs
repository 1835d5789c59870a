//! For a process that exists to run a node, such as `slipring start`: flags, the list of settings, and hooks.
//!
//! A program that embeds a node needs nothing here. The module exists only with the feature `internals`.
//!
//! The flags make a [`Builder`]. A [`Launch`] then takes the steps of [`Builder::start`] one by one, so that the process can
//! set up its log and its threads between them.

use std::path::PathBuf;

use crate::builder::Builder;
pub use crate::hooks::Hooks;
pub use crate::machine_memory::{LOADED_BYTES, MEMORY_BYTES_MIN};
use crate::node::Node;
use crate::settings::{Environment, Sources};
pub use crate::settings::{
    Expected, Origin, SETTINGS, Setting, Settings, counts_if_empty, read_key, suggestion,
};
pub use crate::start::{Launch, Started, unavailable};

/// The settings that a command line has parsed.
#[derive(Clone, Default)]
pub struct Arguments(Sources);

impl Arguments {
    /// Takes the values of the flag of a setting.
    pub fn flag(&mut self, setting: &str, texts: &[String]) {
        self.0.set_flag(setting, texts);
    }

    /// Takes the values of the variable of a setting.
    pub fn variable(&mut self, setting: &str, texts: &[String]) {
        self.0.set_variable(setting, texts);
    }

    /// Names the configuration file.
    pub fn file(&mut self, path: PathBuf) {
        self.0.choose_file(path);
    }

    /// A builder with the server's ports, whose node takes its shares of the machine, and whose errors name flags.
    ///
    /// These arguments override later calls of its methods.
    #[must_use]
    pub fn builder(mut self) -> Builder {
        self.0.embedding.is_command_line = true;
        self.0.embedding.environment = Environment::of_process();
        Builder::new(self.0).server_ports()
    }
}

/// The member of the cluster that a node runs, with its layout and its methods for operators.
#[must_use]
pub fn member(node: &Node) -> &slipring_node::Node {
    node.member()
}

/// The settings of a builder without validation, for a command that works on the directory of a stopped node.
///
/// # Errors
/// A value or the configuration file cannot be read.
pub fn unchecked_settings(builder: &Builder) -> anyhow::Result<Settings> {
    builder.sources.unchecked_settings()
}
