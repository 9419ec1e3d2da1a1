//! An exhaustive model of a group's life cycle. It calls the rules in `src/life_cycle.rs`, and checks the four promises (`promises.rs`).
//!
//! Nodes start and meet in any order (`nodes.rs`), and an operator errs a few times (`operator.rs`). Each history adds one command.
//!
//! Known limits of the product, which the model leaves out:
//! - A voter returns from an earlier copy of its own directory. So a clone has the id and the list of its original, and no data.
//! - A backup is restored again, beside a group that began with it.
//! - Promise 2 holds once the nodes have judged, and have passed their stops on.
//! - Promise 3 holds for groups with commands, and for their members that have all committed entries.
//!
//! Not modelled: terms and log matching, a deposed leader that still leads, cluster names, wrong addresses, earlier releases, the removal of
//! members and the promotion of learners.

mod fingerprint;
#[allow(dead_code)]
#[path = "../../src/life_cycle.rs"]
mod life_cycle;
mod nodes;
mod operator;
mod promises;
mod rules;
mod search;
mod world;

use life_cycle::{Meeting, Side};
use operator::Move;
use rules::Rules;
use search::{Model, Moves};
use world::Location;

const ALL: Moves = Moves {
    name: "all",
    allows: |_| true,
};
const NO_CLONE: Moves = Moves {
    name: "no clone",
    allows: |action| !matches!(action, Move::Clone(_)),
};
/// No clone, no restore, and a wipe only of one kind: undeclared, with the old volume kept.
const PLAIN: Moves = Moves {
    name: "plain",
    allows: |action| match *action {
        Move::Clone(_) | Move::Restore(_) => false,
        Move::Wipe { old, replaces, .. } => old == Location::Unmounted && !replaces,
        _ => true,
    },
};
const LISTS_AND_RESETS: Moves = Moves {
    name: "wrong lists and resets",
    allows: |action| {
        matches!(
            action,
            Move::StartAlone(_) | Move::Mistype { .. } | Move::Reset(_)
        )
    },
};

#[test]
fn the_small_models_keep_the_promises() {
    prove([
        model(3, 0, ALL).with_faults(None),
        model(3, 1, ALL),
        model(4, 0, ALL).with_faults(None),
        model(5, 0, ALL),
    ]);
}

#[test]
#[ignore = "takes minutes, and needs an optimised build"]
fn three_nodes_keep_the_promises_after_any_two_moves() {
    prove([model(3, 2, ALL)]);
}

#[test]
#[ignore = "takes minutes, and needs an optimised build"]
fn the_large_models_keep_the_promises() {
    prove([
        model(3, 1, ALL).with_faults(Some(2)),
        model(3, 2, PLAIN).with_faults(Some(1)),
        model(3, 3, PLAIN),
        model(4, 1, ALL),
        model(4, 2, PLAIN),
        model(4, 2, NO_CLONE).connected(),
        model(4, 3, PLAIN).connected(),
        model(5, 1, LISTS_AND_RESETS),
        model(5, 1, ALL).connected(),
        model(5, 2, PLAIN).connected(),
    ]);
}

/// A restored member starts late, and another one is wiped meanwhile.
#[test]
fn counting_the_vote_of_a_stand_in_breaks_promise_1() {
    let moves = Moves {
        name: "restores and wipes",
        allows: |action| matches!(action, Move::Restore(0b111) | Move::Wipe { .. }),
    };
    let mut model = model(3, 2, moves).connected();
    prove([model]);
    (model.rules.is_stand_in, model.promises) = (|_, _| false, &[1]);
    println!(
        "{}",
        model
            .search()
            .expect_err("the model misses the broken rule")
    );
}

#[test]
fn following_a_tentative_leader_breaks_promise_1() {
    let may_follow = |_, drawn, leader| life_cycle::History::may_follow(false, drawn, leader);
    refute(
        &[1],
        Rules {
            may_follow,
            ..Rules::REAL
        },
    );
}

#[test]
fn overlooking_the_commands_of_a_rival_breaks_promise_2() {
    let judge = |meeting: &Meeting| {
        let other = Side {
            has_commands: false,
            ..meeting.other
        };
        life_cycle::judge(&Meeting { other, ..*meeting })
    };
    refute(
        &[2],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

#[test]
fn assuming_that_a_rival_has_a_leader_breaks_promise_3() {
    let judge = |meeting: &Meeting| {
        let other = Side {
            has_leader: true,
            ..meeting.other
        };
        life_cycle::judge(&Meeting { other, ..*meeting })
    };
    refute(
        &[3],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

#[test]
fn stopping_a_declared_replacement_breaks_promise_4() {
    let judge = |meeting: &Meeting| {
        life_cycle::judge(&Meeting {
            replaces: false,
            ..*meeting
        })
    };
    refute(
        &[4],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

/// All promises, and no faults.
fn model(node_count: usize, move_count: u8, moves: Moves) -> Model {
    Model {
        rules: Rules::REAL,
        node_count,
        move_count,
        fault_count: Some(0),
        starts_connected: false,
        moves,
        promises: &[1, 2, 3, 4],
    }
}

fn prove(models: impl IntoIterator<Item = Model>) {
    let mut total = 0;
    for model in models {
        let result = model.search();
        let state_count = result.unwrap_or_else(|trace| panic!("{model}: failed\n{trace}"));
        println!("{model}: {state_count} states");
        total += state_count;
    }
    println!("{total} states passed");
}

/// The real rules pass this model, so a counterexample is due to the broken rule.
fn refute(promises: &'static [u8], rules: Rules) {
    let model = Model {
        rules,
        promises,
        ..model(3, 1, ALL)
    };
    println!(
        "{}",
        model
            .search()
            .expect_err("the model misses the broken rule")
    );
}
