//! The size of the measurements, and the systems that most parts compare.

use std::time::Duration;

use super::peer::{Packaged, Peer, Redis, Setup, Slipring, Surface};

/// The most rounds and keys of a quick run.
const QUICK_ROUNDS: u32 = 3;
const QUICK_KEYS: u32 = 100_000;

/// The size of the measurements.
#[derive(Clone, Debug)]
pub(super) struct Scale {
    pub(super) rounds: u32,
    /// The time of each load.
    pub(super) time: Duration,
    pub(super) keys: u32,
    /// The binary of Slipring.
    pub(super) binary: String,
    /// The binary of a package, if it is measured too.
    pub(super) package: Option<String>,
}

impl Scale {
    pub(super) fn quick(self) -> Self {
        Self { rounds: self.rounds.min(QUICK_ROUNDS), keys: self.keys.min(QUICK_KEYS), ..self }
    }

    pub(super) fn slipring(&self, setup: Setup, surface: Surface) -> Box<dyn Peer> {
        Box::new(Slipring { setup, surface, program: vec![self.binary.clone()] })
    }

    /// Redis, Slipring, and its package if there is one.
    pub(super) fn with_package(&self, setup: Setup) -> Vec<Box<dyn Peer>> {
        let mut peers = self.with_redis(setup);
        if let Some(binary) = self.package.clone() {
            peers.push(Box::new(Packaged(Slipring {
                setup,
                surface: Surface::Redis,
                program: vec![binary],
            })));
        }
        peers
    }

    /// Redis and Slipring.
    pub(super) fn with_redis(&self, setup: Setup) -> Vec<Box<dyn Peer>> {
        vec![Box::new(Redis::new(setup)), self.slipring(setup, Surface::Redis)]
    }
}
