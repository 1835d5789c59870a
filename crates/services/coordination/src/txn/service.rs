//! The service: the access, the keys and the size of each transaction.

use bytes::Bytes;
use slipring_service::{Access, BuiltIn, Cells, Consistency, Context, Footprint, KeyEvent, Service};

use crate::txn::outcome::{Outcome, Refusal};
use crate::txn::program::Action;
use crate::txn::request::Request;
use crate::txn::{events, write_set};

/// The service for transactions with conditions.
#[derive(Clone, Copy, Debug, Default)]
pub struct TxnService;

/// The service for transactions with conditions, as a static.
pub static TXN: TxnService = TxnService;

impl Service for TxnService {
    type Request = Request;
    type Response = Result<Outcome, Refusal>;

    const NAME: &'static str = "txn";
    const NEEDS: Consistency = Consistency::Linearizable;
    const BUILT_IN: BuiltIn<Request, Self::Response> = BuiltIn { shares: Some("kv"), ..BuiltIn::PLAIN };

    fn access(&self, request: &Request) -> Access {
        let only_reads = request.0.operations().all(|operation| operation.action == Action::Get);
        if only_reads { Access::Read } else { Access::ReadModifyWrite }
    }

    fn footprint(&self, request: &Request) -> Footprint {
        let others = request.other_keys();
        if others.is_empty() { Footprint::Header } else { Footprint::Keys(others) }
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> Self::Response {
        write_set::execute(context, request.0, cells)
    }

    fn response_bytes(&self, response: &Self::Response) -> usize {
        response.as_ref().map_or(0, Outcome::bytes)
    }

    fn events(
        &self,
        key: &Bytes,
        (request, response): (&Request, &Self::Response),
        cells: &mut Cells<'_>,
    ) -> Vec<KeyEvent> {
        response.as_ref().map(|outcome| events::events(key, &request.0, outcome, cells)).unwrap_or_default()
    }
}
