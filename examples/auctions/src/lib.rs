//! An auction house. Each key is one auction, which closes by itself.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring::prelude::*;

/// The state of one auction.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Auction {
    /// Whether it has ended.
    pub is_closed: bool,
    /// The best bidder, and the amount.
    pub best: Option<(String, u64)>,
}

/// A change of an auction. Repeating one does no harm, so a client can retry after an unknown outcome.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Opens it for this many seconds.
    Open(u32),
    /// Offers an amount in the name of a bidder.
    Bid(String, u64),
}

impl Entity for Auction {
    const NAME: &'static str = "auctions";
    type Query = ();
    type Answer = Auction;
    type Command = Command;
    type Reply = Result<(), String>;

    fn read(&self, (): ()) -> Auction {
        self.clone()
    }

    fn write(&mut self, command: Command, context: &mut EntityContext) -> Result<(), String> {
        match command {
            Command::Open(_) if self.is_closed || context.alarm().is_some() => {}
            Command::Open(seconds) => context.wake_at(context.now() + Duration::from_secs(seconds.into())),
            Command::Bid(bidder, amount) if self.best == Some((bidder.clone(), amount)) => {}
            Command::Bid(bidder, amount) => {
                if context.alarm().is_none_or(|end| end <= context.now()) {
                    return Err("the auction is not open".to_owned());
                }
                if self.best.as_ref().is_some_and(|(_, best)| *best >= amount) {
                    return Err("another bid is at least as high".to_owned());
                }
                self.best = Some((bidder, amount));
            }
        }
        Ok(())
    }

    fn wake(&mut self, context: &mut EntityContext) {
        self.is_closed = true;
        let lot = String::from_utf8_lossy(context.key());
        let result = match &self.best {
            Some((bidder, amount)) => format!("{lot} goes to {bidder} for {amount}"),
            None => format!("{lot} is not sold"),
        };
        context.enqueue("results", result);
    }
}
