//! The auction house in simulated clusters with random faults: no accepted bid is lost, and auctions close.

use auctions::{Auction, Command};
use slipring::entity::{EntityRequest, EntityResponse, EntityService};
use slipring::prelude::*;
use slipring_sim::{Answer, Exchange, RequestOf, Rng, Scenario, Simulation};

const LOTS: u32 = 16;

struct House;

impl Scenario for House {
    type Service = EntityService<Auction>;

    fn service(&self) -> &'static Self::Service {
        EntityService::get()
    }

    fn request(&self, rng: &mut Rng) -> (Bytes, RequestOf<Self>) {
        let command = if rng.bool() {
            Command::Open(rng.u32(1..3))
        } else {
            Command::Bid("ada".to_owned(), rng.u64(..1_000))
        };
        (rng.u32(..LOTS).to_string().into(), EntityRequest::Write(command))
    }

    fn last_requests(&self) -> Vec<(Bytes, RequestOf<Self>)> {
        (0..LOTS).map(|lot| (lot.to_string().into(), EntityRequest::Read(()))).collect()
    }

    fn check(&self, history: &[Exchange<Self::Service>]) -> Result<(), String> {
        let mut has_closed = false;
        for read in history {
            let Some((_, Answer::Done(EntityResponse::Answer(auction)))) = &read.answer else { continue };
            has_closed |= auction.is_closed;
            let best = auction.best.as_ref().map(|(_, amount)| *amount);
            for bid in history.iter().filter(|bid| bid.key == read.key) {
                if let EntityRequest::Write(Command::Bid(_, amount)) = bid.request
                    && let Some((at_ms, Answer::Done(EntityResponse::Reply(Ok(()))))) = bid.answer
                    && at_ms < read.asked_ms
                    && best < Some(amount)
                {
                    return Err(format!("the bid of {amount} on {:?} is lost: {auction:?}", read.key));
                }
            }
        }
        if has_closed { Ok(()) } else { Err("no auction has closed".to_owned()) }
    }
}

#[test]
fn auctions_close_with_their_best_bid() {
    Simulation::of(House).bucket(BucketPolicy::strong()).seeds(0..10).run();
}
