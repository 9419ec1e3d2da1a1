//! Tests of clients at work while servers are killed and paused. `tests/histories` does the same
//! for longer, and cuts connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use rustix::process::Signal;

use crate::grpc;
use crate::order::{Change, Operation, What, check};
use crate::player::{Game, Player, judge};
use crate::provider::stay_registered;
use crate::servers::Servers;

const CLIENTS: usize = 6;
/// The changes before and after each fault.
const CHANGES: u64 = 50;

#[test]
fn changes_have_one_order_and_no_server_shows_an_earlier_state_whatever_is_killed() {
    let mut servers = grpc::start(3);
    let grpc_addresses: Vec<_> = (0..3).map(|at| grpc::address(&servers, at)).collect();
    let addresses = (0..3).map(|at| format!("127.0.0.1:{}", servers.port(at)));
    let game = Arc::new(Game::new(addresses.collect(), CLIENTS));
    let lists = AtomicU64::new(0);
    let operations: Result<Vec<_>, String> = thread::scope(|scope| {
        let players = (0..CLIENTS).map(|number| Player::new(&game, 0, number));
        let players = players.map(|player| scope.spawn(|| player.play()));
        let players: Vec<_> = players.collect();
        let provider = scope.spawn(|| stay_registered(&grpc_addresses, &game.is_over, &lists));
        let go_on = |servers: &Servers| {
            let until = game.acknowledged() + CHANGES;
            servers.until("clients can work", || {
                let has_failed = players.iter().any(|player| player.is_finished());
                (has_failed || game.acknowledged() >= until).then_some(())
            });
        };
        servers.until("the provider has checked a list", || {
            (provider.is_finished() || lists.load(Ordering::Relaxed) > 0).then_some(())
        });
        go_on(&servers);
        let leader = servers.leader();
        servers.kill(leader);
        go_on(&servers);
        servers.restart(leader);
        go_on(&servers);
        let leader = servers.leader();
        servers.signal(leader, Signal::STOP);
        go_on(&servers);
        servers.signal(leader, Signal::CONT);
        go_on(&servers);
        (0..3).for_each(|at| servers.kill(at));
        (0..3).for_each(|at| servers.restart(at));
        go_on(&servers);
        game.is_over.store(true, Ordering::Relaxed);
        assert_eq!(provider.join().expect("no panic"), Ok(()));
        let played = players
            .into_iter()
            .map(|player| player.join().expect("no panic"));
        played.collect()
    });
    let operations = operations.map(|all| all.into_iter().flatten().collect());
    let outcome = operations.and_then(|operations| judge(&game, operations));
    assert_eq!(outcome, Ok(()));
}

fn operation(id: &str, server: usize, (begin, end): (u64, u64), what: What) -> Operation {
    Operation {
        id: id.into(),
        key: "k".into(),
        server: Some(server),
        begin,
        end,
        what,
    }
}

fn read(server: usize, begin: u64, value: &str) -> Operation {
    let value = (!value.is_empty()).then(|| value.to_owned());
    operation("r", server, (begin, begin + 1), What::Read(value))
}

/// Puts `a` at 1, removes it at 3, and puts `b` at 5. `c` is refused, and the outcome of `d` is
/// unknown.
fn outcome(order: &[&str], reads: &[Operation]) -> Result<(), String> {
    let mut operations = vec![
        operation("a", 0, (1, 2), What::Put),
        operation("x", 0, (3, 4), What::Remove),
        operation("b", 0, (5, 6), What::Put),
        operation("c", 0, (7, 8), What::Refused),
        operation("d", 0, (9, u64::MAX), What::Put),
    ];
    operations.extend_from_slice(reads);
    let order = order.iter().map(|id| Change {
        id: (*id).into(),
        removes: *id == "x",
    });
    check(&order.collect::<Vec<_>>(), &operations)
}

#[test]
fn what_clients_saw_has_to_fit_to_the_order_of_the_changes() {
    let order = ["a", "x", "b"];
    let reads = [read(1, 20, "a"), read(1, 30, ""), read(0, 40, "b")];
    assert_eq!(outcome(&order, &reads), Ok(()));
    let late = ["a", "x", "b", "d"];
    assert_eq!(outcome(&late, &[read(1, 20, ""), read(1, 30, "d")]), Ok(()));
    for (order, reads, says) in [
        (&["a", "x"][..], vec![], "is lost"),
        (&["a", "b"], vec![], "a value all the time"),
        (&["x", "a", "b"], vec![], "is newer"),
        (&["a", "x", "b", "b"], vec![], "twice"),
        (&["a", "x", "b", "c"], vec![], "refused"),
        (&["a", "x", "b", "e"], vec![], "never asked for"),
        (&order, vec![read(0, 20, "a")], "is older"),
        (&order, vec![read(0, 20, "")], "a value all the time"),
        (&order, vec![read(1, 20, "b"), read(1, 30, "a")], "is older"),
        (&order, vec![read(1, 20, "c")], "nobody"),
        (&late, vec![read(1, 7, "d")], "is newer"),
    ] {
        let error = outcome(order, &reads).expect_err(says);
        assert!(error.contains(says), "{error}");
    }
}
