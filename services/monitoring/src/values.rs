//! Writes the values of a metric with their labels.

use std::fmt;

use prometheus_client::encoding::{
    EncodeLabel, EncodeLabelSet, LabelSetEncoder, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use ringraft::{Histogram, Status};

/// A label besides `node` and `group`.
pub(crate) type Label<'a> = (&'static str, LabelValue<'a>);

#[derive(Clone, Copy)]
pub(crate) enum LabelValue<'a> {
    Name(&'a str),
    Node(u32),
}

struct Labels<'a> {
    group: (u32, u32),
    others: &'a [Label<'a>],
}

impl EncodeLabelSet for Labels<'_> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        let (node, group) = self.group;
        ("node", node).encode(encoder.encode_label())?;
        ("group", group).encode(encoder.encode_label())?;
        for (name, value) in self.others {
            let label = encoder.encode_label();
            match *value {
                LabelValue::Name(value) => (*name, value).encode(label)?,
                LabelValue::Node(value) => (*name, value).encode(label)?,
            }
        }
        Ok(())
    }
}

/// Takes the values of one family for one group.
pub(crate) struct Values<'a, 'b> {
    encoder: &'a mut MetricEncoder<'b>,
    kind: MetricType,
    group: (u32, u32),
}

impl<'a, 'b> Values<'a, 'b> {
    pub(crate) fn new(encoder: &'a mut MetricEncoder<'b>, kind: MetricType, of: &Status) -> Self {
        let group = (of.id.0, of.group);
        Self {
            encoder,
            kind,
            group,
        }
    }

    /// The only value of the group.
    pub(crate) fn value(&mut self, value: impl Into<u64>) -> fmt::Result {
        self.labelled(&[], value.into())
    }

    /// Writes one of several values, told apart by a label.
    pub(crate) fn labelled(&mut self, others: &[Label<'_>], value: u64) -> fmt::Result {
        let group = self.group;
        let labels = Labels { group, others };
        let mut encoder = self.encoder.encode_family(&labels)?;
        match self.kind {
            MetricType::Counter => encoder.encode_counter::<NoLabelSet, _, u64>(&value, None),
            _ => encoder.encode_gauge(&value),
        }
    }

    /// A histogram; nothing if it is empty.
    pub(crate) fn histogram(
        &mut self,
        others: &[Label<'_>],
        histogram: &Histogram,
        scale: Scale,
    ) -> fmt::Result {
        let count = histogram.count();
        if count == 0 {
            return Ok(());
        }
        let group = self.group;
        let mut buckets = [(f64::INFINITY, 0); Histogram::BUCKETS];
        for (at, (bucket, count)) in buckets.iter_mut().zip(histogram.buckets).enumerate() {
            let limit = (1_u64 << at) as f64 / scale.divisor;
            *bucket = (limit, count);
        }
        buckets[Histogram::BUCKETS - 1].0 = f64::INFINITY;
        let (below, shown) = buckets.split_at_mut(scale.first);
        shown[0].1 += below.iter().map(|(_, count)| count).sum::<u64>();
        self.encoder
            .encode_family(&Labels { group, others })?
            .encode_histogram::<NoLabelSet>(
                histogram.sum as f64 / scale.divisor,
                count,
                shown,
                None,
            )
    }
}

/// How a histogram is shown.
#[derive(Clone, Copy)]
pub(crate) struct Scale {
    /// Values are divided by this.
    pub(crate) divisor: f64,
    /// The first bucket that is shown. It includes those below.
    pub(crate) first: usize,
}
