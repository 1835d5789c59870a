//! The measured figures, and their spread over the rounds.

use std::fmt;

use crate::load::Done;

/// The figures of one load in one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) per_second: f64,
    /// The time of all server processes on processors, per operation.
    pub(crate) cpu_us: f64,
    /// The latencies that 50, 99 and 99.9 percent of the requests do not exceed. Absent in loads of applications.
    pub(crate) latencies_us: Option<[f64; 3]>,
}

impl Sample {
    /// The figures of a load for which the servers have used so many seconds of processors.
    pub(crate) fn of(done: &Done, cpu_seconds: f64) -> Self {
        Self {
            per_second: done.operations as f64 / done.seconds,
            cpu_us: cpu_seconds * 1e6 / done.operations as f64,
            latencies_us: Some([0.5, 0.99, 0.999].map(|share| done.latency_us(share))),
        }
    }
}

/// The median of some figures, with the smallest and the largest one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// The spread of at least one figure.
    pub(crate) fn of(figures: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut figures: Vec<f64> = figures.into_iter().collect();
        figures.sort_by(f64::total_cmp);
        let middle = [(figures.len().checked_sub(1)?) / 2, figures.len() / 2];
        let median = middle.iter().filter_map(|at| figures.get(*at)).sum::<f64>() / 2.0;
        Some(Self { median, min: *figures.first()?, max: *figures.last()? })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { median, min, max } = self;
        let digits = match median.abs() {
            small if small < 10.0 => 2,
            medium if medium < 100.0 => 1,
            _ => 0,
        };
        write!(f, "{median:.digits$}")?;
        if min < max { write!(f, " ({min:.digits$}–{max:.digits$})") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_shown_with_the_extremes() {
        let spread = Spread::of([3.0, 1.0, 2.5]).expect("there are figures");
        assert_eq!(spread.to_string(), "2.50 (1.00–3.00)");
        assert_eq!(Spread::of([61_234.5]).expect("there is one").to_string(), "61234");
        assert_eq!(Spread::of([1.0, 2.0]).expect("there are two").to_string(), "1.50 (1.00–2.00)");
        assert_eq!(Spread::of([]), None);
    }
}
