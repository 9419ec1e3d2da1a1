//! An exhaustive model of a group's life cycle. It calls the rules in `src/life_cycle/rules.rs`,
//! and checks promises 1 to 5 and the advice (`promises.rs`).
//!
//! Nodes start and meet in any order (`nodes.rs`), and an operator errs a few times
//! (`operator.rs`). Each history adds one command, and one more after a directory is copied.
//!
//! Known limits of the product, which the model leaves out:
//! - A voter returns from an earlier copy at its own address. So a clone has no data.
//! - The only voter of a group needs no vote, so its copy or its leftover elects itself.
//! - A group begins twice with one backup. So a backup is restored once, on one machine for each
//!   id.
//! - A restored group does not stop for a leftover without a leader.
//! - A leader has been deposed, and does not know it.
//! - A move is committed, and no running node knows it. So a commit reaches its quorum at once.
//! - Promise 5 holds once the nodes have judged, and only a leader's own meetings count. The only
//!   voter yields to a group that serves, and to a listed node that was reset from the same parent.
//!
//! Not modelled: terms and log matching, cluster names, wrong or unconfirmed addresses, a second
//! move of one node, a copy without a client's command, the choice between two connections with one
//! id, earlier releases, the removal of members, the promotion of learners, and joint entries.

mod fingerprint;
#[allow(dead_code)]
#[path = "../../src/life_cycle/rules.rs"]
mod life_cycle;
mod nodes;
mod operator;
mod promises;
mod rules;
mod search;
mod world;

use life_cycle::{Ancestry, Cause, Decision, History, Known, Meeting, Relation, Side};
use operator::Move;
use rules::Rules;
use search::{ADVICE, Model, Moves};
use world::Location;

const ALL: Moves = Moves {
    name: "all",
    allows: |_| true,
};
/// The moves that keep every directory at its address, and skip nothing.
const DISKS: Moves = Moves {
    name: "disks and lists",
    allows: |action| {
        !matches!(
            action,
            Move::Copy(_) | Move::Relocate { .. } | Move::Skip { .. } | Move::Reuse { .. }
        )
    },
};
const NO_CLONE: Moves = Moves {
    name: "disks and lists, no clone",
    allows: |action| (DISKS.allows)(action) && !matches!(action, Move::Clone(_)),
};
/// No clone, no restore, and a wipe only of one kind: undeclared, with the old volume kept.
const PLAIN: Moves = Moves {
    name: "plain",
    allows: |action| match *action {
        Move::Clone(_) | Move::Restore(_) => false,
        Move::Wipe { .. } => is_plain_wipe(action),
        _ => (DISKS.allows)(action),
    },
};
const COPIES: Moves = Moves {
    name: "copies, moves and resets",
    allows: |action| {
        matches!(
            action,
            Move::Copy(_) | Move::Relocate { .. } | Move::Boot(_) | Move::Reset(_)
        )
    },
};
const MOVES: Moves = Moves {
    name: "moves without new lists",
    allows: |action| {
        matches!(
            action,
            Move::Relocate { relists: false, .. } | Move::Boot(_)
        )
    },
};
const REUSE: Moves = Moves {
    name: "a second cluster, wipes and resets",
    allows: |action| matches!(action, Move::Reuse { .. } | Move::Reset(_)) || is_plain_wipe(action),
};
const RESETS: Moves = Moves {
    name: "resets",
    allows: |action| matches!(action, Move::Reset(_) | Move::Resume(_)),
};
const SKIPS: Moves = Moves {
    name: "skips, wipes and resets",
    allows: |action| matches!(action, Move::Skip { .. } | Move::Reset(_)) || is_plain_wipe(action),
};
const WIPES: Moves = Moves {
    name: "wipes",
    allows: is_plain_wipe,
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
        model(2, 2, COPIES),
        model(3, 2, RESETS).connected(),
        model(4, 1, SKIPS).connected().with_learner(),
        model(3, 2, WIPES).connected().with_housekeeping(),
    ]);
}

#[test]
#[ignore = "takes minutes, and needs an optimised build"]
fn three_nodes_keep_the_promises_after_any_two_moves() {
    prove([model(3, 2, DISKS)]);
}

#[test]
#[ignore = "takes minutes, and needs an optimised build"]
fn the_large_models_keep_the_promises() {
    prove([
        model(3, 1, DISKS).with_faults(Some(2)),
        model(3, 2, PLAIN).with_faults(Some(1)),
        model(3, 3, PLAIN),
        model(4, 1, DISKS),
        model(4, 2, PLAIN),
        model(4, 2, NO_CLONE).connected(),
        model(4, 3, PLAIN).connected(),
        model(5, 1, LISTS_AND_RESETS),
        model(5, 1, DISKS).connected(),
        model(5, 2, PLAIN).connected(),
    ]);
}

#[test]
#[ignore = "takes minutes, and needs an optimised build"]
fn copies_second_clusters_and_skips_keep_the_promises() {
    prove([
        model(3, 1, ALL).with_faults(Some(1)),
        model(3, 2, COPIES).connected(),
        model(3, 2, REUSE).connected(),
        model(3, 3, RESETS).connected(),
        model(3, 2, PLAIN).with_housekeeping(),
        model(4, 1, ALL).connected().with_learner(),
        model(4, 2, SKIPS).connected().with_learner(),
    ]);
}

