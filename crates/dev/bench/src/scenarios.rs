//! The work of rows that are more than one command on random keys. Each scenario gets a fresh server, and returns figures.

pub(crate) mod applications;
pub(crate) mod archive;
pub(crate) mod blobs;
pub(crate) mod bounds;
pub(crate) mod distant_backups;
pub(crate) mod embedded;
pub(crate) mod entities;
pub(crate) mod export;
pub(crate) mod footprint;
pub(crate) mod growth;
pub(crate) mod hit_rates;
pub(crate) mod idle;
pub(crate) mod instructions;
pub(crate) mod lag;
pub(crate) mod large_keys;
pub(crate) mod moving;
mod pipeline;
pub(crate) mod plain;
pub(crate) mod purge;
pub(crate) mod queues;
pub(crate) mod repair;
pub(crate) mod rewind;
pub(crate) mod scale_out;
pub(crate) mod sweep;
pub(crate) mod transfer;
pub(crate) mod zones;
