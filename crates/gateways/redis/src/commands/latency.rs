//! LATENCY: commands that took longer than a threshold, and histograms of all durations.

use std::collections::BTreeSet;

use slipring_formats::resp::Command;

use super::row::{Row, family, row};
use super::{argument, help_row, shown, word};
use crate::server::latency::{Event, Sample};
use crate::session::Handler::Now;
use crate::session::Session;
use crate::spec::Spec;
use crate::spec::flags::{ALL_NODES, ALL_SUCCEEDED, MANAGES, SPECIAL_RESPONSE, VARYING};

pub(super) const ROWS: &[Row] = &[family("latency", LATENCY, ("2.8.13", "Shows how long commands take."))];

const LATENCY: &[Row] = &[
    row("doctor", "", TELLS, Now(doctor), ("2.8.13", "Describes the latency events in words.")),
    row("graph", "event", TELLS, Now(graph), ("2.8.13", "Draws the samples of an event.")),
    help_row(0, "2.8.13"),
    row(
        "histogram",
        "[command...]",
        TELLS,
        Now(histogram),
        ("7.0.0", "Returns histograms of the durations of commands."),
    ),
    row("history", "event", TELLS, Now(history), ("2.8.13", "Returns the samples of an event.")),
    row("latest", "", TELLS, Now(latest), ("2.8.13", "Returns the latest sample of each event.")),
    row(
        "reset",
        "[event...]",
        MANAGES | ALL_NODES | ALL_SUCCEEDED,
        Now(reset),
        ("2.8.13", "Removes events. Returns their number."),
    ),
];

const TELLS: u64 = MANAGES | ALL_NODES | SPECIAL_RESPONSE | VARYING;
/// The height of a graph in lines.
const LINES: u64 = 8;

fn latest(session: &mut Session, _command: &Command) {
    let events = session.server.events.all();
    session.writer.array(events.len());
    for (name, event) in events {
        let last = event.samples.back().copied().unwrap_or(Sample { at: 0, ms: 0 });
        session.writer.array(4);
        session.writer.bulk(name.as_bytes());
        [last.at, last.ms, event.ms_max].iter().for_each(|number| session.writer.integer(*number as i64));
    }
}

fn history(session: &mut Session, command: &Command) {
    let samples = session.server.events.named(&word(command, 2)).unwrap_or_default().samples;
    session.writer.array(samples.len());
    for sample in samples {
        session.writer.array(2);
        session.writer.integer(sample.at as i64);
        session.writer.integer(sample.ms as i64);
    }
}

fn reset(session: &mut Session, command: &Command) {
    let names: Vec<_> = (2..command.len()).map(|at| word(command, at)).collect();
    let count = session.server.events.forget(&names);
    session.writer.integer(count as i64);
}

fn graph(session: &mut Session, command: &Command) {
    match session.server.events.named(&word(command, 2)) {
        Some(event) => session.writer.verbatim(&drawing(&word(command, 2), &event)),
        None => {
            let name = argument(command, 2);
            let parts = [b"ERR No samples available for event '", shown(&name), b"'"];
            session.writer.error(parts.concat());
        }
    }
}

/// Draws a column for each sample, oldest first.
fn drawing(name: &str, event: &Event) -> String {
    let highest = event.samples.iter().map(|sample| sample.ms).max().unwrap_or(0).max(1);
    let lowest = event.samples.iter().map(|sample| sample.ms).min().unwrap_or(0);
    let mut text =
        format!("{name} - high {highest} ms, low {lowest} ms (all time high {} ms)\n", event.ms_max);
    for line in (1..=LINES).rev() {
        let is_filled = |sample: &Sample| sample.ms * LINES >= highest * line || line == 1;
        text.extend(event.samples.iter().map(|sample| if is_filled(sample) { '#' } else { ' ' }));
        text.push('\n');
    }
    text
}

fn doctor(session: &mut Session, _command: &Command) {
    let events = session.server.events.all();
    let is_watching = session.server.settings.latency_ms.load(std::sync::atomic::Ordering::Relaxed) > 0;
    let mut text = match (is_watching, events.is_empty()) {
        (false, true) => {
            "Latency events are disabled. Enable them with `CONFIG SET latency-monitor-threshold MILLISECONDS`.\n"
        }
        (true, true) => "No command has taken longer than the threshold.\n",
        _ => "These events took longer than the threshold. SLOWLOG GET shows the commands.\n",
    }
    .to_owned();
    for (name, event) in events {
        let (count, sum) = (event.samples.len(), event.samples.iter().map(|sample| sample.ms).sum::<u64>());
        let average = sum / (count as u64).max(1);
        text.push_str(&format!(
            "{name}: in {count} seconds, {average} ms on average, {} ms at most\n",
            event.ms_max
        ));
    }
    session.writer.verbatim(&text);
}

/// Lists histograms of all commands with calls. A command with subcommands is represented by them.
fn histogram(session: &mut Session, command: &Command) {
    let catalogue = session.server.catalogue;
    let asked: Vec<&Spec> = match command.len() {
        2 => catalogue.all().iter().collect(),
        _ => command.iter().skip(2).filter_map(|name| catalogue.named(name)).collect(),
    };
    // A command that is named again gets no second entry, so the table bounds the reply.
    let mut seen = BTreeSet::new();
    let summaries = asked
        .into_iter()
        .filter(|spec| seen.insert(spec.id))
        .flat_map(Spec::with_subcommands)
        .map(|spec| (spec, session.server.stats.of(spec.id)));
    let called: Vec<_> = summaries.filter(|(_, summary)| summary.calls > 0).collect();
    let writer = &mut session.writer;
    writer.map(called.len());
    for (spec, summary) in called {
        writer.bulk(spec.name.as_bytes());
        writer.map(2);
        writer.bulk(b"calls");
        writer.integer(summary.calls as i64);
        writer.bulk(b"histogram_usec");
        writer.map(summary.histogram.len());
        for (micros, calls) in summary.histogram {
            writer.integer(micros as i64);
            writer.integer(calls as i64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drawing_has_a_column_for_each_sample() {
        let samples =
            [1, 8, 4].iter().enumerate().map(|(at, ms)| Sample { at: at as u64, ms: *ms }).collect();
        let text = drawing("command", &Event { samples, ms_max: 9 });
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[0], "command - high 8 ms, low 1 ms (all time high 9 ms)");
        assert_eq!((lines[1], lines[5], lines[8]), (" # ", " ##", "###"));
    }
}
