//! The commands of a client are applied in the order of its calls.

use std::assert_matches;
use std::time::Duration;

use ringraft::ServeOptions;
use ringraft_client::{Client, Error, Options};
use ringraft_session::wire::{self, Commands, Outcome, Response, Role, Status};
use ringraft_session::{NodeId, RandomHalf};

use super::raw::{Raw, frame};
use super::{Rig, count, outcome};
use crate::api::{lead, listen};

#[test]
fn no_command_overtakes_one_that_was_lost_on_its_way_to_the_leader() {
    let site = Rig::proxied(2, Duration::from_secs(3), &[]);
    lead(&site.nodes, 1);
    let client = Client::new([site.client_proxies[1].addr], &Options::new()).expect("a client");
    assert_eq!(count(client.propose(b"open")), 1);
    let deposit = Ok(site.lose(1, &client, b"deposit"));
    let withdrawal = client.propose(b"withdraw");
    assert_eq!([count(deposit), count(withdrawal)], [2, 3]);
}

#[test]
fn the_commands_after_failed_ones_keep_their_order() {
    let service = Rig::serving_one(&ServeOptions::new());
    let client = service.client();
    let long = vec![7; crate::api::MAX_ENTRY];
    let pending =
        Vec::from_iter((0..60).map(|at| client.propose(if at % 6 == 3 { &long } else { b"+" })));
    let replies = pending.into_iter().filter_map(|it| outcome(it).ok());
    assert!(replies.map(|reply| reply.bytes[0]).eq(1..=50));
}

#[test]
fn without_sessions_a_command_that_was_overtaken_is_not_repeated() {
    let (listener, addr) = listen();
    let options = Options::new().connection_timeout(Duration::MAX);
    let client = Client::new([addr], &options).expect("a client");
    let [first, second, third] = [(); 3].map(|()| client.propose(b"+"));
    let mut node = Raw::accept(&listener, 4);
    let status = Status {
        cluster: 1,
        group: 0,
        node: NodeId(1),
        max_in_flight: 9,
        max_request_bytes: 99,
        role: Role::Leader,
        has_sessions: false,
        generation: 0,
        uid: 0,
        random_half: RandomHalf::NONE,
    };
    node.send(&frame(wire::STATUS, |out| status.encode(out)));
    let mut answer = |answers: &[(u32, Outcome)]| {
        let sent = std::iter::from_fn(|| node.next())
            .find(|it| it.kind == wire::COMMANDS)
            .expect("commands");
        let commands = Commands::decode(&sent.body).expect("valid");
        assert!(
            commands
                .iter()
                .map(|it| it.0 as u32)
                .eq(answers.iter().map(|it| it.0))
        );
        for &(id, outcome) in answers {
            let response = Response {
                is_call: false,
                id,
                outcome,
                value: 9,
                bytes: &[],
            };
            node.send(&frame(wire::ANSWERS, |out| response.encode(out)));
        }
    };
    answer(&[
        (1, Outcome::Unavailable),
        (2, Outcome::Done),
        (3, Outcome::Unavailable),
    ]);
    answer(&[(3, Outcome::Done)]);
    assert_matches!(outcome(first), Err(Error::Unavailable(why)) if why.contains("overtaken"));
    assert!(outcome(second).is_ok() && outcome(third).is_ok());
}
