//! Runs a request on its cells: on the only copy, in a batch, in a transaction, after a quorum read, and on the leader of a shard.
//!
//! Invariant: a request that fails has withdrawn its changes. Its response counts before these are stored, so a lack of memory
//! rejects it without effect.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use slipring_clients::{ClientMemory, Clients, Held, Reservation, counted};
use slipring_model::{BucketId, Error, ErrorKind, EventClass, limits};
use slipring_peering::Peering;
use slipring_replica::View;
use slipring_service::{Access, Cells, Context, Service};

use super::events::{Events, events_of};
use crate::failure::with_service;

const LARGE_RESPONSE_BYTES: usize = 32 * 1024;

/// Runs the requests for one bucket.
pub(crate) struct CellRunner<'r> {
    pub(crate) peering: &'r Peering,
    pub(crate) view: &'r View,
    pub(crate) bucket: BucketId,
    /// Absent if the caller stores no changes.
    pub(crate) changes: Option<&'r ChangeMemory<'r>>,
    /// The memory for responses. Absent if the caller already holds that of the whole cell.
    pub(crate) responses: Option<&'r ClientMemory>,
}

/// The results of the last run of a request. They stay in their place, because each layer would copy a returned response.
pub(crate) struct Output<R> {
    pub(crate) response: Option<R>,
    /// Absent unless clients receive events.
    pub(crate) events: Option<Events>,
    /// The memory of a response that was made on this node.
    pub(super) held: Option<Held>,
    pub(super) counting: Counting,
}

/// The bytes of a response that count in the memory of clients.
#[derive(Clone, Copy)]
pub(crate) enum Counting {
    /// It is one of very many.
    All,
    /// It waits for its client.
    BeyondSmall,
    /// Its client counts it at once. But other threads must not make their own copies of a large value in the meantime.
    IfLarge,
}

impl CellRunner<'_> {
    /// `name` is that of the header of the request's key.
    #[inline(always)]
    pub(crate) fn run<S: Service>(
        &self,
        service: &'static S,
        name: &Bytes,
        request: &S::Request,
        context: &Context,
        cells: &mut Cells<'_>,
        output: &mut Output<S::Response>,
    ) -> Result<(), Error> {
        if let Some(changes) = self.changes {
            changes.prepare(contain(S::NAME, || (S::BUILT_IN.expanded_bytes)(request))?)?;
        }
        let execute = || {
            cells.follow(service);
            if const { S::HAS_ALARMS } {
                cells.expect_envelope(name, S::HAS_STATE_IN_PIECES);
            }
            let access = match service.access(request) {
                Access::BlindWrite if S::BUILT_IN.reads_in_blind_writes => Access::ReadModifyWrite,
                access => access,
            };
            cells
                .guarded(access, |cells| {
                    output.response = Some(service.execute(context, request.clone(), cells))
                })
                .map_err(|error| with_service(error, S::NAME))?;
            let selected = self.view.layout.key_events();
            if selected.are_on()
                && (access != Access::Read || selected.has(EventClass::Missing))
                && let Some(response) = &output.response
            {
                output.events = Some(events_of(service, (self.bucket, name), (request, response), cells));
                cells.check_changes(access).map_err(|error| with_service(error, S::NAME))?;
            }
            Ok(())
        };
        contain(S::NAME, execute).flatten().inspect_err(|_| cells.withdraw())?;
        if let Some(changes) = self.changes {
            // If the clocks of the nodes disagree, none of them may decide when a value expires. A shard has its own clock.
            if cells.sets_expiry() && !cells.is_strong() {
                self.peering.time.check_agreed().inspect_err(|_| cells.withdraw())?;
            }
            changes.add(cells)?;
        }
        if let Some(memory) = self.responses {
            output.hold(service, memory).inspect_err(|_| cells.withdraw())?;
        }
        Ok(())
    }
}

