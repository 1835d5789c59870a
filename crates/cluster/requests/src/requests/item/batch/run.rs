//! Runs the first commands of a batch on a proposal, as far as its limits of time and size allow.

use std::cell::OnceCell;

use slipring_model::Error;
use slipring_replica::Proposal;
use slipring_service::keyspace::BatchLimits;

use super::{BatchItem, JOB_BYTES, RECEIPT_BYTES};
use crate::on_demand::MOMENT;
use crate::requests::transactor::{Progress, ShardTransactor, Site};

impl BatchItem {
    pub(crate) fn run(
        &mut self,
        site: Site<'_>,
        proposal: &mut Proposal<'_>,
        check_time: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Progress, Error> {
        // A short batch never asks for the time.
        let began = OnceCell::new();
        let is_time_over = || {
            let now = site.requests.local.now();
            now.since(*began.get_or_init(|| now)) >= MOMENT
        };
        let needs_receipt = self.state.is_forwarded && !self.state.is_read;
        let limits = BatchLimits {
            reply_bytes: if needs_receipt { RECEIPT_BYTES } else { JOB_BYTES },
            is_time_over: &is_time_over,
        };
        self.held = None;
        self.answered = 0;
        let mut transactor =
            ShardTransactor::new(site, proposal, self.body.name(), check_time, &mut self.state.events);
        self.answered = self.body.run(limits, &mut transactor)?;
        if self.answered == 0 {
            return transactor.deferral.map_or(Ok(Progress::Later), Err);
        }
        self.held = transactor.held;
        Ok(Progress::Done)
    }
}
