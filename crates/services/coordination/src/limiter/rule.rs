//! A rule: how many requests may come in each period.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The number of requests that may come for a key in each period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The requests in each period.
    pub count: u64,
    /// The length of a period in milliseconds. 0 counts as 1.
    pub period_ms: u64,
    /// How the requests are spread over time.
    pub algorithm: Algorithm,
}

/// How a rule spreads requests over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Algorithm {
    /// A token bucket: `burst` requests may come at once, and then one whenever its share of the period has passed.
    Bucket {
        /// The most requests at once.
        burst: u64,
    },
    /// A sliding window: no span of one period has more requests than the rule allows.
    Window,
}

impl Rule {
    /// The rule that a client asks for. Without a burst, a token bucket holds the requests of one period.
    ///
    /// # Errors
    /// A sentence that names the wrong number.
    pub fn new(rate: Rate, burst: Option<u64>, is_window: bool) -> Result<Self, &'static str> {
        let Rate { count, period_ms } = rate;
        let algorithm = match (is_window, burst) {
            _ if count == 0 || period_ms == 0 => {
                return Err("the rate must be above 0 requests in a period above 0");
            }
            (true, Some(_)) => return Err("a window has no burst; omit it, or use a token bucket"),
            (false, Some(0)) => {
                return Err("the burst must be above 0, because it is the most requests at once");
            }
            (true, None) => Algorithm::Window,
            (false, burst) => Algorithm::Bucket { burst: burst.unwrap_or(count) },
        };
        Ok(Self { count, period_ms, algorithm })
    }

    /// The most requests at once.
    #[must_use]
    pub fn limit(&self) -> u64 {
        match self.algorithm {
            Algorithm::Bucket { burst } => burst,
            Algorithm::Window => self.count,
        }
    }

    /// The most requests in any span of one period.
    #[must_use]
    pub fn most(&self) -> u64 {
        match self.algorithm {
            Algorithm::Bucket { burst } => burst.saturating_add(self.count),
            Algorithm::Window => self.count,
        }
    }
}

/// A number of requests in a period. As text: `100/1m`, `100/min` or `5/s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// The requests.
    pub count: u64,
    /// The period in milliseconds.
    pub period_ms: u64,
}

impl FromStr for Rate {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (count, period_ms) = slipring_input::rate::parse(text)
            .map_err(|_| "the rate must be a number of requests and a period, such as 100/1m or 5/s")?;
        Ok(Self { count, period_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_read_from_text() {
        let rate = |text: &str| text.parse().ok().map(|Rate { count, period_ms }| (count, period_ms));
        assert_eq!(rate("100/1m"), Some((100, 60_000)));
        assert_eq!([rate("5/s"), rate("1/250ms")], [Some((5, 1_000)), Some((1, 250))]);
        assert_eq!([rate("1/36h"), rate("1/d")], [Some((1, 129_600_000)), Some((1, 86_400_000))]);
        for bad in ["", "5", "5/", "/s", "5/10", "-5/s", "5/-1s", "x/s", "1/99999999999999999d"] {
            assert_eq!(rate(bad), None, "{bad}");
        }
    }

    #[test]
    fn rule_without_requests_is_refused() {
        let rate = Rate { count: 5, period_ms: 10 };
        let made = |rate, burst, is_window| {
            Rule::new(rate, burst, is_window).ok().map(|rule| (rule.limit(), rule.most()))
        };
        assert_eq!([made(rate, None, false), made(rate, Some(2), false)], [Some((5, 10)), Some((2, 7))]);
        assert_eq!([made(rate, None, true), made(rate, Some(2), true)], [Some((5, 5)), None]);
        assert_eq!(made(rate, Some(0), false), None);
        assert_eq!(made(Rate { count: 0, ..rate }, None, false), None);
        assert_eq!(made(Rate { period_ms: 0, ..rate }, None, true), None);
        assert_eq!(made(Rate { count: u64::MAX, ..rate }, None, false), Some((u64::MAX, u64::MAX)));
    }
}
