//! Messages, services and descriptors that `cargo xtask fix` makes from the protos.

pub(super) mod v3;

/// The descriptors of everything in [`v3`]: an encoded `FileDescriptorSet`.
pub(super) const DESCRIPTORS: &[u8] = include_bytes!("generated/v3.bin");
