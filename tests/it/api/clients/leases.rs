//! The lease of a client's session, and its keep-alives at a node without capacity.

use std::time::Duration;

use ringraft_client::{LeaseError, Position};
use test_support::proxy::Proxy;

use super::*;
use crate::api::block_on;
use crate::api::leases::fill;

const EXPIRY: Duration = Duration::from_secs(3);

fn leases() -> SessionLimits {
    SessionLimits::default().with_leases(EXPIRY)
}

fn service(limits: SessionLimits) -> Rig {
    let machine = || Sessions::new(Echo::default(), limits);
    Rig::serving(1, &ServeOptions::new(), machine, |it| it)
}

/// Opens a session, and returns its id.
fn lock(client: &Client) -> u64 {
    count(client.propose(b"+"));
    client.session().expect("it has one")
}

#[test]
fn a_holder_outlasts_a_full_node_and_a_lost_one_is_warned_before_its_session_ends() {
    let service = service(leases());
    let (node, proxy) = (&service.nodes[0], Proxy::to(service.addresses[0]));
    let lost = Client::new([proxy.addr], &Options::new()).expect("a client");
    let holder = service.client();
    let sessions = [lock(&lost), lock(&holder)];
    let (lapsing, lasting) = (lost.lease(sessions[0]), holder.lease(sessions[1]));
    let left = lapsing.wait(DEADLINE).expect("it becomes valid");
    assert!(left <= EXPIRY / 3 * 2, "{left:?}");
    lasting.wait(DEADLINE).expect("it becomes valid");
    let mut feed = node.subscribe_at(Position::at(1)).expect("a feed");
    let load = fill(node);

    let cut = async move {
        drop(proxy);
        std::future::pending::<()>().await;
    };
    assert_eq!(block_on(lapsing.while_valid(cut)), Err(LeaseError::Lapsed));
    // Only the keep-alives of the holder let the other session expire.
    let ended = crate::until_some("a session ends", || {
        let batch = feed.try_next().expect("no error")?;
        batch.items().find_map(|item| match item.event {
            ringraft::feed::FeedEvent::SessionEnded { session } => Some(session),
            _ => None,
        })
    });
    assert_eq!((ended, lapsing.remaining()), (sessions[0], Duration::ZERO));
    let renewals = node.applied() + 2;
    until("it is renewed again", || node.applied() >= renewals);
    lasting.wait(DEADLINE).expect("its session lives");
    drop(load);

    let close = async {
        drop(holder.close().expect("it is open"));
        std::future::pending::<()>().await;
    };
    assert_eq!(block_on(lasting.while_valid(close)), Err(LeaseError::Ended));
}

#[test]
fn there_is_no_lease_without_an_expiry_in_a_table_that_evicts_or_for_another_session() {
    for limits in [SessionLimits::default(), leases().with_sessions(2)] {
        let service = service(limits);
        let client = service.client();
        let session = lock(&client);
        let outcomes = [session, session + 1].map(|id| client.lease(id).wait(DEADLINE));
        assert_eq!(
            outcomes,
            [Err(LeaseError::Disabled), Err(LeaseError::Ended)]
        );
        assert_eq!(count(client.propose(b"+")), 2);
    }
}

#[test]
fn an_idle_client_without_a_lease_fits_its_keep_alives_to_the_expiry() {
    let service = service(leases().with_sessions(100));
    let idle = service.client_with(Options::new().keep_alive(10 * DEADLINE));
    let silent = service.client_with(Options::new().keep_alive(Duration::MAX));
    let (kept, lost) = (lock(&idle), lock(&silent));
    let mut feed = (service.nodes[0].subscribe_at(Position::at(1))).expect("a feed");
    let ended = crate::until_some("a session ends", || {
        let batch = feed.try_next().expect("no error")?;
        batch.items().find_map(|item| match item.event {
            ringraft::feed::FeedEvent::SessionEnded { session } => Some(session),
            _ => None,
        })
    });
    assert_eq!((ended, lock(&idle)), (lost, kept));
}

#[test]
fn a_client_forgets_the_callers_that_no_longer_wait_for_a_lease() {
    use std::sync::Arc;
    use std::task::{Context, Wake, Waker};

    struct Task;
    #[allow(clippy::manual_noop_waker)] // The test counts its references.
    impl Wake for Task {
        fn wake(self: Arc<Self>) {}
    }

    // Without a session nothing changes, so no caller is ever woken.
    let service = service(leases());
    let (lease, task) = (service.client().lease(1), Arc::new(Task));
    let waker = Waker::from(task.clone());
    for _ in 0..1000 {
        let work = std::pin::pin!(lease.while_valid(async {}));
        assert!(work.poll(&mut Context::from_waker(&waker)).is_ready());
    }
    assert!(Arc::strong_count(&task) < 20);
}

#[test]
fn a_close_waits_until_the_holder_has_stopped_or_the_session_could_expire() {
    // In the first case, the lease outlasts the test.
    for (expiry, is_kept) in [(10 * DEADLINE, false), (EXPIRY / 2, true)] {
        let service = service(SessionLimits::default().with_leases(expiry));
        let (client, other) = (service.client(), service.client());
        let lease = client.lease(lock(&client));
        let began = std::time::Instant::now();
        let left = lease.wait(DEADLINE).expect("it becomes valid");
        let closed = client.close().expect("it is open");
        assert_eq!(lease.remaining(), Duration::ZERO);
        let _kept = if is_kept {
            Some(lease)
        } else {
            // These commands follow a request to close that was sent at once.
            (0..3).for_each(|_| _ = lock(&other));
            let mut feed = (service.nodes[0].subscribe_at(Position::at(1))).expect("a feed");
            while let Some(batch) = feed.try_next().expect("no error") {
                let is_end =
                    |event| matches!(event, ringraft::feed::FeedEvent::SessionEnded { .. });
                assert!(!batch.items().any(|item| is_end(item.event)));
            }
            drop(lease);
            None
        };
        block_on(closed).expect("closed");
        assert!(!is_kept || began.elapsed() >= left + expiry / 3);
    }
}

#[test]
fn a_pipeline_has_a_lease_while_it_is_polled() {
    let service = service(SessionLimits::default().with_leases(EXPIRY / 2));
    let pipeline = ringraft_client::Pipeline::new([service.addresses[0]], &Options::new());
    let mut pipeline = pipeline.expect("a pipeline");
    pipeline.propose(0, b"+").expect("queued");
    let session = crate::until_some("it has a lease", || {
        pipeline.poll(Duration::from_millis(1), |_| ());
        let session = pipeline.session()?;
        pipeline.lease(session).ok().map(|_| session)
    });
    assert_eq!(pipeline.lease(session + 1), Err(LeaseError::Ended));
    until("it lapses", || {
        pipeline.lease(session) == Err(LeaseError::Lapsed)
    });
}
