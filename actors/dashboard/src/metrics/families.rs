//! Metric families: all samples that share a name.

use std::fmt;

use prometheus_client::{
    encoding::{
        DescriptorEncoder, EncodeCounterValue, EncodeLabelSet, EncodeMetric, MetricEncoder,
        NoLabelSet,
    },
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use quorate_runtime::TimingsView;

/// Writes metric families one after another.
pub(crate) struct Page<'a>(pub(crate) DescriptorEncoder<'a>);

struct ConstHistogram(TimingsView);

impl EncodeMetric for ConstHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let ConstHistogram(view) = self;
        encoder.encode_histogram::<NoLabelSet>(view.sum, view.count(), &view.buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

impl Page<'_> {
    fn family<L: EncodeLabelSet, M: EncodeMetric>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        rows: impl Iterator<Item = (L, M)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        for (labels, metric) in rows {
            metric.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    pub(crate) fn counters<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl Iterator<Item = (L, u64)>,
    ) -> fmt::Result {
        let rows = rows.map(|(labels, count)| (labels, ConstCounter::new(count)));
        self.family(name, help, MetricType::Counter, rows)
    }

    pub(crate) fn gauges<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl Iterator<Item = (L, f64)>,
    ) -> fmt::Result {
        let rows = rows.map(|(labels, value)| (labels, ConstGauge::new(value)));
        self.family(name, help, MetricType::Gauge, rows)
    }

    pub(crate) fn histograms<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl Iterator<Item = (L, TimingsView)>,
    ) -> fmt::Result {
        let rows = rows.map(|(labels, view)| (labels, ConstHistogram(view)));
        self.family(name, help, MetricType::Histogram, rows)
    }

    pub(crate) fn histogram(&mut self, name: &str, help: &str, view: TimingsView) -> fmt::Result {
        let metric = ConstHistogram(view);
        metric.encode(self.0.encode_descriptor(name, help, None, MetricType::Histogram)?)
    }

    pub(crate) fn counter(
        &mut self,
        name: &str,
        help: &str,
        count: impl EncodeCounterValue,
    ) -> fmt::Result {
        let metric = ConstCounter::new(count);
        metric.encode(self.0.encode_descriptor(name, help, None, MetricType::Counter)?)
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        let metric = ConstGauge::new(value);
        metric.encode(self.0.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }
}
