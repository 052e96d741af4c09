//! Declares metrics and collects their values.

use super::Histogram;
use prometheus::TextEncoder;
use prometheus::core::Desc;
use prometheus::proto::{self, LabelPair, Metric, MetricFamily, MetricType};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

type Labels<const N: usize> = &'static [&'static str; N];

/// The metric families of one scrape, each with its label names. Labels keep their declared order, because scripts
/// written for etcd match on it.
#[derive(Debug, Default)]
pub struct Scrape(Vec<(MetricFamily, &'static [&'static str])>);

/// A family in a [`Scrape`] that has `N` labels.
#[derive(Debug)]
pub struct Family<'a, const N: usize> {
    family: &'a mut MetricFamily,
    labels: Labels<N>,
}

impl Scrape {
    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Value) {
        self.counter_vec(name, help, &[]).sample([], value);
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Value) {
        self.gauge_vec(name, help, &[]).sample([], value);
    }

    /// Adds a histogram without labels.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.histogram_vec(name, help, &[]).histogram([], histogram);
    }

    /// Adds an empty family of counters.
    pub fn counter_vec<const N: usize>(&mut self, name: &str, help: &str, labels: Labels<N>) -> Family<'_, N> {
        self.family(MetricType::COUNTER, name, help, labels)
    }

    /// Adds an empty family of gauges.
    pub fn gauge_vec<const N: usize>(&mut self, name: &str, help: &str, labels: Labels<N>) -> Family<'_, N> {
        self.family(MetricType::GAUGE, name, help, labels)
    }

    /// Adds an empty family of histograms.
    pub fn histogram_vec<const N: usize>(&mut self, name: &str, help: &str, labels: Labels<N>) -> Family<'_, N> {
        self.family(MetricType::HISTOGRAM, name, help, labels)
    }

    fn family<const N: usize>(&mut self, kind: MetricType, name: &str, help: &str, labels: Labels<N>) -> Family<'_, N> {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        let index = self.0.len();
        self.0.push((family, labels));
        Family { family: &mut self.0[index].0, labels }
    }

    /// Encodes the metrics in Prometheus' text format.
    pub fn encode(self) -> String {
        let mut out = String::new();
        for (family, _) in self.0 {
            if family.get_metric().is_empty() {
                // The encoder rejects an empty family, but its metadata shows that the metric is supported.
                let name = family.name();
                let kind = format!("{:?}", family.get_field_type()).to_lowercase();
                out += &format!("# HELP {name} {}\n# TYPE {name} {kind}\n", family.help());
            } else {
                TextEncoder.encode_utf8(&[family], &mut out).expect("the family has a name and samples");
            }
        }
        out
    }

    pub(super) fn descriptors(&self) -> Vec<Desc> {
        let descriptors = self.0.iter().map(|(family, labels)| {
            let labels = labels.iter().map(|&label| label.to_owned()).collect();
            Desc::new(family.name().to_owned(), family.help().to_owned(), labels, Default::default())
        });
        descriptors.collect::<Result<_, _>>().expect("names, labels and help texts are valid")
    }

    /// The families that have samples.
    pub(super) fn into_families(self) -> Vec<MetricFamily> {
        self.0.into_iter().map(|(family, _)| family).filter(|family| !family.get_metric().is_empty()).collect()
    }
}

impl<const N: usize> Family<'_, N> {
    /// Adds a series to a family of counters or gauges.
    pub fn sample(&mut self, label_values: [&str; N], value: impl Value) {
        let mut metric = Metric::default();
        if self.family.get_field_type() == MetricType::COUNTER {
            let mut counter = proto::Counter::default();
            counter.set_value(value.to_f64());
            metric.set_counter(counter);
        } else {
            let mut gauge = proto::Gauge::default();
            gauge.set_value(value.to_f64());
            metric.set_gauge(gauge);
        }
        self.push(label_values, metric);
    }

    /// Adds a series to a family of histograms.
    pub fn histogram(&mut self, label_values: [&str; N], histogram: &Histogram) {
        self.push(label_values, histogram.snapshot());
    }

    fn push(&mut self, label_values: [&str; N], mut metric: Metric) {
        let pairs = self.labels.iter().zip(label_values).map(|(&name, value)| {
            let mut pair = LabelPair::default();
            pair.set_name(name.to_owned());
            pair.set_value(value.to_owned());
            pair
        });
        metric.set_label(pairs.collect());
        self.family.mut_metric().push(metric);
    }
}

/// The value of a counter or a gauge.
pub trait Value {
    /// The value as Prometheus stores it.
    fn to_f64(self) -> f64;
}

macro_rules! values {
    ($($type:ty: $convert:expr,)*) => {
        $(impl Value for $type {
            fn to_f64(self) -> f64 {
                $convert(self)
            }
        })*
    };
}

values! {
    f64: f64::from,
    bool: f64::from,
    i64: |value| value as f64,
    u64: |value| value as f64,
    usize: |value| value as f64,
    &AtomicU64: |value: &AtomicU64| value.load(Relaxed) as f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_keep_their_order_and_empty_families_their_metadata() {
        let mut scrape = Scrape::default();
        scrape.gauge("plain", "Plain.", 1.5);
        scrape.counter_vec("labelled", "Labelled.", &["c", "a"]).sample(["d", "b"], 2_u64);
        scrape.histogram_vec("empty", "Empty.", &["a"]);
        let expected = "# HELP plain Plain.\n# TYPE plain gauge\nplain 1.5\n\
                        # HELP labelled Labelled.\n# TYPE labelled counter\nlabelled{c=\"d\",a=\"b\"} 2\n\
                        # HELP empty Empty.\n# TYPE empty histogram\n";
        assert_eq!(scrape.encode(), expected);
    }
}
