//! The figures of one turn, and their spread over the rounds.

use std::fmt;

/// The names of the figures that the summary of a run repeats.
pub(crate) const CPU: &str = "CPU, µs/op";
pub(crate) const RATE: &str = "rate, op/s";
pub(crate) const ERRORS: &str = "errors";

/// Values in the order of the report. Each name includes the unit.
#[derive(Default)]
pub(crate) struct Figures {
    values: Vec<(String, f64)>,
    /// What a reader must know to trust the values, such as the text of an error reply.
    pub(crate) notes: Vec<String>,
}

impl Figures {
    pub(crate) fn add(&mut self, name: impl Into<String>, value: f64) {
        self.values.push((name.into(), value));
    }

    /// Adds the figures of one step of a scenario.
    pub(crate) fn add_step(&mut self, step: &str, figures: Self) {
        for (name, value) in figures.values {
            self.add(format!("{step}: {name}"), value);
        }
        self.notes.extend(figures.notes);
    }

    pub(crate) fn get(&self, name: &str) -> Option<f64> {
        self.values.iter().find(|(known, _)| known == name).map(|(_, value)| *value)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.values.iter().map(|(name, _)| name.as_str())
    }

    /// The failed requests of all steps.
    pub(crate) fn errors(&self) -> usize {
        self.values.iter().filter(|(name, _)| name.ends_with(ERRORS)).map(|(_, count)| *count as usize).sum()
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
            0.0 if max.fract() == 0.0 => 0,
            tiny if tiny < 0.001 => 6,
            tiny if tiny < 0.1 => 4,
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
