//! Messages, services and descriptors that `cargo xtask fix` makes from the protos.

pub(super) mod v1;

/// The descriptors of everything in [`v1`]: an encoded `FileDescriptorSet`.
pub(super) const DESCRIPTORS: &[u8] = include_bytes!("generated/v1.bin");
