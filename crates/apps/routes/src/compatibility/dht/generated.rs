//! Messages, services and descriptors that `cargo xtask fix` makes from the protos.

pub(super) mod dht;

/// The descriptors of everything in [`dht`]: an encoded `FileDescriptorSet`.
pub(crate) const DESCRIPTORS: &[u8] = include_bytes!("generated/dht.bin");
