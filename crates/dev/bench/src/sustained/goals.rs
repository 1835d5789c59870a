//! The processor time of `SET` and `GET` as a ratio to Valkey, beside its goal.

use anyhow::Result;

use super::loads;
use crate::comparison::{Comparison, Results, Round, run_all};
use crate::generator;
use crate::peer::{Redis, Server, Setup};
use crate::scale::Scale;
use crate::table::{cells, table};

/// The systems, and the goal for each load: `GET` without and with pipelines, and then `SET`.
const SETUPS: [(&str, Setup, [f64; 4]); 3] = [
    ("one node, `cache`", Setup::Cache, [0.95, 0.8, 0.95, 0.8]),
    ("one node, `default`", Setup::Disk, [0.95, 0.8, 0.95, 1.0]),
    ("three nodes, `default`", Setup::CopiesOnDisk, [1.5, 1.5, 1.3, 0.9]),
];

/// Returns the table. The rows furthest from their goals come first.
pub(super) fn measure(scale: &Scale) -> Result<String> {
    let cases =
        || SETUPS.into_iter().flat_map(|setup| [scale.keys / 10, scale.keys].map(|keys| (setup, keys)));
    let results =
        run_all(cases().map(|((title, setup, _), keys)| compare(scale, title, setup, keys)).collect())?;
    let lines =
        results.iter().zip(cases()).flat_map(|(results, ((.., goals), keys))| lines(results, keys, goals));
    let valkey = results.iter().flat_map(|results| &results.systems).next().map_or("", |(name, _)| name);
    let (package, column) = if scale.package.is_some() { (" package |", "--:|") } else { ("", "") };
    let head = format!(
        "| bucket | load | keys | goal | own build |{package} us/op, own build | us/op, {valkey} | op/s, own build | op/s, {valkey} |\n\
         |---|---|--:|--:|--:|{column}--:|--:|--:|--:|"
    );
    Ok(table(&head, lines.collect()))
}

fn compare(scale: &Scale, title: &'static str, setup: Setup, keys: u32) -> Comparison {
    let time = scale.time;
    let work = move |server: &mut Server<'_>| {
        let samples = loads::run(server, keys, time, generator::measure_now)?;
        Ok(Round { samples, figures: Vec::new() })
    };
    Comparison {
        name: title,
        title,
        loads: loads::names(),
        peers: scale.beside(Redis::valkey(setup), setup),
        rounds: scale.rounds,
        work: Box::new(work),
    }
}

/// The line of each load, after its distance from the goal.
fn lines(results: &Results, keys: u32, goals: [f64; 4]) -> Vec<(f64, String)> {
    let rows = results.rows();
    let line = |(load, goal): (&String, f64)| {
        let (valkey, builds) = rows.iter().find(|row| row.load == load)?.cells.split_first()?;
        let own = builds.first()?;
        let mark = |is_met| if is_met { "met: " } else { "" };
        let ratios: String = builds
            .iter()
            .map(|build| format!(" {}{} |", mark(build.ratio.median <= goal), build.ratio))
            .collect();
        let figures = cells([own.cpu_us, valkey.cpu_us, own.per_second, valkey.per_second]);
        Some((
            own.ratio.median / goal,
            format!("| {} | {load} | {keys} | {goal} |{ratios}{figures}", results.title),
        ))
    };
    results.loads.iter().zip(goals).filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;

    #[test]
    fn each_load_is_judged_by_its_own_goal() {
        let round = |cpu_us: [f64; 2]| Round {
            samples: cpu_us.map(|cpu_us| Sample { per_second: 100.0, cpu_us, latencies_us: None }).into(),
            figures: Vec::new(),
        };
        let systems =
            vec![("A".to_owned(), vec![round([2.0, 2.0])]), ("B".to_owned(), vec![round([2.0, 3.0])])];
        let results =
            Results { name: "", title: "t", loads: vec!["a".into(), "b".into()], systems, notes: Vec::new() };
        assert_eq!(
            lines(&results, 7, [0.5, 1.5, 0.0, 0.0]),
            [
                (2.0, "| t | a | 7 | 0.5 | 1.00 | 2.00 | 2.00 | 100 | 100 |".to_owned()),
                (1.0, "| t | b | 7 | 1.5 | met: 1.50 | 3.00 | 2.00 | 100 | 100 |".to_owned())
            ]
        );
    }
}
