//! Sells seats. Each key is an event: its own cell counts the sold seats, and each order has a cell at a subkey.

use serde::{Deserialize, Serialize};
use slipring::prelude::*;

const SEATS: i64 = 10_000;
const PRICE: u32 = 40;

pub(crate) struct Tickets;
pub(crate) static TICKETS: Tickets = Tickets;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Buy { order: String },
    List,
    BuyReduced { order: String },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Sold(Ticket),
    SoldOut,
    Listed(Vec<Ticket>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Ticket {
    order: String,
    seat: i64,
    price: u32,
}

impl Service for Tickets {
    type Request = Request;
    type Response = Reply;

    const NAME: &'static str = "tickets";
    const VERSION: u32 = 2;
    const BUCKET: Option<&'static str> = Some("tickets");
    // No seat may be sold twice, even during a network partition.
    const NEEDS: Consistency = Consistency::Linearizable;

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::List => Access::Read,
            _ => Access::ReadModifyWrite,
        }
    }

    fn footprint(&self, request: &Request) -> Footprint {
        match request {
            Request::Buy { order } | Request::BuyReduced { order } => {
                Footprint::Subkeys(vec![order.clone().into()])
            }
            Request::List => Footprint::All,
        }
    }

    fn execute(&self, _context: &Context, request: Request, cells: &mut Cells<'_>) -> Reply {
        match request {
            Request::Buy { order } => sell(cells, order, PRICE),
            Request::BuyReduced { order } => sell(cells, order, PRICE / 2),
            Request::List => Reply::Listed(cells.all().map(|(_, value)| decode(&value.bytes)).collect()),
        }
    }
}

fn sell(cells: &mut Cells<'_>, order: String, price: u32) -> Reply {
    // A repeated order gets its first ticket, so a client can retry after an unknown outcome.
    if let Some(value) = cells.at(order.as_bytes()) {
        return Reply::Sold(decode(&value.bytes));
    }
    let sold = cells.integer().expect("the key's own cell is a counter").unwrap_or(0);
    if sold >= SEATS {
        return Reply::SoldOut;
    }
    let ticket = Ticket { order: order.clone(), seat: sold + 1, price };
    cells.add(1);
    cells.put_at(order, serde_json::to_vec(&ticket).expect("a ticket has a JSON form"), None);
    Reply::Sold(ticket)
}

fn decode(bytes: &[u8]) -> Ticket {
    serde_json::from_slice(bytes).expect("each subkey holds a ticket")
}
