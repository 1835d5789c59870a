//! Messages, services and descriptors that `cargo xtask fix` makes from the protos.

pub(super) mod registry;

/// The descriptors of everything in [`registry`]: an encoded `FileDescriptorSet`.
pub(crate) const DESCRIPTORS: &[u8] = include_bytes!("generated/registry.bin");
