//! Decides which way a flush of a log takes: through the journal, or by the log's own files.
//! `decide` is a pure function; `enqueue.rs` collects the facts, and carries the decision out.
//!
//! Invariants:
//! - The journal takes new files only while it is in use, and only from a log with the flag "needs
//!   the journal".
//! - A file of which the journal has entries is never flushed without it, because a replay would
//!   bring back old bytes.
//!
//! The test `no_facts_break_the_invariants` tries all facts.

/// The facts about a flush, its log and the journal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub(super) is_in_use: bool,
    /// Many logs flush at this moment.
    pub(super) is_many: bool,
    /// Many logs have flushed at the same time lately, or do so now.
    pub(super) is_shared: bool,
    /// The flush does not exceed the share of one log in a batch. Few logs have at least the limit
    /// of a short flush.
    pub(super) is_small: bool,
    /// The log's flushes are short on the whole, and direct writes are possible.
    pub(super) is_short: bool,
    /// The flush completes a segment, while the journal still keeps an earlier segment open.
    pub(super) seals_another: bool,
    /// The log's flag "needs the journal" is set.
    pub(super) has_flag: bool,
    /// The journal has entries of a file of this flush.
    pub(super) has_entries: bool,
}

/// The way of a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// The log flushes its own files.
    Own,
    /// The log flushes its own files, and sets its flag, so that it can use the journal next.
    OwnWithFlag,
    /// All files are copied into a batch, as far as that has space.
    Journal,
    /// The files with entries are copied into a batch, and the other files are flushed beside it.
    KnownFiles,
    /// All files are flushed beside a batch, which makes the journal forget their entries.
    Leave,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) route: Route,
    /// The log has to earn its credit anew (`credit.rs`).
    pub(super) resets_credit: bool,
}

pub(super) fn decide(facts: Facts) -> Decision {
    // Few logs have few descriptors: the journal keeps at most one full segment of each open.
    let is_behind = facts.seals_another && !facts.is_shared;
    let may_stay =
        facts.is_in_use && facts.is_small && (facts.is_shared || facts.is_short && !is_behind);
    let gains = may_stay && (facts.is_many || facts.is_short);
    let route = if gains && facts.has_flag {
        Route::Journal
    } else if facts.has_entries && may_stay {
        Route::KnownFiles
    } else if facts.has_entries {
        Route::Leave
    } else if gains {
        Route::OwnWithFlag
    } else {
        Route::Own
    };
    Decision {
        route,
        resets_credit: !facts.is_small || is_behind,
    }
}

#[cfg(test)]
mod tests {
    use super::Route::*;
    use super::*;

    /// The facts that are named in `words`.
    fn facts(words: &str) -> Facts {
        let mut facts = Facts::default();
        for word in words.split_whitespace() {
            *match word {
                "in_use" => &mut facts.is_in_use,
                "many" => &mut facts.is_many,
                "shared" => &mut facts.is_shared,
                "small" => &mut facts.is_small,
                "short" => &mut facts.is_short,
                "seals" => &mut facts.seals_another,
                "flag" => &mut facts.has_flag,
                "entries" => &mut facts.has_entries,
                _ => panic!("{word} is no fact"),
            } = true;
        }
        facts
    }

    #[test]
    fn each_kind_of_flush_has_its_route() {
        for (words, route, resets_credit) in [
            // One log.
            ("small short", Own, false),
            ("in_use small", Own, false),
            ("in_use small short", OwnWithFlag, false),
            ("in_use small short flag", Journal, false),
            ("in_use small short flag entries", Journal, false),
            ("in_use small flag entries", Leave, false),
            ("in_use short flag entries", Leave, true),
            ("in_use short flag", Own, true),
            ("in_use small short seals flag entries", Leave, true),
            // Many logs.
            ("many shared small", Own, false),
            ("in_use many shared small", OwnWithFlag, false),
            ("in_use many shared small flag", Journal, false),
            ("in_use many shared small seals flag", Journal, false),
            ("in_use many shared flag", Own, true),
            ("in_use many shared flag entries", Leave, true),
            // A lull between the flushes of many logs.
            ("in_use shared small flag", Own, false),
            ("in_use shared small flag entries", KnownFiles, false),
            // A journal that has failed, or is ending.
            ("many shared small short flag", Own, false),
            ("many shared small short flag entries", Leave, false),
        ] {
            let expected = Decision {
                route,
                resets_credit,
            };
            assert_eq!(decide(facts(words)), expected, "{words}");
        }
    }

    #[test]
    fn no_facts_break_the_invariants() {
        let words = "in_use many shared small short seals flag entries";
        for bits in 0..1 << 8 {
            let chosen = words
                .split(' ')
                .zip(0..)
                .filter(|(_, at)| bits >> at & 1 == 1);
            let facts = facts(&Vec::from_iter(chosen.map(|(word, _)| word)).join(" "));
            let is_sound = match decide(facts).route {
                Own => !facts.has_entries,
                OwnWithFlag => !facts.has_entries && facts.is_in_use && !facts.has_flag,
                Journal => facts.is_in_use && facts.is_small && facts.has_flag,
                KnownFiles => facts.is_in_use && facts.is_small && facts.has_entries,
                Leave => facts.has_entries,
            };
            assert!(is_sound, "{facts:?}: {:?}", decide(facts));
        }
    }
}
