//! The waits of a client that uses small keys while a large key causes work.

use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::client::Client;
use crate::load::Done;
use crate::peer::{Server, wait_until};

/// So many keys reach almost all partitions.
const KEYS: u32 = 1000;
/// The pause after each request. It leaves the processors to the server, and can hide as much of a delay.
const PAUSE: Duration = Duration::from_micros(200);
/// The figures of each event, in milliseconds: the longest wait, the p99.9 of the waits, and the time of the event itself.
pub(super) const FIGURES: usize = 3;

/// A client with one request at a time.
pub(super) struct Bystander<'s> {
    server: &'s Server<'s>,
    client: Client,
    /// [`FIGURES`] for each event, all with its name.
    pub(super) figures: Vec<(String, f64)>,
}

impl<'s> Bystander<'s> {
    /// Connects, and writes the small keys.
    pub(super) fn open(server: &'s Server<'s>) -> Result<Self> {
        let mut client = Client::open(&server.endpoint)?;
        (0..KEYS).try_for_each(|key| ask(&mut client, &["SET", &format!("small:{key}"), "value"]))?;
        Ok(Self { server, client, figures: Vec::new() })
    }

    /// Sends requests during an event, and for some time after it.
    pub(super) fn watch(
        &mut self,
        name: &str,
        after: Duration,
        event: impl FnOnce() -> Result<()> + Send,
    ) -> Result<()> {
        self.server.processes.wait_until_quiet()?;
        let mut done = Done::default();
        let took = std::thread::scope(|scope| {
            let event = scope.spawn(|| {
                let began = Instant::now();
                let took = event().map(|()| began.elapsed());
                std::thread::sleep(after);
                took
            });
            while !event.is_finished() {
                let (key, began) = (format!("small:{}", fastrand::u32(..KEYS)), Instant::now());
                let line: &[&str] = if fastrand::bool() { &["GET", &key] } else { &["SET", &key, "value"] };
                ask(&mut self.client, line)?;
                done.latencies.push(began.elapsed());
                std::thread::sleep(PAUSE);
            }
            event.join().unwrap_or_else(|panic| resume_unwind(panic))
        });
        let took_us = took.with_context(|| name.to_owned())?.as_secs_f64() * 1e6;
        done.latencies.sort_unstable();
        let figures: [f64; FIGURES] = [done.latency_us(1.0), done.latency_us(0.999), took_us];
        self.figures.extend(figures.map(|us| (name.to_owned(), us / 1e3)));
        Ok(())
    }
}

/// Repeats a request after an error, so that a refusal counts as a wait.
fn ask(client: &mut Client, line: &[&str]) -> Result<()> {
    wait_until(|| client.ask(line).map(|_| true))
}
