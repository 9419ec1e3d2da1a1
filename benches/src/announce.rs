//! Tells the user of `cargo bench` how long it takes, and how to read its figures.

/// Prints the duration of this benchmark, unless a filter or an option changes it.
pub fn announce(benchmark: &str) {
    if std::env::args_os().skip(1).any(|it| it != "--bench") {
        return;
    }
    let own = MINUTES.iter().find(|(name, _)| *name == benchmark);
    let (_, minutes) = own.expect("the benchmark is listed");
    let all: f64 = MINUTES.iter().map(|(_, minutes)| minutes).sum();
    eprintln!(
        "The benchmark `{benchmark}` takes about {minutes} min, and all of `cargo bench` about \
         {all} min. `cargo quick-bench` runs every case within 2 min."
    );
    if benchmark == "cluster" {
        eprintln!(
            "In a case named `latency`, `time` is the latency of one request. In a case named \
             `rate`, read `thrpt`: `time` is only its inverse."
        );
    }
}

/// By default Criterion spends about 9 s on a case, with its analysis. `ring` has shorter ones, and
/// a cluster first needs several seconds for its warm-up.
const MINUTES: [(&str, f64); 7] = [
    ("append", 6.0),
    ("cluster", 8.0),
    ("core", 0.5),
    ("own_machine", 0.5),
    ("ring", 1.5),
    ("sessions", 0.5),
    ("snapshot", 3.0),
];
