//! The size of the measurements, and the systems that most parts compare.

use std::time::Duration;

use crate::peer::{Peer, Redis, Renamed, Setup, Slipring, Surface};

/// The most rounds and keys of a quick run.
const QUICK_ROUNDS: u32 = 3;
const QUICK_KEYS: u32 = 100_000;

/// The size of the measurements.
#[derive(Clone, Debug)]
pub(crate) struct Scale {
    pub(crate) rounds: u32,
    /// The time of each load.
    pub(crate) time: Duration,
    pub(crate) keys: u32,
    /// The binary of Slipring.
    pub(crate) binary: String,
    /// The binary of a package, if it is measured too.
    pub(crate) package: Option<String>,
}

impl Scale {
    pub(crate) fn quick(self) -> Self {
        Self { rounds: self.rounds.min(QUICK_ROUNDS), keys: self.keys.min(QUICK_KEYS), ..self }
    }

    pub(crate) fn slipring(&self, setup: Setup, surface: Surface) -> Box<dyn Peer> {
        Box::new(Slipring { setup, surface, program: vec![self.binary.clone()] })
    }

    /// Slipring on its Redis port, for a table that has it more than once.
    pub(crate) fn named(&self, name: &'static str, setup: Setup) -> Box<dyn Peer> {
        Box::new(Renamed(
            name,
            Slipring { setup, surface: Surface::Redis, program: vec![self.binary.clone()] },
        ))
    }

    /// Redis, Slipring, and its package if there is one.
    pub(crate) fn with_package(&self, setup: Setup) -> Vec<Box<dyn Peer>> {
        self.beside(Redis::new(setup), setup)
    }

    /// As [`Self::with_package`], with another first system.
    pub(crate) fn beside(&self, first: Redis, setup: Setup) -> Vec<Box<dyn Peer>> {
        let mut peers = vec![Box::new(first), self.slipring(setup, Surface::Redis)];
        if let Some(binary) = self.package.clone() {
            peers.push(Box::new(Renamed(
                "Slipring (package)",
                Slipring { setup, surface: Surface::Redis, program: vec![binary] },
            )));
        }
        peers
    }

    /// Redis and Slipring.
    pub(crate) fn with_redis(&self, setup: Setup) -> Vec<Box<dyn Peer>> {
        vec![Box::new(Redis::new(setup)), self.slipring(setup, Surface::Redis)]
    }
}