impl<R> Output<R> {
    #[inline(always)]
    pub(crate) fn new(counting: Counting) -> Self {
        Self { response: None, events: None, held: None, counting }
    }

    /// Holds the memory for the response, or drops the response.
    #[inline(always)]
    pub(super) fn hold(
        &mut self,
        service: &impl Service<Response = R>,
        memory: &ClientMemory,
    ) -> Result<(), Error> {
        self.held = None;
        let bytes = self.response.as_ref().map_or(0, |response| hint(|| service.response_bytes(response)));
        let bytes = match self.counting {
            Counting::IfLarge if bytes < LARGE_RESPONSE_BYTES => 0,
            Counting::IfLarge | Counting::All => bytes,
            Counting::BeyondSmall => counted(bytes),
        };
        if bytes > 0 {
            self.held = Some(memory.hold(bytes).inspect_err(|_| self.response = None)?);
        }
        Ok(())
    }
}

/// A written value is copied into its record, and into the batch for the store.
const COPIES_OF_VALUE: usize = 2;

/// The memory of written values. A short command, such as `APPEND`, can write a large one.
pub(crate) struct ChangeMemory<'r> {
    reservation: Reservation<'r>,
    bytes: Cell<usize>,
}

impl<'r> ChangeMemory<'r> {
    /// The memory for one request or transaction. The caller keeps it until the changes are stored.
    #[inline]
    pub(crate) fn new(clients: &'r Clients) -> Self {
        Self { reservation: Reservation::new(Some(clients.budget.execution())), bytes: Cell::new(0) }
    }

    /// Holds the memory for a value that the next request is about to build.
    #[inline(always)]
    fn prepare(&self, value_bytes: usize) -> Result<(), Error> {
        if value_bytes == 0 {
            return Ok(());
        }
        let bytes = limits::TRANSACTION_BYTES_MAX.min(self.bytes.get().saturating_add(value_bytes));
        self.reservation.resize(COPIES_OF_VALUE * bytes)
    }

    /// Adds the changes of one request, or withdraws them.
    #[inline(always)]
    fn add(&self, cells: &mut Cells<'_>) -> Result<(), Error> {
        // Beyond this limit, a transaction fails, or has replaced its own changes.
        self.bytes.set(limits::TRANSACTION_BYTES_MAX.min(self.bytes.get() + cells.written_bytes()));
        self.reservation.resize(COPIES_OF_VALUE * self.bytes.get()).inspect_err(|_| cells.withdraw())
    }
}

/// Runs a service. If it panics, only its request fails.
///
/// # Errors
/// `Internal`: it has panicked.
#[inline(always)]
pub fn contain<R>(service: &str, run: impl FnOnce() -> R) -> Result<R, Error> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|payload| panicked(service, payload))
}

/// Asks a service for a detail that its request can do without. If it panics, the default counts.
#[inline(always)]
pub(crate) fn hint<R: Default>(ask: impl FnOnce() -> R) -> R {
    catch_unwind(AssertUnwindSafe(ask)).unwrap_or_default()
}

/// Encodes or decodes a message of a service. Its types may have their own code for serde, which may panic.
#[inline(always)]
pub(crate) fn transcode<R>(service: &str, run: impl FnOnce() -> Result<R, Error>) -> Result<R, Error> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(panicked_in_serde(service)))
}

#[cold]
fn panicked_in_serde(service: &str) -> Error {
    let message = format!("the service \"{service}\" panicked while it encoded or decoded a message");
    Error::new(ErrorKind::Internal, message)
}

#[cold]
fn panicked(service: &str, payload: Box<dyn Any + Send>) -> Error {
    // A read outside of the footprint unwinds with its error.
    if let Ok(error) = payload.downcast() {
        return with_service(*error, service);
    }
    let message = format!(
        "the service \"{service}\" panicked, and nothing was changed; the log of the node has the panic's message"
    );
    Error::new(ErrorKind::Internal, message)
}
