//! Servers that answer and do not work.

use test_support::hangs;

use crate::cluster::{Cluster, Outcome, incr};
use crate::until_some;

#[test]
fn no_hung_thread_of_the_leader_stops_the_others() {
    for threads in ["--threads=separate-apply", "--threads=per-stage"] {
        let cluster = Cluster::start_with_args(3, &[threads]);
        let find_leader = || {
            cluster.until_caught_up();
            cluster.until_leader()
        };
        hangs::each_part_of_the_leader(&cluster.processes, find_leader, |hung, _| {
            let (writer, reader) = (hung % 3 + 1, (hung + 1) % 3 + 1);
            let written = until_some("a write succeeds", || {
                match incr(&mut cluster.client(writer), "a") {
                    Outcome::Done(value) => Some(value),
                    Outcome::Refused | Outcome::Unknown => None,
                }
            });
            assert!(cluster.get(reader, "a") >= written);
        });
    }
}
