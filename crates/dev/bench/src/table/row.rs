//! A row of the table, and the group that gives it a setup, peers and a size.

use std::time::Duration;

use anyhow::Result;

use crate::figures::Figures;
use crate::load::CONNECTIONS;
use crate::measure::{Shape, fill, timed_load};
use crate::protocol::Operation;
use crate::setup::{Setup, Size};
use crate::system::{Peer, Server};

pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) about: &'static str,
    pub(crate) setup: Setup,
    /// The peers that can run the row. The first is the default.
    pub(crate) peers: &'static [Peer],
    pub(crate) size: Size,
    pub(crate) rounds: u16,
    pub(crate) is_long: bool,
    /// One turn on a system that has just started.
    pub(crate) work: Box<dyn Fn(&mut Server, Size) -> Result<Figures>>,
}

impl Row {
    pub(super) fn is_selected_by(&self, name: &str) -> bool {
        let Some(rest) = self.name.strip_prefix(name) else { return false };
        rest.is_empty() || rest.starts_with('/') || (name.contains('/') && rest.starts_with('-'))
    }
}

pub(super) struct Table(pub(super) Vec<Row>);

impl Table {
    pub(super) fn add(
        &mut self,
        group: Group,
        name: &str,
        about: &'static str,
        work: impl Fn(&mut Server, Size) -> Result<Figures> + 'static,
    ) {
        let Group { setup, peers, size, rounds, is_long, .. } = group;
        let name = format!("{}/{name}", group.name);
        self.0.push(Row { name, about, setup, peers, size, rounds, is_long, work: Box::new(work) });
    }

    /// Adds a row for each shape. It runs `prefill` once for each key, and then measures `operation` on random keys.
    pub(super) fn load(&mut self, group: Group, prefill: Operation, operation: Operation, shapes: &[Shape]) {
        for &shape in shapes {
            self.add(group, &load_name(operation.name(), shape), operation.command(), move |server, size| {
                fill(server, prefill, CONNECTIONS, size.keys)?;
                timed_load(server, operation, shape, size)
            });
        }
    }
}

pub(super) fn load_name(command: &str, shape: Shape) -> String {
    format!("{}-{}x{}", command.to_lowercase(), shape.connections, shape.pipeline)
}

/// What the rows of a group share.
#[derive(Clone, Copy)]
pub(super) struct Group {
    name: &'static str,
    setup: Setup,
    pub(super) peers: &'static [Peer],
    size: Size,
    pub(super) rounds: u16,
    is_long: bool,
}

impl Group {
    pub(super) fn new(name: &'static str, setup: Setup) -> Self {
        // A cluster takes some seconds of each turn to form.
        let rounds = if setup.nodes == 1 { 3 } else { 2 };
        let size = Size { keys: 100_000, time: Duration::from_secs(5) };
        Self { name, setup, peers: &[], size, rounds, is_long: false }
    }

    pub(super) fn on(self, setup: Setup) -> Self {
        Self { setup, ..self }
    }

    pub(super) fn peers(self, peers: &'static [Peer]) -> Self {
        Self { peers, ..self }
    }

    pub(super) fn keys(self, keys: u32) -> Self {
        Self { size: Size { keys, ..self.size }, ..self }
    }

    pub(super) fn seconds(self, seconds: u64) -> Self {
        self.time(Duration::from_secs(seconds))
    }

    pub(super) fn time(self, time: Duration) -> Self {
        Self { size: Size { time, ..self.size }, ..self }
    }

    pub(super) fn rounds(self, rounds: u16) -> Self {
        Self { rounds, ..self }
    }

    /// Long rows have one round with loads of 10 s.
    pub(super) fn long(self) -> Self {
        Self { is_long: true, ..self.seconds(10).rounds(1) }
    }
}
