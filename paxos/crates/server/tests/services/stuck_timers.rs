//! Timers that stay due: stuck ones, and those that work off a backlog.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use paxos::{
    alarm::AlarmKind,
    service,
    typed::{Service, TypedStateMachine},
};
use paxos_server::{
    kv::{self, Fault, KvService, Table, View},
    sql::{self, SqlService, sqlx},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Its timer is due while it has jobs.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue {
    jobs: u32,
    defect: Option<Defect>,
    schedule: Schedule,
    noise: u32,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Defect {
    Refuses,
    CountsAndRefuses,
    DoesNothing,
    RefusesEveryTenthJob,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
enum Schedule {
    #[default]
    Fixed,
    Now,
    /// The command contains the time too.
    NowInCommand,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u32),
    Repair,
    Noise,
    Work(Option<SystemTime>),
}

impl TypedStateMachine for Queue {
    type Command = Command;
    type Reply = Result<(), String>;
    type Query = ();
    type Answer = u32;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match (command, self.defect) {
            (Command::Add(jobs), _) => self.jobs += jobs,
            (Command::Repair, _) => self.defect = None,
            (Command::Noise, _) => self.noise += 1,
            (Command::Work(_), None) => self.jobs -= 1,
            (Command::Work(_), Some(Defect::DoesNothing)) => {}
            (Command::Work(_), Some(Defect::Refuses)) => return Err("out of\npaper".into()),
            (Command::Work(_), Some(Defect::CountsAndRefuses)) => {
                self.noise += 1;
                return Err("out of paper".into());
            }
            (Command::Work(_), Some(Defect::RefusesEveryTenthJob)) => {
                self.jobs -= 1;
                return if self.jobs.is_multiple_of(10) { Err("a bad job".into()) } else { Ok(()) };
            }
        }
        Ok(())
    }

    fn query(&self, (): ()) -> u32 {
        self.jobs
    }

    fn timer(&self) -> Option<(SystemTime, Command)> {
        (self.jobs > 0).then(|| match self.schedule {
            Schedule::Fixed => (UNIX_EPOCH, Command::Work(None)),
            Schedule::Now => (service::now(), Command::Work(None)),
            Schedule::NowInCommand => (service::now(), Command::Work(Some(service::now()))),
        })
    }
}

async fn start(jobs: u32, defect: Option<Defect>, schedule: Schedule) -> Cluster<Queue> {
    let cluster = Cluster::start(Queue { defect, schedule, ..Queue::default() }).await;
    cluster.handle().call(&Command::Add(jobs)).await.unwrap().unwrap();
    cluster
}

async fn alarm<S: Service>(cluster: &Cluster<S>) -> Option<String> {
    let alarms = cluster.replica(cluster.leader().await).group().alarms().list();
    alarms.into_iter().find(|alarm| alarm.kind == AlarmKind::TimerFails).map(|alarm| alarm.text)
}

async fn slot(cluster: &Cluster<Queue>) -> u64 {
    cluster.replica(1).group().read_barrier().await.unwrap().0
}

async fn is_reported_slowed_and_resumed(defect: Defect, schedule: Schedule, why: &str) {
    let cluster = start(100, Some(defect), schedule).await;
    for _ in 0..150 {
        cluster.handle().call(&Command::Noise).await.unwrap().unwrap();
        sleep(SECOND / 10).await;
    }
    let text = alarm(&cluster).await.unwrap_or_default();
    assert!(text.contains(why), "{defect:?}, {schedule:?}: {text:?}");
    let before = slot(&cluster).await;
    sleep(10 * SECOND).await;
    assert!((5..=11).contains(&(slot(&cluster).await - before)));
    assert_eq!(cluster.replica(cluster.leader().await).group().metrics().alarms.get(), 1);
    cluster.handle().call(&Command::Repair).await.unwrap().unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(cluster.handle().query(&()).await, Ok(0));
    assert_eq!(alarm(&cluster).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_timer_whose_command_is_refused_is_reported_and_slowed_until_it_is_repaired() {
    is_reported_slowed_and_resumed(Defect::Refuses, Schedule::Fixed, "refused (out of paper)").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn every_kind_of_stuck_timer_is_reported_and_slowed_among_other_commands() {
    for schedule in [Schedule::Fixed, Schedule::Now, Schedule::NowInCommand] {
        is_reported_slowed_and_resumed(Defect::Refuses, schedule, "out of paper").await;
        is_reported_slowed_and_resumed(Defect::DoesNothing, schedule, "changes nothing").await;
    }
    for schedule in [Schedule::Fixed, Schedule::Now] {
        is_reported_slowed_and_resumed(Defect::CountsAndRefuses, schedule, "out of paper").await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stuck_timer_is_reported_although_no_leader_lasts() {
    for defect in [Defect::Refuses, Defect::DoesNothing] {
        let cluster = start(1, Some(defect), Schedule::Now).await;
        for _ in 0..3 {
            sleep(4 * SECOND).await;
            let leader = cluster.leader().await;
            cluster.replica(leader).group().transfer_leadership(paxos::NodeId(leader % 3 + 1)).await.unwrap();
        }
        sleep(2 * SECOND).await;
        assert!(alarm(&cluster).await.is_some(), "{defect:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_backlog_is_neither_slowed_nor_reported() {
    for (jobs, defect, schedule) in [
        (9_900, None, Schedule::Fixed),
        (10_100, None, Schedule::Now),
        (200, Some(Defect::RefusesEveryTenthJob), Schedule::Fixed),
    ] {
        let cluster = start(jobs, defect, schedule).await;
        sleep(SECOND).await;
        assert_eq!(cluster.handle().query(&()).await, Ok(0));
        assert_eq!(cluster.replica(cluster.leader().await).group().metrics().alarms.get(), 0);
    }
}

/// `Some` stores a number, or removes it if it is 0. At 1 the timer's command exceeds a limit, and at 2 it does nothing.
struct Stored;

const MODE: Table<(), u8> = Table::new("mode");
const NAMES: Table<Vec<u8>, ()> = Table::new("names");

impl KvService for Stored {
    type Command = Option<u8>;
    type Reply = ();
    type Rejection = ();
    type Query = ();
    type Answer = ();

    fn apply(tx: &mut kv::Transaction, command: Option<u8>) -> kv::Outcome<Self> {
        match command {
            Some(0) => _ = tx.delete(MODE, &())?,
            Some(mode) => tx.put(MODE, &(), &mode)?,
            None if tx.get(MODE, &())? == Some(1) => tx.put(NAMES, &vec![b'x'; 20_000], &())?,
            None => {}
        }
        Ok(())
    }

    fn query(_: &View, (): ()) -> Result<(), Fault> {
        Ok(())
    }

    fn timer(view: &View) -> Result<Option<(SystemTime, Option<u8>)>, Fault> {
        Ok(view.get(MODE, &())?.map(|_| (UNIX_EPOCH, None)))
    }
}

impl SqlService for Stored {
    type Command = Option<u8>;
    type Reply = ();
    type Rejection = ();
    type Query = ();
    type Answer = ();

    const MIGRATIONS: &[&str] = &["CREATE TABLE modes (id INTEGER PRIMARY KEY, mode INTEGER NOT NULL)"];

    async fn apply(tx: &mut sql::Transaction, command: Option<u8>) -> sql::Outcome<Self> {
        let statement = match command {
            Some(mode) => sqlx::query("REPLACE INTO modes VALUES (1, ?)").bind(mode),
            None => sqlx::query("UPDATE modes SET mode = NULL WHERE mode = 1"),
        };
        Ok(statement.execute(tx).await.map(drop)?)
    }

    async fn query(_: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<()> {
        Ok(())
    }

    async fn timer(db: impl sqlx::SqliteExecutor<'_>) -> sqlx::Result<Option<(SystemTime, Option<u8>)>> {
        let row = sqlx::query("SELECT 1 FROM modes WHERE mode > 0").fetch_optional(db).await?;
        Ok(row.map(|_| (UNIX_EPOCH, None)))
    }
}

async fn is_reported_on_disk<S: Service<Command = Option<u8>>>(cluster: Cluster<S>, refusal: &str) {
    for (mode, why) in [(1, refusal), (2, "changes nothing")] {
        cluster.handle().call(&Some(mode)).await.unwrap();
        sleep(15 * SECOND).await;
        let text = alarm(&cluster).await.unwrap_or_default();
        assert!(text.contains(why), "{text:?}");
        cluster.handle().call(&Some(0)).await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(alarm(&cluster).await, None);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_stuck_timer_of_a_key_value_service_is_reported() {
    let cluster = Cluster::start_with(|directory| kv::open::<Stored>(directory, &kv::REDB)).await;
    is_reported_on_disk(cluster, "is refused (Refused: ").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_stuck_timer_of_a_sqlite_service_is_reported() {
    let cluster = Cluster::<sql::SqlMachine<Stored>>::start_sql().await;
    is_reported_on_disk(cluster, "NOT NULL constraint failed").await;
}
