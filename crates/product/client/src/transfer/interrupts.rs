//! SIGINT and SIGTERM during an import or a live export: one of them ends the following, and any other ends the process with a message.

use std::sync::Arc;

use crate::output::note;
use futures::future::select;
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};

/// The phases of a transfer. Their descriptions are those of an import.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The buckets are unchanged.
    Checking,
    /// The buckets have a part of the data.
    Writing,
    /// A signal begins the next phase.
    Following,
    /// The import copies the last changes.
    Finishing,
    /// The buckets have all data.
    Comparing,
}

/// The current phase.
#[derive(Clone)]
pub(crate) struct Interrupts(Arc<Mutex<Phase>>);

impl Phase {
    /// The state of the buckets if the import ends now.
    pub(crate) fn consequence(self) -> &'static str {
        match self {
            Self::Checking => "nothing was imported",
            Self::Comparing => "the data was copied, but not compared",
            Self::Following | Self::Finishing => {
                "the cluster keeps its copy, which may lack the last changes"
            }
            Self::Writing => {
                "THE IMPORT IS INCOMPLETE; repeat it with --replace, or with --merge if it had that option"
            }
        }
    }
}

impl Interrupts {
    /// `consequence` tells the state of the data if the process ends in a phase.
    pub(crate) fn listen(consequence: fn(Phase) -> &'static str) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let (mut interrupt, mut terminate) = {
            let _context = runtime.enter();
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
        };
        let interrupts = Self(Arc::new(Mutex::new(Phase::Checking)));
        let shared = interrupts.clone();
        std::thread::spawn(move || {
            loop {
                runtime.block_on(select(Box::pin(interrupt.recv()), Box::pin(terminate.recv())));
                let mut phase = shared.0.lock();
                if *phase != Phase::Following {
                    note!("\nslipring: interrupted; {}", consequence(*phase));
                    std::process::exit(1);
                }
                *phase = Phase::Finishing;
            }
        });
        Ok(interrupts)
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.0.lock()
    }

    pub(crate) fn enter(&self, phase: Phase) {
        *self.0.lock() = phase;
    }
}
