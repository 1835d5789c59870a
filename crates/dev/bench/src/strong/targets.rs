//! The goals of strong buckets, beside the measured figures.

use super::parts::{IDLE_ALL, IDLE_BUSIEST, MEMORY_PER_KEY};
use crate::comparison::{Results, Round};
use crate::sample::Spread;

const HEAD: &str = "
The figures that have a goal. Those furthest from it come first:

| figure | system | divided by | goal | measured |
|---|---|---|--:|--:|
";

/// A part, one of its figures, and the goal for that.
const GOALS: [(&str, Figure, Goal); 7] = [
    ("etcd", Figure::ProcessorTime, Goal::AtMost(0.15)),
    ("etcd", Figure::P99, Goal::Below(1.0)),
    ("redis", Figure::ProcessorTime, Goal::AtMost(1.5)),
    ("queues", Figure::Throughput, Goal::AtLeast(1.0)),
    ("idle", Figure::Absolute(IDLE_ALL), Goal::Below(3.0)),
    ("idle", Figure::Absolute(IDLE_BUSIEST), Goal::Below(3.0)),
    ("memory", Figure::Relative(MEMORY_PER_KEY), Goal::AtMost(1.5)),
];

/// All but `Absolute` are divided by the figure of the first system in the same round.
#[derive(Clone, Copy)]
enum Figure {
    ProcessorTime,
    P99,
    Throughput,
    Relative(&'static str),
    Absolute(&'static str),
}

#[derive(Clone, Copy)]
enum Goal {
    AtMost(f64),
    Below(f64),
    AtLeast(f64),
}

/// The table of all goals that were measured, in Markdown.
pub(super) fn markdown(results: &[Results]) -> String {
    let mut lines = Vec::new();
    for (name, figure, goal) in GOALS {
        for part in results.iter().filter(|part| part.name == name) {
            lines.extend(rows(part, figure, goal));
        }
    }
    lines.sort_by(|a, b| b.0.total_cmp(&a.0));
    let table: String = lines.into_iter().map(|(_, line)| line).collect();
    let notes: String =
        results.iter().flat_map(|part| &part.notes).map(|note| format!("\n- {note}\n")).collect();
    format!("{HEAD}{table}{notes}")
}

/// The lines of one goal, each with its distance from the goal.
fn rows(part: &Results, figure: Figure, goal: Goal) -> Vec<(f64, String)> {
    // A note means that the other system is missing. Slipring must not be divided by itself then.
    let (Some(((peer, theirs), ours)), []) = (part.systems.split_first(), part.notes.as_slice()) else {
        return Vec::new();
    };
    let is_absolute = matches!(figure, Figure::Absolute(_));
    let mut rows = Vec::new();
    for (load, name) in figure.names(&part.loads).into_iter().enumerate() {
        for (system, rounds) in ours {
            let value = |(own, other)| {
                Some(figure.of(own, load)? / if is_absolute { 1.0 } else { figure.of(other, load)? })
            };
            let Some(spread) = Spread::of(rounds.iter().zip(theirs).filter_map(value)) else { continue };
            let (text, is_met, distance) = goal.judge(spread.median);
            let (peer, met) = (if is_absolute { "" } else { peer }, if is_met { "met: " } else { "" });
            rows.push((distance, format!("| {name} | {system} | {peer} | {text} | {met}{spread} |\n")));
        }
    }
    rows
}

impl Figure {
    /// The name of the figure for each load, or its only name.
    fn names(self, loads: &[String]) -> Vec<String> {
        let unit = match self {
            Self::ProcessorTime => "processor time",
            Self::P99 => "p99 latency",
            Self::Throughput => "throughput",
            Self::Relative(name) => return vec![name.to_owned()],
            Self::Absolute(name) => return vec![format!("idle: {name}")],
        };
        loads.iter().map(|load| format!("{load}: {unit}")).collect()
    }

    fn of(self, round: &Round, load: usize) -> Option<f64> {
        let sample = round.samples.get(load);
        match self {
            Self::ProcessorTime => Some(sample?.cpu_us),
            Self::P99 => sample?.latencies_us.map(|[_, p99, _]| p99),
            Self::Throughput => Some(sample?.per_second),
            Self::Relative(name) | Self::Absolute(name) => {
                round.figures.iter().find(|(one, _)| one == name).map(|(_, value)| *value)
            }
        }
    }
}

impl Goal {
    /// The text of the goal, whether a value meets it, and the factor by which the value is worse.
    fn judge(self, value: f64) -> (String, bool, f64) {
        match self {
            Self::AtMost(limit) => (format!("at most {limit}"), value <= limit, value / limit),
            Self::Below(limit) => (format!("below {limit}"), value < limit, value / limit),
            Self::AtLeast(limit) => (format!("at least {limit}"), value >= limit, limit / value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;

    /// One round on two systems, in which each figure of a system has the same value.
    fn part(name: &'static str, theirs: f64, ours: f64) -> Results {
        let round = |value| Round {
            samples: vec![Sample { per_second: value, cpu_us: value, latencies_us: Some([0.0, value, 0.0]) }],
            figures: vec![(IDLE_ALL.to_owned(), value)],
        };
        let systems = vec![("A 1".to_owned(), vec![round(theirs)]), ("B 2".to_owned(), vec![round(ours)])];
        Results { name, title: "", loads: vec!["SET".to_owned()], systems, notes: Vec::new() }
    }

    #[test]
    fn the_figure_furthest_from_its_goal_comes_first() {
        let text = markdown(&[part("etcd", 10.0, 3.0), part("queues", 10.0, 2.5), part("idle", 0.5, 2.0)]);
        assert_eq!(
            text.lines().skip(5).collect::<Vec<_>>(),
            [
                "| SET: throughput | B 2 | A 1 | at least 1 | 0.25 |",
                "| SET: processor time | B 2 | A 1 | at most 0.15 | 0.30 |",
                "| idle: percent of one processor, all three nodes | B 2 |  | below 3 | met: 2.00 |",
                "| SET: p99 latency | B 2 | A 1 | below 1 | met: 0.30 |",
            ]
        );
    }

    #[test]
    fn missing_peer_gives_a_note_and_no_ratio() {
        let results = Results { notes: vec!["etcd was not measured".to_owned()], ..part("etcd", 10.0, 1.0) };
        assert_eq!(markdown(&[results]), format!("{HEAD}\n- etcd was not measured\n"));
    }
}
