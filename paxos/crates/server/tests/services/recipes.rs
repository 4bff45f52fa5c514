//! Each way in which the manual changes a running service, and the mistakes next to it.

use std::{
    collections::{BTreeSet, HashSet, VecDeque},
    time::SystemTime,
};

use paxos::{
    service::{self, Feed, FeedError, Machine, Position},
    typed::TypedStateMachine,
};
use paxos_server::{
    sql::{Outcome, SqlMachine, SqlService, Transaction, sqlx},
    testing::{Cluster, Release, check_upgrade},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Defines the types `State` and `Command` of a release. `apply` has the arms for its commands.
macro_rules! release {
    (
        version $version:literal, new $new:pat,
        $(#[$attribute:meta])* state { $($fields:tt)* }
        commands { $($variants:tt)* }
        apply($state:ident) { $($arms:tt)* }
        $($more:item)*
    ) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        $(#[$attribute])*
        struct State { $($fields)* }

        #[derive(Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        enum Command { $($variants)* }

        impl TypedStateMachine for State {
            type Command = Command;
            type Reply = ();
            type Query = ();
            type Answer = ();

            const VERSION: u32 = $version;
            const FEED_BYTES: usize = 1 << 10;

            fn version_of(command: &Command) -> u32 {
                if matches!([Some(command)], [$new]) { $version } else { 1 }
            }

            fn apply(&mut self, command: Command) {
                let $state = self;
                match command { $($arms)* }
            }

            fn query(&self, (): ()) {}

            $($more)*
        }
    };
}

release! {
    version 1, new None,
    state { items: Vec<u64> }
    commands { Push { item: u64 }, Unused }
    apply(state) { Command::Push { item } => state.items.push(item), Command::Unused => {} }
}

type Old = State;
const PUSH: Command = Command::Push { item: 7 };

async fn upgrade<S: TypedStateMachine + Default>(commands: Vec<S::Command>) -> Result<(), String> {
    Box::pin(check_upgrade(
        Release::in_memory(Old::default(), [PUSH]),
        Release::in_memory(S::default(), commands),
    ))
    .await
}

#[track_caller]
fn assert_fails(outcome: Result<(), String>, expected: &str) {
    assert!(outcome.as_ref().is_err_and(|why| why.contains(expected)), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_command_is_added_another_removed_and_an_old_feed_continues() {
    release! {
        version 2, new Some(Command::Clear),
        state { items: Vec<u64> }
        commands { Push { item: u64 }, Clear }
        apply(state) { Command::Push { item } => state.items.push(item), Command::Clear => state.items.clear() }
    }
    assert_eq!(upgrade::<State>(vec![Command::Clear, Command::Push { item: 1 }]).await, Ok(()));

    let mut cluster = Cluster::start(Old::default()).await;
    for node in 1..=3 {
        let new = cluster.restart_with(node, |_| Ok(Machine::new(State::default()))).await;
        assert_eq!(new.handle().call(&Command::Clear).await.is_ok(), node == 3);
    }
    cluster.handle().call(&PUSH).await.unwrap();
    let mut feed = Feed::new(&cluster.handle(), Position::default());
    assert_eq!(feed.next().await.err(), Some(FeedError::Undecodable(feed.position())));
    assert!(feed.next().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_new_command_without_a_version_is_found() {
    release! {
        version 2, new None,
        state { items: Vec<u64> }
        commands { Push { item: u64 }, Clear }
        apply(state) { Command::Push { item } => state.items.push(item), Command::Clear => state.items.clear() }
    }
    assert_fails(upgrade::<State>(vec![Command::Clear]).await, "has halted");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_field_is_added_to_a_command() {
    release! {
        version 2, new Some(Command::Push { factor: Some(_), .. }),
        state { items: Vec<u64> }
        commands { Push { item: u64, #[serde(default, skip_serializing_if = "Option::is_none")] factor: Option<u64> } }
        apply(state) { Command::Push { item, factor } => state.items.push(item * factor.unwrap_or(1)) }
    }
    assert_eq!(
        upgrade::<State>([None, Some(2)].map(|factor| Command::Push { item: 1, factor }).into()).await,
        Ok(())
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_command_changes_and_fills_a_new_field_of_the_state() {
    release! {
        version 2, new None,
        state { items: Vec<u64>, #[serde(default, skip_serializing_if = "Vec::is_empty")] stamps: Vec<(u64, SystemTime)> }
        commands { Push { item: u64 } }
        apply(state) {
            Command::Push { item } if service::version() < 2 => state.items.push(item),
            Command::Push { .. } => state.stamps.push((service::fencing_token(), service::available_since())),
        }
    }
    assert_eq!(upgrade::<State>(vec![Command::Push { item: 1 }]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_command_that_changes_at_once_is_found() {
    release! {
        version 2, new None,
        state { items: Vec<u64> }
        commands { Push { item: u64 } }
        apply(state) { Command::Push { item } => state.items.push(item + 1) }
    }
    assert_fails(upgrade::<State>(vec![Command::Push { item: 1 }]).await, "states differ");
}

#[tokio::test(start_paused = true)]
async fn a_field_that_the_old_release_cannot_read_is_found_even_if_the_digests_agree() {
    release! {
        version 2, new None,
        state { items: Vec<u64>, #[serde(default)] more: u64 }
        commands { Push { item: u64 } }
        apply(state) { Command::Push { item } => state.items.push(item) }
        fn digest(&self) -> Option<u64> {
            Old { items: self.items.clone() }.digest()
        }
    }
    assert_fails(
        upgrade::<State>(vec![Command::Push { item: 1 }]).await,
        "a new node's snapshot on an old one",
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_state_gets_another_representation_in_memory() {
    release! {
        version 1, new None,
        #[serde(from = "Old", into = "Old")] state { queue: VecDeque<u64> }
        commands { Push { item: u64 } }
        apply(state) { Command::Push { item } => state.queue.push_back(item) }
    }
    impl From<Old> for State {
        fn from(old: Old) -> Self {
            Self { queue: old.items.into() }
        }
    }
    impl From<State> for Old {
        fn from(new: State) -> Self {
            Self { items: new.queue.into() }
        }
    }
    assert_eq!(upgrade::<State>(vec![Command::Push { item: 1 }]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_timer_is_added_with_a_new_command() {
    release! {
        version 2, new Some(Command::Clear),
        state { items: Vec<u64> }
        commands { Push { item: u64 }, Clear }
        apply(state) { Command::Push { item } => state.items.push(item), Command::Clear => state.items.clear() }
        fn timer(&self) -> Option<(SystemTime, Command)> {
            self.items.first().map(|_| (SystemTime::UNIX_EPOCH, Command::Clear))
        }
    }
    assert_eq!(upgrade::<State>(vec![Command::Push { item: 1 }]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_old_node_executes_the_old_command_of_a_new_timer() {
    release! {
        version 2, new None,
        state { items: Vec<u64> }
        commands { Push { item: u64 } }
        apply(state) { Command::Push { item } => state.items.push(item) }
        fn timer(&self) -> Option<(SystemTime, Command)> {
            (!self.items.contains(&0)).then_some((SystemTime::UNIX_EPOCH, Command::Push { item: 0 }))
        }
    }
    assert_eq!(upgrade::<State>(vec![Command::Push { item: 1 }]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_change_that_shows_only_at_the_start_of_the_log_is_found() {
    release! {
        version 2, new None,
        state { items: Vec<u64> }
        commands { Push { item: u64 } }
        apply(state) { Command::Push { item } => state.items.push(item + u64::from(state.items.is_empty())) }
    }
    assert_fails(upgrade::<State>(vec![Command::Push { item: 1 }]).await, "replays the old log");
}

#[tokio::test(start_paused = true)]
async fn a_release_that_orders_a_queue_differently_is_found() {
    release! {
        version 2, new None,
        state { items: Vec<u64> }
        commands { Push { item: u64 } }
        apply(state) { Command::Push { item } => state.items.insert(0, item) }
    }
    assert_fails(upgrade::<State>(vec![Command::Push { item: 1 }]).await, "order of a collection");
}

/// Keeps each number once, in the collection `C`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Seen<C>(C);

impl<C> TypedStateMachine for Seen<C>
where
    C: Clone + Extend<u64> + IntoIterator<Item = u64> + Serialize + DeserializeOwned + Send + 'static,
{
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, number: u64) {
        if !self.0.clone().into_iter().any(|seen| seen == number) {
            self.0.extend([number]);
        }
    }

    fn query(&self, (): ()) {}
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_hashed_collection_may_become_a_sorted_one_but_not_one_in_insertion_order() {
    let hashed = || Release::in_memory(Seen(HashSet::new()), 0..16);
    let sorted = Release::in_memory(Seen(BTreeSet::new()), 0..16);
    assert_eq!(Box::pin(check_upgrade(hashed(), sorted)).await, Ok(()));
    let inserted = Release::in_memory(Seen(Vec::new()), 0..16);
    assert_fails(Box::pin(check_upgrade(hashed(), inserted)).await, "order of a collection");
}

/// A lease that ends by its timer or with its token, and then counts `STEP`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Lease<const STEP: u64> {
    held: Option<(SystemTime, u64)>,
    ended: u64,
}

#[derive(Clone, Serialize, Deserialize)]
enum Leasing {
    Grant { seconds: u64 },
    End { token: u64 },
}

impl<const STEP: u64> TypedStateMachine for Lease<STEP> {
    type Command = Leasing;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Leasing) -> u64 {
        match command {
            Leasing::Grant { seconds } => {
                self.held = Some((
                    service::now() + std::time::Duration::from_secs(seconds),
                    service::fencing_token(),
                ));
            }
            Leasing::End { token } => {
                self.ended += self.held.take_if(|held| held.1 == token).map_or(0, |_| STEP);
            }
        }
        self.held.map_or(0, |held| held.1)
    }

    fn query(&self, (): ()) {}

    fn timer(&self) -> Option<(SystemTime, Leasing)> {
        self.held.map(|(until, token)| (until, Leasing::End { token }))
    }
}

fn leases<const STEP: u64>(seconds: u64) -> Release<Lease<STEP>> {
    Release::in_memory(Lease::default(), [Leasing::Grant { seconds }])
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_change_that_only_a_late_timer_reaches_is_found() {
    for seconds in [30, 30 * 86_400] {
        assert_eq!(Box::pin(check_upgrade(leases::<1>(seconds), leases::<1>(seconds))).await, Ok(()));
        assert_fails(
            Box::pin(check_upgrade(leases::<1>(seconds), leases::<2>(seconds))).await,
            "states differ",
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_that_only_a_client_with_a_token_reaches_is_found() {
    let old = leases::<1>(30).with_client(async |lease| {
        let token = lease.call(&Leasing::Grant { seconds: 30 }).await?;
        lease.call(&Leasing::End { token }).await.map(drop)
    });
    assert_fails(Box::pin(check_upgrade(old, leases::<2>(30))).await, "states differ");
}

struct Table<const VERSION: u32>;

impl<const VERSION: u32> SqlService for Table<VERSION> {
    type Command = i64;
    type Reply = ();
    type Rejection = ();
    type Query = ();
    type Answer = ();

    const VERSION: u32 = VERSION;
    const MIGRATIONS: &[&str] =
        ["CREATE TABLE t (a)", "ALTER TABLE t ADD COLUMN b"].split_at(VERSION as usize).0;

    async fn apply(tx: &mut Transaction, value: i64) -> Outcome<Self> {
        let insert = if service::version() < 2 {
            "INSERT INTO t (a) VALUES (?)"
        } else {
            "INSERT INTO t (b) VALUES (?)"
        };
        sqlx::query(insert).bind(value).execute(tx).await.unwrap();
        Ok(())
    }

    async fn query(_: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<()> {
        Ok(())
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_column_is_added() {
    let upgrade = check_upgrade::<SqlMachine<Table<1>>, SqlMachine<Table<2>>>(
        Release::sqlite([1]),
        Release::sqlite([2]),
    );
    assert_eq!(Box::pin(upgrade).await, Ok(()));
}
