//! Tests that sending and receiving a frame allocates nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringraft_session::NodeId;
use test_support::allocator::{Counting, allocations_of_thread};

use super::harness::{CLUSTER, MAX_STEP, listener};
use crate::{Config, Event, Lane, Net};

#[global_allocator]
static COUNTING: Counting = Counting;

#[test]
fn frames_do_not_allocate() {
    let node = |id: NodeId| -> Net<Arc<[u8]>> {
        let mut config = Config::new(CLUSTER, id, id.to_u64());
        config.socket_buffer_bytes = Some(16 << 10);
        Net::new(config, listener()).expect("well")
    };
    let (mut one, mut two) = (node(NodeId(1)), node(NodeId(2)));
    one.set_peers(&[(NodeId(2), two.local_addr().expect("bound"))]);
    two.set_peers(&[(NodeId(1), one.local_addr().expect("bound"))]);
    let body: Arc<[u8]> = vec![7; 60_000].into();
    let mut received = 0u64;
    // As in `World::until`, no timer of the nodes notices that this thread has stood still.
    let mut clock = Instant::now();
    let mut round = |count: u64| {
        let (began, mut sent, until) = (Instant::now(), 0, received + count);
        while received < until {
            let step = Instant::now();
            while sent < count && one.connected(NodeId(2)) {
                let lane = if sent % 3 == 0 {
                    Lane::Small
                } else {
                    Lane::Bulk
                };
                let body = (sent % 3 == 1).then(|| body.clone());
                if one.send(NodeId(2), lane, 1, 0, &[1; 90], body).is_err() {
                    break;
                }
                sent += 1;
            }
            one.flush();
            for net in [&mut one, &mut two] {
                net.poll(clock, Some(Duration::ZERO), &mut |event| {
                    received += u64::from(matches!(event, Event::Frame { .. }));
                })
                .expect("well");
            }
            clock += step.elapsed().min(MAX_STEP);
            assert!(
                began.elapsed() < Duration::from_secs(20),
                "{received} of {until}"
            );
        }
    };
    round(100);
    let before = allocations_of_thread();
    round(3000);
    assert_eq!(
        allocations_of_thread() - before,
        0,
        "allocations for 3000 frames"
    );
}
