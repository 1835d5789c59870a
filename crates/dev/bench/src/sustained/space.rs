//! The space on the disk while clients overwrite keys at full speed.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::loads::fill;
use crate::comparison::{Comparison, Round, run_all};
use crate::load::{Length, Load};
use crate::peer::{Redis, Server, Setup, Surface, disk_bytes};
use crate::protocol::{KEY_BYTES, Operation, VALUE_BYTES};
use crate::sample::Spread;
use crate::scale::Scale;
use crate::table::{cells, figures, table};

const INTERVAL: Duration = Duration::from_millis(50);
/// The load is so many times as long as the others.
const LENGTH_FACTOR: u32 = 3;
const HEAD: &str =
    "| keys | live data, MB | system | peak (goal 3) | median | writes a second |\n|--:|--:|---|--:|--:|--:|";

/// Returns the table. The highest peaks come first.
pub(super) fn measure(scale: &Scale) -> Result<String> {
    let (sizes, time) = ([scale.keys / 10, scale.keys, scale.keys * 10], scale.time * LENGTH_FACTOR);
    let compare = |keys| Comparison {
        name: "space",
        title: "",
        loads: Vec::new(),
        peers: vec![Box::new(Redis::valkey(Setup::Disk)), scale.slipring(Setup::Disk, Surface::Redis)],
        rounds: scale.rounds,
        work: Box::new(move |server| overwrite(server, keys, time)),
    };
    let mut lines = Vec::new();
    for (results, keys) in run_all(sizes.map(compare).into())?.iter().zip(sizes) {
        for (system, rounds) in &results.systems {
            let spreads = || (0..3).filter_map(|index| Spread::of(figures(rounds, index)));
            let line = format!("| {keys} | {:.0} | {system} |{}", live_bytes(keys) / 1e6, cells(spreads()));
            lines.extend(spreads().next().map(|peak| (peak.median, line)));
        }
    }
    Ok(table(HEAD, lines))
}

fn live_bytes(keys: u32) -> f64 {
    f64::from(keys) * (KEY_BYTES + VALUE_BYTES) as f64
}

fn overwrite(server: &mut Server<'_>, keys: u32, time: Duration) -> Result<Round> {
    let (empty, mut clients, folder) = (server.disk_bytes(), server.clients(keys)?, server.folder());
    fill(&mut clients)?;
    let (began, mut ratios) = (Instant::now(), Vec::new());
    let done = std::thread::scope(|scope| {
        scope.spawn(|| {
            while began.elapsed() < time {
                ratios.push(disk_bytes(folder).saturating_sub(empty) as f64 / live_bytes(keys));
                std::thread::sleep(INTERVAL);
            }
        });
        clients.run(Load { operation: Operation::Set, pipeline: 16, length: Length::For(time) })
    })?;
    let spread = Spread::of(ratios).into_iter().flat_map(|spread| [spread.max, spread.median]);
    let figures =
        spread.chain([done.operations as f64 / done.seconds]).map(|figure| (String::new(), figure)).collect();
    Ok(Round { samples: Vec::new(), figures })
}
