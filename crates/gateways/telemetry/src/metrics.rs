//! Converts metrics in Prometheus' text format to the messages of the protocol.
//!
//! The node writes the text itself. So each line is well-formed, and a histogram begins with its sum.

use crate::messages::{
    Attribute, CUMULATIVE, Distribution, Gauge, Histogram, Metric, Metrics, Number, Resource,
    ResourceMetrics, ScopeMetrics, Sum,
};

/// The times of a reading: the start of the counters, and now, in Unix nanoseconds.
#[derive(Clone, Copy)]
pub(crate) struct Times {
    pub(crate) start: u64,
    pub(crate) now: u64,
}

/// One line with a value.
struct Sample<'t> {
    name: &'t str,
    attributes: Vec<Attribute>,
    /// The upper limit of a bucket, if the line has one.
    limit: Option<f64>,
    value: f64,
}

/// The message with these metrics.
pub(crate) fn message(resource: Resource, text: &str, times: Times) -> Metrics {
    let (mut metrics, mut description) = (Vec::<Metric>::new(), "");
    for line in text.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            description = help.split_once(' ').map_or("", |(_, description)| description);
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|kind| kind.split_once(' '))
        {
            metrics.push(metric(name, description, kind));
        } else if let (Some(metric), Some(sample)) = (metrics.last_mut(), Sample::read(line)) {
            add(metric, sample, times);
        }
    }
    metrics.retain(has_points);
    let scopes = vec![ScopeMetrics { metrics }];
    Metrics { resources: vec![ResourceMetrics { resource: Some(resource), scopes }] }
}

/// The protocol advises against empty parts.
fn has_points(metric: &Metric) -> bool {
    metric.gauge.as_ref().is_some_and(|gauge| !gauge.points.is_empty())
        || metric.sum.as_ref().is_some_and(|sum| !sum.points.is_empty())
        || metric.histogram.as_ref().is_some_and(|histogram| !histogram.points.is_empty())
}

/// A metric without values.
fn metric(name: &str, description: &str, kind: &str) -> Metric {
    let mut metric = Metric { name: name.into(), description: description.into(), ..Metric::default() };
    match kind {
        "counter" => {
            metric.sum = Some(Sum { points: Vec::new(), temporality: CUMULATIVE, is_monotonic: true });
        }
        "histogram" => metric.histogram = Some(Histogram { points: Vec::new(), temporality: CUMULATIVE }),
        _ => metric.gauge = Some(Gauge::default()),
    }
    metric
}

fn add(metric: &mut Metric, sample: Sample<'_>, Times { start, now }: Times) {
    if let Some(histogram) = &mut metric.histogram {
        return add_to_histogram(&mut histogram.points, sample, Times { start, now });
    }
    let attributes = sample.attributes;
    let point = Number { start_nanos: start, at_nanos: now, value: Some(sample.value), attributes };
    match (&mut metric.sum, &mut metric.gauge) {
        (Some(sum), _) => sum.points.push(point),
        (None, Some(gauge)) => gauge.points.push(Number { start_nanos: 0, ..point }),
        (None, None) => {}
    }
}

fn add_to_histogram(points: &mut Vec<Distribution>, sample: Sample<'_>, Times { start, now }: Times) {
    if sample.name.ends_with("_sum") {
        let (sum, attributes) = (Some(sample.value), sample.attributes);
        points.push(Distribution {
            start_nanos: start,
            at_nanos: now,
            sum,
            attributes,
            ..Distribution::default()
        });
    }
    let Some(point) = points.last_mut() else { return };
    if sample.name.ends_with("_count") {
        point.count = sample.value as u64;
    }
    if let Some(limit) = sample.limit {
        let lower: u64 = point.buckets.iter().sum();
        point.buckets.push((sample.value as u64).saturating_sub(lower));
        // The last bucket has no limit.
        point.limits.extend(Some(limit).filter(|limit| limit.is_finite()));
    }
}

impl<'t> Sample<'t> {
    fn read(line: &'t str) -> Option<Self> {
        let (series, value) = line.rsplit_once(' ')?;
        let value = value.parse().ok()?;
        let (name, mut labels) = series.split_once('{').unwrap_or((series, ""));
        let (mut attributes, mut limit) = (Vec::new(), None);
        while let Some((key, rest)) = labels.trim_start_matches(',').split_once("=\"") {
            let text;
            (text, labels) = unquote(rest)?;
            match key {
                "le" => limit = text.parse().ok(),
                _ => attributes.push(Attribute::new(key, &text)),
            }
        }
        Some(Self { name, attributes, limit, value })
    }
}

/// The value of a label up to its closing quotation mark, and the text after that.
fn unquote(quoted: &str) -> Option<(String, &str)> {
    let (mut text, mut letters) = (String::new(), quoted.chars());
    loop {
        match letters.next()? {
            '"' => return Some((text, letters.as_str())),
            '\\' => text.push(letters.next().map(|letter| if letter == 'n' { '\n' } else { letter })?),
            letter => text.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "\
# HELP a_requests Requests.
# TYPE a_requests counter
a_requests_total 7
# HELP a_room The room.
# TYPE a_room gauge
a_room{peer=\"b\",state=\"gone\\\", or so\"} -2.5
# HELP a_duration_seconds Durations.
# TYPE a_duration_seconds histogram
# UNIT a_duration_seconds seconds
a_duration_seconds_sum{gateway=\"http\"} 0.5
a_duration_seconds_count{gateway=\"http\"} 6
a_duration_seconds_bucket{le=\"0.1\",gateway=\"http\"} 4
a_duration_seconds_bucket{le=\"0.2\",gateway=\"http\"} 5
a_duration_seconds_bucket{le=\"+Inf\",gateway=\"http\"} 6
# HELP a_empty None.
# TYPE a_empty counter
# EOF
";

    #[test]
    fn each_kind_of_metric_is_converted() {
        let message = message(Resource::default(), TEXT, Times { start: 1, now: 2 });
        let [counter, gauge, histogram] = message.resources[0].scopes[0].metrics.as_slice() else {
            panic!("three metrics: {message:?}")
        };
        let sum = counter.sum.as_ref().expect("a counter");
        assert_eq!((counter.name.as_str(), counter.description.as_str()), ("a_requests", "Requests."));
        assert_eq!((sum.points[0].value, sum.points[0].start_nanos, sum.is_monotonic), (Some(7.0), 1, true));
        let point = &gauge.gauge.as_ref().expect("a gauge").points[0];
        let labels = vec![Attribute::new("peer", "b"), Attribute::new("state", "gone\", or so")];
        assert_eq!((point.value, &point.attributes), (Some(-2.5), &labels));
        let point = &histogram.histogram.as_ref().expect("a histogram").points[0];
        assert_eq!((point.count, point.sum), (6, Some(0.5)));
        assert_eq!((&point.limits, &point.buckets), (&vec![0.1, 0.2], &vec![4, 1, 1]));
        assert_eq!(point.attributes, [Attribute::new("gateway", "http")]);
    }
}
