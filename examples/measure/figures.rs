//! A table of figures: median, minimum and maximum over the rounds, and goals.
//!
//! A ratio is the quotient of two medians, as in `benches/peers`. Its minimum and maximum are those
//! of the single rounds.

use serde_json::{Value, json};

/// Measured figures, in the order of their first value.
#[derive(Default)]
pub(crate) struct Figures {
    title: &'static str,
    conditions: Vec<(&'static str, Value)>,
    rows: Vec<Row>,
}

struct Row {
    name: String,
    unit: &'static str,
    values: Vec<f64>,
    /// Dividend and divisor of each value, if the figure is a ratio.
    operands: Vec<(f64, f64)>,
    goal: Option<Goal>,
}

impl Row {
    /// Minimum, median and maximum. A ratio has the quotient of two medians in the middle.
    fn spread(&self) -> (f64, f64, f64) {
        let (min, median, max) = spread(&self.values);
        if self.operands.is_empty() {
            return (min, median, max);
        }
        let (dividends, divisors): (Vec<f64>, Vec<f64>) = self.operands.iter().copied().unzip();
        (min, spread(&dividends).1 / spread(&divisors).1, max)
    }
}

/// The goal for a median.
#[derive(Clone, Copy)]
pub(crate) enum Goal {
    AtLeast(f64),
    AtMost(f64),
}

impl Goal {
    fn is_met(self, value: f64) -> bool {
        match self {
            Self::AtLeast(least) => value >= least,
            Self::AtMost(most) => value <= most,
        }
    }
}

impl std::fmt::Display for Goal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AtLeast(least) => write!(f, ">= {least}"),
            Self::AtMost(most) => write!(f, "<= {most}"),
        }
    }
}

impl Figures {
    pub(crate) fn new(title: &'static str) -> Self {
        Self {
            title,
            ..Self::default()
        }
    }

    /// Adds a condition of the measurement.
    pub(crate) fn condition(&mut self, name: &'static str, value: impl Into<Value>) {
        self.conditions.push((name, value.into()));
    }

    /// Adds a value to a figure.
    pub(crate) fn note(&mut self, name: impl Into<String>, unit: &'static str, value: f64) {
        let name = name.into();
        match self.rows.iter_mut().find(|row| row.name == name) {
            Some(row) => row.values.push(value),
            None => self.rows.push(Row {
                name,
                unit,
                values: vec![value],
                operands: Vec::new(),
                goal: None,
            }),
        }
    }

    /// Adds the dividend and the divisor of a round to a ratio.
    pub(crate) fn note_ratio(&mut self, name: impl Into<String>, value: f64, base: f64) {
        let name = name.into();
        self.note(name.clone(), "x", value / base);
        self.row(&name).operands.push((value, base));
    }

    /// Records a ratio that has a goal.
    pub(crate) fn ratio(&mut self, name: impl Into<String>, value: f64, base: f64, goal: Goal) {
        let name = name.into();
        self.note_ratio(name.clone(), value, base);
        self.set_goal(&name, goal);
    }

    /// Sets the goal of a figure that has values.
    pub(crate) fn set_goal(&mut self, name: &str, goal: Goal) {
        self.row(name).goal = Some(goal);
    }

    fn row(&mut self, name: &str) -> &mut Row {
        let row = self.rows.iter_mut().find(|row| row.name == name);
        row.expect("the figure has values")
    }

    pub(crate) fn print(&self, as_json: bool) {
        if as_json {
            println!("{}", self.json());
        } else {
            self.table();
        }
    }

    fn json(&self) -> Value {
        let figures: serde_json::Map<String, Value> = self
            .rows
            .iter()
            .map(|row| {
                let (min, median, max) = row.spread();
                let mut value = json!({
                    "unit": row.unit, "median": short(median), "min": short(min), "max": short(max),
                    "values": row.values.iter().map(|value| short(*value)).collect::<Vec<_>>(),
                });
                if let Some(goal) = row.goal {
                    value["goal"] = goal.to_string().into();
                    value["met"] = goal.is_met(median).into();
                }
                (row.name.clone(), value)
            })
            .collect();
        let conditions: serde_json::Map<String, Value> = self
            .conditions
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect();
        json!({
            "measured": self.title, "conditions": conditions, "figures": figures,
        })
    }

    fn table(&self) {
        for (name, value) in &self.conditions {
            println!("{name}: {value}");
        }
        println!("\n| {} | median | min - max | | goal |", self.title);
        println!("|---|---:|---:|---|---|");
        for row in &self.rows {
            let (min, median, max) = row.spread();
            let goal = row.goal.map_or(String::new(), |goal| {
                let met = if goal.is_met(median) { "met" } else { "missed" };
                format!("{goal}: {met}")
            });
            let range = format!("{} - {}", short(min), short(max));
            println!(
                "| {} | {} | {range} | {} | {goal} |",
                row.name,
                short(median),
                row.unit
            );
        }
    }
}

/// Minimum, median and maximum.
fn spread(values: &[f64]) -> (f64, f64, f64) {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    let median = if sorted.len() % 2 == 1 {
        sorted[middle]
    } else {
        (sorted[middle - 1] + sorted[middle]) / 2.0
    };
    (sorted[0], median, sorted[sorted.len() - 1])
}

/// Rounds to three digits: a shared machine is not more precise.
fn short(value: f64) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return 0.0;
    }
    if value.abs() >= 1000.0 {
        return value.round();
    }
    let scale = 10f64.powi(2 - value.abs().log10().floor() as i32);
    (value * scale).round() / scale
}
