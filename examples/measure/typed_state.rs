//! What the checks of a large typed state cost: the comparison of the states, and the snapshot that
//! is decoded before it is written.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use benches::process::{MemoryWatch, cpu_seconds};
use benches::{Cluster, temp_dir};
use ringraft::StateMachine;
use ringraft::typed::{self, App, Context, Replica};
use serde::{Deserialize, Serialize};

use crate::figures::{Figures, Goal};
use crate::{Common, Length};

const SHARE: &str = "comparing the states, for each of three nodes";
/// The commands are so rare that they cost the same in both clusters.
const PAUSE: Duration = Duration::from_millis(20);

type Fallible<T> = Result<T, Box<dyn Error>>;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(flatten)]
    length: Length,
    /// Keys of the state. Each has 16 bytes, and a value of 32.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Store {
    values: imbl::OrdMap<String, String>,
}

impl App for Store {
    type Command = (String, String);
    type Reply = ();
    type Query = ();
    type QueryReply = ();
    type Event = ();

    fn apply(&mut self, (key, value): (String, String), _: &mut Context<'_, Self>) {
        self.values.insert(key, value);
    }

    fn query(&self, (): ()) {}
}

fn entry(number: u64) -> (String, String) {
    (format!("{number:016}"), format!("{number:032}"))
}

pub(crate) fn run(args: &Args) -> Result<Figures, String> {
    let dir = temp_dir(args.common.data.as_deref())?;
    let mut figures = Figures::new("typed-state");
    figures.condition("keys", args.keys);
    figures.condition("rounds", args.common.rounds);
    figures.condition("seconds", args.length.seconds);
    measure(dir.path(), args, &mut figures).map_err(|error| error.to_string())?;
    Ok(figures)
}

fn measure(dir: &Path, args: &Args, figures: &mut Figures) -> Fallible<()> {
    let memory = MemoryWatch::begin();
    let values = (0..args.keys).map(entry).collect();
    let store = Store { values };
    figures.note("the state: memory", "MiB", memory.growth_mib());
    let mut machine = typed::machine(store.clone());
    for round in 0..args.common.rounds {
        let mut note = |name: &str, run: &mut dyn FnMut() -> io::Result<()>| {
            let (memory, begin) = (MemoryWatch::begin(), Instant::now());
            run()?;
            figures.note(format!("{name}: time"), "s", begin.elapsed().as_secs_f64());
            let growth = memory.growth_mib();
            // Later rounds use the memory that the allocator has kept.
            if round == 0 {
                figures.note(format!("{name}: further memory"), "MiB", growth);
            }
            io::Result::Ok(())
        };
        note("a hash", &mut || machine.capture_digest()?().map(drop))?;
        note("a checked snapshot", &mut || {
            machine.snapshot()?(&mut io::sink())
        })?;
    }
    let time = Duration::from_secs(args.length.seconds);
    for round in 0..args.common.rounds {
        let empty = cores(&dir.join(format!("empty{round}")), &Store::default(), time)?;
        let full = cores(&dir.join(format!("full{round}")), &store, time)?;
        figures.note(SHARE, "cores", (full - empty) / 3.0);
    }
    figures.set_goal(SHARE, Goal::AtMost(0.1));
    Ok(())
}

/// The cores that three nodes with this state use while commands arrive.
fn cores(dir: &Path, store: &Store, time: Duration) -> Fallible<f64> {
    let cluster = Cluster::new(dir, 3).start_all(|| typed::machine(store.clone()))?;
    let replica = Replica::<Store>::new(cluster.leader().clone());
    let (begin, cpu) = (Instant::now(), cpu_seconds());
    for number in (0..).take_while(|_| begin.elapsed() < time) {
        pollster::block_on(replica.propose(&entry(number)))?;
        std::thread::sleep(PAUSE);
    }
    let cores = (cpu_seconds() - cpu) / begin.elapsed().as_secs_f64();
    drop(replica);
    cluster.shutdown()?;
    Ok(cores)
}
