//! Changes to the types of a typed service, each rolled out and back in the simulator.

use std::assert_matches;
use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;

use ringraft::feed::Position;
use ringraft::sim::TestCluster;
use ringraft::typed::{self, App, Context, Error, Replica, machine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::*;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const CANARY: NodeId = NODES[0];

trait Value: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static {}

impl<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static> Value for T {}

/// Uses `T` in each role: as a command, a reply, an event, a query, and in the state.
#[derive(Clone, Serialize, Deserialize)]
struct List<T, const VERSION: u16> {
    items: Vec<T>,
}

impl<T: Value, const VERSION: u16> App for List<T, VERSION> {
    type Command = T;
    type Reply = T;
    type Query = T;
    type QueryReply = Vec<T>;
    type Event = T;

    const VERSION: u16 = VERSION;

    fn apply(&mut self, item: T, cx: &mut Context<'_, Self>) -> T {
        cx.emit(&item);
        self.items.push(item.clone());
        item
    }

    fn query(&self, like: T) -> Vec<T> {
        Vec::from_iter(self.items.iter().filter(|it| **it == like).cloned())
    }
}

fn list<T: Value, const VERSION: u16>() -> impl StateMachine {
    machine(List::<T, VERSION> { items: Vec::new() })
}

fn propose<A: App>(
    cluster: &mut TestCluster,
    id: NodeId,
    command: &A::Command,
) -> Result<A::Reply, Error> {
    let replica = Replica::<A>::new(cluster.node(id));
    cluster
        .block_on(replica.propose(command))
        .map(|it| it.value)
}

fn view<A: App>(cluster: &mut TestCluster, id: NodeId) -> A {
    let replica = Replica::<A>::new(cluster.node(id));
    let view = cluster.block_on(replica.view(Consistency::Linearizable));
    view.expect("answered").value
}

fn snapshot(cluster: &mut TestCluster, id: NodeId) -> Result<(), String> {
    let taken = cluster.node(id).snapshot().expect("taken");
    cluster
        .block_on(taken)
        .map(drop)
        .map_err(|it| it.to_string())
}

/// Checks that a node has these items in its state, and in its events from `first` on.
fn assert_items<T: Value, const VERSION: u16>(cluster: &mut TestCluster, id: NodeId, items: &[T]) {
    assert_eq!(view::<List<T, VERSION>>(cluster, id).items, items, "{id}");
    let replica = Replica::<List<T, VERSION>>::new(cluster.node(id));
    let mut watch = cluster
        .block_on(replica.watch(Position::at(1)))
        .expect("kept");
    for item in items {
        assert_eq!(
            cluster.block_on(watch.next()).expect("an event").value,
            *item
        );
    }
}

#[derive(Debug)]
enum Outcome {
    /// All nodes serve throughout. A value that the earlier type lacks waits for the switch.
    Works,
    /// The same, but upgraded nodes take no command before the switch: the names are hidden.
    Waits,
    /// The first upgraded node stops with this text, and the earlier release goes on there.
    Refused(&'static str),
}

/// Changes a type from `Old` to `New`. `old` and `same` mean the same, and `novel` has no
/// counterpart. The first upgraded node has the value in its log, or else in a snapshot.
fn roll<Old: Value, New: Value, const VERSION: u16>(
    old: Old,
    same: New,
    novel: Option<New>,
    expected: Outcome,
) {
    for has_snapshot in [false, true] {
        let mut cluster = TestCluster::new(has_snapshot.into(), 3, list::<Old, 0>);
        let cluster = &mut cluster;
        propose::<List<Old, 0>>(cluster, CANARY, &old).expect("applied");
        if has_snapshot {
            snapshot(cluster, CANARY).expect("written");
        }
        let mut count = 1;
        match (
            cluster.restart_with(CANARY, list::<New, VERSION>),
            &expected,
        ) {
            (Err(failure), Outcome::Refused(text)) => {
                assert!(failure.to_string().contains(text), "{failure}");
            }
            (Ok(()), Outcome::Works | Outcome::Waits) => {
                let reply = propose::<List<New, VERSION>>(cluster, CANARY, &same);
                match (reply, &expected) {
                    (Ok(reply), Outcome::Works) if reply == same => count += 1,
                    (Err(Error::NotInForce(_)), Outcome::Waits) => {}
                    (reply, _) => panic!("{reply:?}, and expected {expected:?}"),
                }
                if let Some(novel) = &novel {
                    let error =
                        propose::<List<New, VERSION>>(cluster, CANARY, novel).expect_err("early");
                    assert_matches!(error, Error::NotInForce(_));
                    assert!(error.is_transient() && error.definitely_not_applied());
                }
                propose::<List<Old, 0>>(cluster, NODES[1], &old).expect("applied");
                count += 1;
                assert_items::<New, VERSION>(cluster, CANARY, &vec![same.clone(); count]);
                snapshot(cluster, CANARY).expect("written");
            }
            (started, _) => panic!("{started:?}, and expected {expected:?}"),
        }
        cluster
            .restart_with(CANARY, list::<Old, 0>)
            .expect("rolled back");
        for id in NODES {
            assert_items::<Old, 0>(cluster, id, &vec![old.clone(); count]);
        }
        if matches!(expected, Outcome::Refused(_)) {
            continue;
        }
        for id in NODES {
            cluster
                .restart_with(id, list::<New, VERSION>)
                .expect("upgraded");
        }
        cluster.run_until_version(VERSION);
        let mut items = vec![same.clone(); count];
        for item in [Some(&same), novel.as_ref()].into_iter().flatten() {
            assert_eq!(
                propose::<List<New, VERSION>>(cluster, NODES[2], item).as_ref(),
                Ok(item)
            );
            items.push(item.clone());
        }
        for id in NODES {
            assert_items::<New, VERSION>(cluster, id, &items);
        }
    }
}

/// One test for each row: the types of two releases, their values, and the outcome.
macro_rules! changes {
    ($($name:ident: { $($types:item)* } $old:expr => $same:expr, $novel:expr, $version:literal, $outcome:expr;)*) => {$(
        #[test]
        fn $name() {
            #[allow(unused_imports, reason = "each row names one outcome")]
            use Outcome::*;
            $(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $types)*
            roll::<_, _, $version>($old, $same, $novel, $outcome);
        }
    )*};
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Job {
    id: u32,
    user: Option<String>,
}

fn ada() -> Option<String> {
    Some("ada".into())
}

fn job() -> Job {
    Job { id: 1, user: ada() }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Order {
    Drain,
    Pause(u32),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Run { user: Option<String> },
}

fn three() -> u8 {
    3
}

changes! {
    a_new_field_with_a_default:
        { struct New { id: u32, user: Option<String>, #[serde(default = "three")] retries: u8 } }
        job() => New { id: 1, user: ada(), retries: 3 }, Some(New { id: 1, user: ada(), retries: 0 }), 1, Works;
    a_new_optional_field_of_a_strict_type:
        { #[serde(deny_unknown_fields)] struct Old { id: u32 } #[serde(deny_unknown_fields)] struct New { id: u32, user: Option<String> } }
        Old { id: 1 } => New { id: 1, user: None }, Some(New { id: 1, user: ada() }), 1, Works;
    a_new_field_deep_in_a_map_and_a_tuple:
        { struct New { id: u32, user: Option<String>, #[serde(default)] is_held: bool } }
        HashMap::from([(7u8, (1u8, vec![job()]))]) => HashMap::from([(7u8, (1u8, vec![New { id: 1, user: ada(), is_held: false }]))]),
        Some(HashMap::from([(7, (1, vec![New { id: 1, user: ada(), is_held: true }]))])), 1, Works;
    a_new_variant_before_the_others:
        { enum New { Hold, Drain, Pause(u32) } }
        Order::Pause(2) => New::Pause(2), Some(New::Hold), 1, Works;
    a_variant_gets_its_first_field:
        { enum New { Drain { #[serde(default)] force: bool }, Pause(u32) } }
        Order::Drain => New::Drain { force: false }, Some(New::Drain { force: true }), 1, Works;
    a_field_of_a_reply_is_renamed_with_an_alias:
        { struct New { id: u32, #[serde(alias = "user")] owner: Option<String> } }
        job() => New { id: 1, owner: ada() }, None, 1, Refused("`user`: the field has a new name, which earlier clients would miss");
    a_field_is_renamed_and_keeps_its_stored_name:
        { struct New { id: u32, #[serde(rename = "user")] owner: Option<String> } }
        job() => New { id: 1, owner: ada() }, None, 0, Works;
    a_variant_of_a_reply_is_renamed_with_an_alias:
        { enum New { Drain, #[serde(alias = "Pause")] Suspend(u32) } }
        Order::Pause(2) => New::Suspend(2), None, 1, Refused("`Pause`: the variant has a new name");
    an_integer_gets_wider:
        { struct New { id: i64, user: Option<String> } }
        job() => New { id: 1, user: ada() }, Some(New { id: -1, user: ada() }), 1, Works;
    a_field_becomes_optional:
        { struct New { id: Option<u32>, user: Option<String> } }
        job() => New { id: Some(1), user: ada() }, Some(New { id: None, user: ada() }), 1, Works;
    fields_are_reordered_and_get_a_newtype_without_a_version:
        { struct Id(u32); struct New { user: Option<String>, id: Id } }
        job() => New { user: ada(), id: Id(1) }, None, 0, Works;
    a_recursive_type_gets_a_field:
        { struct Old { below: Vec<Old> } struct New { below: Vec<New>, #[serde(default)] size: u8 } }
        Old { below: vec![Old { below: vec![] }] } => New { below: vec![New { below: vec![], size: 0 }], size: 0 },
        Some(New { below: vec![New { below: vec![], size: 1 }], size: 0 }), 1, Works;
    a_tagged_enum_gets_a_field:
        { #[serde(tag = "kind")] enum New { Run { user: Option<String>, #[serde(default)] cores: u8 } } }
        Tagged::Run { user: ada() } => New::Run { user: ada(), cores: 0 }, Some(New::Run { user: ada(), cores: 4 }), 1, Waits;
    a_flattened_struct_gets_a_field:
        { struct Old { #[serde(flatten)] job: Job } struct New { #[serde(flatten)] job: Job, #[serde(default)] cores: u8 } }
        Old { job: job() } => New { job: job(), cores: 0 }, Some(New { job: job(), cores: 4 }), 1, Waits;
    a_new_field_without_a_version:
        { struct New { id: u32, user: Option<String>, #[serde(default)] cores: u8 } }
        job() => New { id: 1, user: ada(), cores: 0 }, None, 0, Refused("at `items.cores`: the field is new. Nothing has changed: raise App::VERSION to 1");
    a_new_field_without_a_default:
        { struct New { id: u32, user: Option<String>, cores: u8 } }
        job() => New { id: 1, user: ada(), cores: 0 }, None, 1, Refused("`items.cores`: the field is new, so it needs #[serde(default)]");
    an_optional_field_is_renamed:
        { struct New { id: u32, owner: Option<String> } }
        job() => New { id: 1, owner: ada() }, None, 1, Refused("`items.user`: the field is gone");
    an_unused_variant_is_removed:
        { enum New { Drain } }
        Order::Drain => New::Drain, None, 1, Refused("`items.Pause`: the variant is gone");
    an_integer_gets_narrower:
        { struct New { id: u16, user: Option<String> } }
        job() => New { id: 1, user: ada() }, None, 1, Refused("it was a u32, and is a u16 now");
    a_tuple_grows:
        { struct Old(u8, u8); struct New(u8, u8, #[serde(default)] u8); }
        Old(1, 2) => New(1, 2, 0), None, 1, Refused("it was a tuple of 2, and is a tuple of 3 now");
    a_field_of_a_tagged_enum_is_renamed:
        { #[serde(tag = "kind")] enum New { Run { owner: Option<String> } } }
        Tagged::Run { user: ada() } => New::Run { owner: ada() }, None, 1, Refused("`items.Run.user`: the field is gone");
    a_field_that_no_outline_shows_is_renamed:
        { struct Old { #[serde(flatten)] job: Job, #[serde(skip_serializing_if = "Option::is_none")] team: Option<String> }
          struct New { #[serde(flatten)] job: Job, #[serde(skip_serializing_if = "Option::is_none")] group: Option<String> } }
        Old { job: job(), team: ada() } => New { job: job(), group: ada() }, None, 1, Refused("at `team`: the type has no field of this name");
    an_untagged_enum_gets_a_variant:
        { #[serde(untagged)] enum Old { Id(u32) } #[serde(untagged)] enum New { Id(u32), Name(String) } }
        Old::Id(1) => New::Id(1), Some(New::Name("ada".into())), 1, Waits;
    an_untagged_enum_gets_a_variant_without_a_version:
        { #[serde(untagged)] enum Old { Id(u32) } #[serde(untagged)] enum New { Id(u32), Name(String) } }
        Old::Id(1) => New::Id(1), None, 0, Refused("`items`: it has other values now. Nothing has changed: raise App::VERSION");
    an_unused_flattened_struct_gets_a_field_without_a_version:
        { struct Old { #[serde(flatten)] job: Job } struct New { #[serde(flatten)] job: Job, #[serde(default)] cores: u8 } }
        None::<Old> => None::<New>, None, 0, Refused("`items.cores`: the field is new. Nothing has changed: raise App::VERSION");
    a_tagged_enum_gets_a_field_without_a_version:
        { #[serde(tag = "kind")] enum New { Run { user: Option<String>, #[serde(default)] cores: u8 } } }
        Tagged::Run { user: ada() } => New::Run { user: ada(), cores: 0 }, None, 0, Refused("`items.Run.cores`: the field is new. Nothing has changed: raise App::VERSION");
    a_strict_tagged_enum_gets_a_variant_without_a_version:
        { #[serde(tag = "kind", deny_unknown_fields)] enum New { Run { user: Option<String> }, Hold } }
        Tagged::Run { user: ada() } => New::Run { user: ada() }, None, 0, Refused("`items.Hold`: the variant is new");
    an_unused_variant_of_a_tagged_enum_is_removed:
        { #[serde(tag = "kind")] enum Old { Run { user: Option<String> }, Hold } }
        Old::Run { user: ada() } => Tagged::Run { user: ada() }, None, 1, Refused("`items.Hold`: the variant is gone");
    a_struct_in_a_tagged_enum_is_renamed_and_has_a_default:
        { #[derive(Default)] struct Limits { cores: u8 } #[serde(tag = "kind")] enum Old { Run { limits: Limits } }
          #[serde(tag = "kind")] enum New { Run { #[serde(default)] quota: Limits } } }
        Old::Run { limits: Limits { cores: 4 } } => New::Run { quota: Limits { cores: 4 } }, None, 1, Refused("`items.Run.limits`: the field is gone");
    a_list_becomes_a_set:
        { struct Old { tags: Vec<u8> } struct New { tags: BTreeSet<u8> } }
        Old { tags: vec![1, 1] } => New { tags: [1].into() }, None, 1, Refused("it was a sequence, and is a set now");
}

#[test]
fn the_names_in_a_command_and_in_the_state_change_with_aliases() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Sink<T, const VERSION: u16> {
        items: Vec<T>,
    }
    impl<T: Value, const VERSION: u16> App for Sink<T, VERSION> {
        type Command = T;
        type Reply = ();
        type Query = ();
        type QueryReply = ();
        type Event = ();

        const VERSION: u16 = VERSION;

        fn apply(&mut self, item: T, _: &mut Context<'_, Self>) {
            self.items.push(item);
        }
        fn query(&self, (): ()) {}
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Run { user: Option<String> },
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        #[serde(alias = "Run")]
        Start {
            #[serde(alias = "user")]
            owner: Option<String>,
        },
    }
    let (old, new) = (Old::Run { user: ada() }, New::Start { owner: ada() });
    let first = || machine(Sink::<Old, 0> { items: Vec::new() });
    let second = || machine(Sink::<New, 1> { items: Vec::new() });
    let mut cluster = TestCluster::new(1, 3, first);
    let cluster = &mut cluster;
    propose::<Sink<Old, 0>>(cluster, CANARY, &old).expect("applied");
    cluster.restart_with(CANARY, second).expect("upgraded");
    propose::<Sink<New, 1>>(cluster, CANARY, &new).expect("applied");
    snapshot(cluster, CANARY).expect("written");
    cluster.restart_with(CANARY, first).expect("rolled back");
    for id in NODES {
        assert_eq!(
            view::<Sink<Old, 0>>(cluster, id).items,
            vec![old.clone(); 2]
        );
        cluster.restart_with(id, second).expect("upgraded");
    }
    cluster.run_until_version(1);
    propose::<Sink<New, 1>>(cluster, CANARY, &new).expect("applied");
    for id in NODES {
        assert_eq!(
            view::<Sink<New, 1>>(cluster, id).items,
            vec![new.clone(); 3]
        );
    }
}

/// Release 1 of a service whose state changes, while its command does not.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    total: u32,
}

/// Release 2 begins with another total, and uses a new field before its version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Careless {
    total: u32,
    #[serde(default)]
    calls: u32,
    #[serde(default)]
    total_at_upgrade: u32,
}

#[derive(Serialize, Deserialize)]
enum OldQuery {
    Total {},
}

#[derive(Serialize, Deserialize)]
enum NewQuery {
    Total { user: Option<String> },
}

impl App for Counter {
    type Command = u32;
    type Reply = ();
    type Query = OldQuery;
    type QueryReply = u32;
    type Event = ();

    fn apply(&mut self, add: u32, _: &mut Context<'_, Self>) {
        self.total += add;
    }

    fn query(&self, _: OldQuery) -> u32 {
        self.total
    }
}

impl App for Careless {
    type Command = u32;
    type Reply = ();
    type Query = NewQuery;
    type QueryReply = u32;
    type Event = ();

    const VERSION: u16 = 1;

    fn apply(&mut self, add: u32, _: &mut Context<'_, Self>) {
        self.total += add;
        self.calls += 1;
    }

    fn query(&self, _: NewQuery) -> u32 {
        self.total
    }

    fn upgrade(&mut self, to: u16) {
        assert_eq!((to, self.calls, self.total_at_upgrade), (1, 0, 0));
        self.total_at_upgrade = self.total;
    }
}

fn careless() -> impl StateMachine {
    machine(Careless {
        total: 100,
        calls: 3,
        total_at_upgrade: 3,
    })
}

/// Node 1 restores a snapshot, and the others replay their logs.
#[test]
fn new_fields_and_another_initial_state_leave_all_nodes_equal() {
    let mut cluster = TestCluster::new(1, 3, || machine(Counter::default()));
    let cluster = &mut cluster;
    propose::<Counter>(cluster, CANARY, &5).expect("applied");
    snapshot(cluster, CANARY).expect("written");
    for id in [NODES[0], NODES[1]] {
        cluster.restart_with(id, careless).expect("upgraded");
        propose::<Careless>(cluster, id, &1).expect("applied");
    }
    cluster.run_for(Duration::from_secs(10)); // The two new nodes compare their states.
    cluster.restart_with(NODES[2], careless).expect("upgraded");
    cluster.run_until_version(1);
    propose::<Careless>(cluster, CANARY, &1).expect("applied");
    let expected = Careless {
        total: 8,
        calls: 1,
        total_at_upgrade: 7,
    };
    for id in NODES {
        assert_eq!(view::<Careless>(cluster, id), expected);
        cluster
            .restart_with(id, careless)
            .expect("it replays the switch");
        assert_eq!(view::<Careless>(cluster, id), expected);
    }
    let late = cluster.restart_with(CANARY, || machine(Counter::default()));
    late.expect_err("the version is effective");
}

#[test]
fn an_initial_list_in_another_order_leaves_all_nodes_equal() {
    let list = |items: [u8; 2]| {
        move || {
            machine(List::<u8, 0> {
                items: items.into(),
            })
        }
    };
    let mut cluster = TestCluster::new(1, 3, list([1, 2]));
    let cluster = &mut cluster;
    propose::<List<u8, 0>>(cluster, CANARY, &3).expect("applied");
    cluster.restart_with(CANARY, list([2, 1])).expect("started");
    assert_eq!(view::<List<u8, 0>>(cluster, CANARY).items, [1, 2, 3]);
}

#[test]
fn a_node_refuses_a_query_with_a_filter_that_it_does_not_know() {
    let mut cluster = TestCluster::new(1, 3, || machine(Counter::default()));
    // Like a client of release 2.
    let later = Replica::<Careless>::new(cluster.node(CANARY));
    let mut read =
        |user| cluster.block_on(later.read(&NewQuery::Total { user }, Consistency::Stale));
    assert_matches!(read(None), Ok(_));
    assert_matches!(read(ada()), Err(Error::NotInForce(why)) if why.contains("`user`"));
}

/// Each switch records its types, so the third release knows those of the second one.
#[test]
fn a_third_release_follows_the_second_one() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Second {
        Drain,
        Pause(u32),
        Hold,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Third {
        Drain,
        Pause(u32),
        Hold,
        Kill,
    }
    let mut cluster = TestCluster::new(1, 3, list::<Order, 0>);
    let cluster = &mut cluster;
    propose::<List<Order, 0>>(cluster, CANARY, &Order::Drain).expect("applied");
    for id in NODES {
        cluster
            .restart_with(id, list::<Second, 1>)
            .expect("upgraded");
    }
    cluster.run_until_version(1);
    cluster.run_for(Duration::from_secs(1));
    let refusal = cluster.restart_with(CANARY, list::<Order, 2>);
    assert!(
        refusal
            .expect_err("it lacks a variant")
            .to_string()
            .contains("`items.Hold`")
    );
    cluster
        .restart_with(CANARY, list::<Third, 2>)
        .expect("upgraded");
    assert_eq!(
        propose::<List<Third, 2>>(cluster, CANARY, &Third::Hold),
        Ok(Third::Hold)
    );
    let early = propose::<List<Third, 2>>(cluster, CANARY, &Third::Kill);
    assert_matches!(early, Err(Error::NotInForce(why)) if why.contains("`Kill`"));
}

#[test]
fn a_release_from_before_the_first_start_of_the_group_is_refused() {
    let mut cluster = TestCluster::new(1, 3, list::<Order, 1>);
    propose::<List<Order, 1>>(&mut cluster, CANARY, &Order::Drain).expect("applied");
    let refusal = cluster.restart_with(CANARY, list::<Order, 0>);
    let refusal = refusal.expect_err("it is earlier").to_string();
    assert!(refusal.contains("version 1"), "{refusal}");
}

/// With `version_of`, the commands of a tagged enum do not wait for the end of the rollout.
#[test]
fn version_of_admits_commands_with_hidden_names() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum New {
        Run {
            user: Option<String>,
            #[serde(default)]
            cores: u8,
        },
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Declaring {
        items: Vec<New>,
    }
    impl App for Declaring {
        type Command = New;
        type Reply = New;
        type Query = ();
        type QueryReply = Vec<New>;
        type Event = New;

        const VERSION: u16 = 1;

        fn apply(&mut self, item: New, cx: &mut Context<'_, Self>) -> New {
            cx.emit(&item);
            self.items.push(item.clone());
            item
        }
        fn query(&self, (): ()) -> Vec<New> {
            self.items.clone()
        }
        fn version_of(New::Run { cores, .. }: &New) -> u16 {
            (*cores > 0).into()
        }
    }
    let mut cluster = TestCluster::new(1, 3, list::<Tagged, 0>);
    let cluster = &mut cluster;
    cluster.leader();
    let declaring = || machine(Declaring { items: Vec::new() });
    cluster.restart_with(CANARY, declaring).expect("upgraded");
    let run = |cores| New::Run { user: ada(), cores };
    assert!(propose::<Declaring>(cluster, CANARY, &run(0)).is_ok());
    assert!(matches!(
        propose::<Declaring>(cluster, CANARY, &run(1)),
        Err(Error::NotInForce(_))
    ));
    assert_items::<Tagged, 0>(cluster, NODES[1], &[Tagged::Run { user: ada() }]);
}

#[test]
fn a_value_that_would_change_is_refused_as_a_command_and_in_a_snapshot() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Account {
        result: Option<serde_json::Value>,
    }
    #[derive(Serialize, Deserialize)]
    enum Command {
        Patch { phone: Option<Option<String>> },
        Finish(serde_json::Value),
    }
    impl App for Account {
        type Command = Command;
        type Reply = Option<()>;
        type Query = ();
        type QueryReply = Option<serde_json::Value>;
        type Event = ();

        fn apply(&mut self, command: Command, _: &mut Context<'_, Self>) -> Option<()> {
            let Command::Finish(result) = command else {
                return None;
            };
            self.result = Some(result);
            Some(())
        }
        fn query(&self, (): ()) -> Option<serde_json::Value> {
            self.result.clone()
        }
    }
    let mut cluster = TestCluster::new(1, 3, || machine(Account::default()));
    let cluster = &mut cluster;
    let patch = Command::Patch { phone: Some(None) };
    let refusal = propose::<Account>(cluster, CANARY, &patch);
    assert_matches!(refusal, Err(Error::Encode(why)) if why.contains("`Patch.phone`"));
    assert!(typed::encode_command::<Account>(&patch).is_err());
    assert_eq!(
        propose::<Account>(cluster, CANARY, &Command::Finish(().into())),
        Ok(Some(()))
    );
    let error = snapshot(cluster, CANARY).expect_err("null would become None");
    assert!(error.contains("at `result`"), "{error}");
    cluster.kill(CANARY);
    cluster.restart(CANARY);
    assert_eq!(view::<Account>(cluster, CANARY).result, Some(().into()));
    propose::<Account>(cluster, CANARY, &Command::Finish(1.into())).expect("applied");
    snapshot(cluster, CANARY).expect("written");
}

#[test]
fn a_state_that_does_not_decode_gets_no_snapshot_and_keeps_its_log() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "state")]
    enum Job {
        Running { token: u128 },
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Jobs {
        jobs: Vec<Job>,
    }
    impl App for Jobs {
        type Command = ();
        type Reply = ();
        type Query = ();
        type QueryReply = ();
        type Event = ();

        fn apply(&mut self, (): (), cx: &mut Context<'_, Self>) {
            let token = cx.fencing_token();
            self.jobs.push(Job::Running { token });
        }
        fn query(&self, (): ()) {}
    }
    let mut cluster = TestCluster::new(1, 3, || machine(Jobs::default()));
    let cluster = &mut cluster;
    propose::<Jobs>(cluster, CANARY, &()).expect("applied");
    for id in NODES {
        view::<Jobs>(cluster, id);
        let error = snapshot(cluster, id).expect_err("a tag hides the type of the token");
        assert!(error.contains("at `jobs[0]`"), "{error}");
    }
    NODES.iter().for_each(|id| cluster.kill(*id));
    NODES.iter().for_each(|id| cluster.restart(*id));
    assert_eq!(view::<Jobs>(cluster, CANARY).jobs.len(), 1);
}

#[path = "../../../examples/upgrade.rs"]
mod example;

#[test]
fn the_example_rolls_out_and_back() {
    example::main().expect("it passes");
}
