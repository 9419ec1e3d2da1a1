//! A slow state machine.

use super::*;

/// Takes a millisecond for each command, and notes how many each call of `apply` brought.
struct Slow(Arc<Mutex<Vec<usize>>>);

impl StateMachine for Slow {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let mut count = 0;
        while batch.next().is_some() {
            std::thread::sleep(Duration::from_millis(1));
            count += 1;
        }
        self.0.lock().expect("no panic with the lock").push(count);
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

/// Where all stages share a thread, the node does nothing else during `apply`: a single batch of
/// all committed commands would stop heartbeats for 600 milliseconds.
#[test]
fn a_slow_state_machine_gets_small_batches() {
    let dir = TempDir::new().expect("a temporary directory");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let member = Member::voter(NodeId(1), listener.local_addr().expect("bound").to_string());
    let builder = Node::builder(NodeId(1), dir.path(), vec![member])
        .segment_bytes(1 << 20)
        .max_entry_bytes(MAX_ENTRY)
        .threads(Threads::Shared);
    let calls = Arc::new(Mutex::new(Vec::new()));
    let node = builder
        .listener(listener)
        .start(Slow(calls.clone()))
        .expect("the node starts");
    node.wait_for_leader(DEADLINE).expect("it elects itself");
    let proposed: Vec<Pending> = (0..600)
        .map(|_| node.propose(b"takes long").expect("there is room"))
        .collect();
    for pending in proposed {
        pending.wait().expect("an undisturbed node commits");
    }
    // The last reply comes before `apply` has noted its count.
    node.shutdown().expect("an orderly shutdown");
    let calls = calls.lock().expect("no panic with the lock").clone();
    assert_eq!(calls.iter().sum::<usize>(), 600);
    let most = calls.into_iter().max().expect("there were some");
    assert!(most <= 64, "one call brought {most} commands");
}