/// A restored member starts late, and another one is wiped meanwhile.
#[test]
fn counting_the_vote_of_an_empty_voter_breaks_promise_1() {
    let moves = Moves {
        name: "restores and wipes",
        allows: |action| matches!(action, Move::Restore(0b111) | Move::Wipe { .. }),
    };
    let mut model = model(3, 2, moves).connected();
    prove([model]);
    (model.rules.is_empty_voter, model.promises) = (|_, _| false, &[1]);
    println!(
        "{}",
        model
            .search()
            .expect_err("the model misses the broken rule")
    );
}

#[test]
fn following_a_tentative_leader_breaks_promise_1() {
    let may_follow = |_, drawn, leader| History::may_follow(false, drawn, leader);
    refute(
        model(3, 1, DISKS),
        &[1],
        Rules {
            may_follow,
            ..Rules::REAL
        },
    );
}

/// A second cluster still has a voter record at the address of a node.
#[test]
fn stopping_for_any_leader_with_a_voter_record_here_breaks_promise_2() {
    let judge = |meeting: &Meeting| {
        let Meeting { own, other, .. } = meeting;
        let is_taken = !own.history.fits(other.history)
            && own.is_written
            && other.is_written
            && other.has_leader
            && other.relation == Relation::VoterRecord
            && !meeting.is_holder
            && meeting.ancestry != Ancestry::Ancestor;
        life_cycle::judge(meeting).or(is_taken.then_some(Decision::Stop(Cause::VoterRecordTaken)))
    };
    refute(
        model(3, 1, REUSE).connected(),
        &[2],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

#[test]
fn obeying_a_reset_on_a_copy_breaks_promise_2() {
    let judge = |meeting: &Meeting| {
        let is_reset = meeting.ancestry == Ancestry::Descendant && meeting.is_holder;
        life_cycle::judge(meeting).or(is_reset.then_some(Decision::Stop(Cause::Reset)))
    };
    let moves = Moves {
        name: "copies and resets",
        allows: |action| matches!(action, Move::Copy(_) | Move::Reset(_)),
    };
    refute(
        model(3, 2, moves).connected(),
        &[2],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

#[test]
fn taking_a_skip_for_a_reset_breaks_promise_2() {
    let judge = |meeting: &Meeting| {
        let ancestry = if meeting.ancestry == Ancestry::Same {
            Ancestry::Descendant
        } else {
            meeting.ancestry
        };
        life_cycle::judge(&Meeting {
            ancestry,
            ..*meeting
        })
    };
    refute(
        model(4, 1, SKIPS).connected().with_learner(),
        &[2],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

/// A node moves, and its old machine boots.
#[test]
fn admitting_by_incarnation_alone_breaks_promise_3() {
    let admit = |known: &Known, peer: &_| {
        life_cycle::admit(
            &Known {
                address: None,
                ..*known
            },
            peer,
        )
    };
    refute(
        model(3, 1, MOVES).connected(),
        &[3],
        Rules {
            admit,
            ..Rules::REAL
        },
    );
}

/// The old machine gets the entry that moves its voter record, and a list still has its address.
#[test]
fn replicating_to_an_old_machine_breaks_promise_3() {
    refute(
        model(3, 1, MOVES).with_faults(Some(2)),
        &[1, 3],
        Rules {
            replicates_elsewhere: true,
            ..Rules::REAL
        },
    );
}

#[test]
fn comparing_only_the_initial_members_breaks_promise_4() {
    let fits = |own: History, other| {
        History {
            is_tentative: true,
            ..own
        }
        .fits(other)
    };
    refute(
        model(3, 2, WIPES).connected(),
        &[4],
        Rules {
            fits,
            ..Rules::REAL
        },
    );
}

#[test]
fn overlooking_the_data_of_a_rival_breaks_promise_5() {
    let judge = |meeting: &Meeting| {
        let other = Side {
            is_written: false,
            ..meeting.other
        };
        life_cycle::judge(&Meeting { other, ..*meeting })
    };
    refute(
        model(3, 2, WIPES).connected().with_housekeeping(),
        &[5],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

/// The operator resets the members on two survivors.
#[test]
fn overlooking_a_sibling_breaks_promise_5() {
    let judge = |meeting: &Meeting| {
        life_cycle::judge(meeting).filter(|_| meeting.ancestry != Ancestry::Sibling)
    };
    refute(
        model(3, 2, RESETS).connected(),
        &[5],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

#[test]
fn stopping_a_declared_replacement_breaks_the_advice() {
    let judge = |meeting: &Meeting| {
        life_cycle::judge(&Meeting {
            replaces: false,
            ..*meeting
        })
    };
    refute(
        model(3, 1, DISKS),
        &[ADVICE],
        Rules {
            judge,
            ..Rules::REAL
        },
    );
}

fn is_plain_wipe(action: &Move) -> bool {
    matches!(
        action,
        Move::Wipe {
            old: Location::Unmounted,
            replaces: false,
            ..
        }
    )
}

/// All promises, and no faults.
fn model(node_count: usize, move_count: u8, moves: Moves) -> Model {
    Model {
        rules: Rules::REAL,
        node_count,
        has_learner: false,
        keeps_house: false,
        move_count,
        fault_count: Some(0),
        starts_connected: false,
        moves,
        promises: &[1, 2, 3, 4, 5, ADVICE],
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

/// The real rules pass the model, so a counterexample is due to the broken rule.
fn refute(model: Model, promises: &'static [u8], rules: Rules) {
    prove([Model { promises, ..model }]);
    let model = Model {
        rules,
        promises,
        ..model
    };
    println!(
        "{}",
        model
            .search()
            .expect_err("the model misses the broken rule")
    );
}
