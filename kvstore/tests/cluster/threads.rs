//! Nodes that serve clients on several threads, over several groups.

use std::thread;

use kvstore_testkit::Cluster;
use redis::pipe;

const CLIENTS: usize = 8;
const ROUNDS: u64 = 50;

#[test]
fn clients_on_several_threads_get_ordered_replies_and_no_command_runs_twice() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--threads", "4", "--groups", "4"]);
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let mut connection = cluster.connect(1 + client % 3);
            scope.spawn(move || {
                for round in 1..=ROUNDS {
                    let (own, all, last): (u64, u64, u64) = pipe()
                        .cmd("INCR")
                        .arg(format!("own-{client}"))
                        .cmd("INCR")
                        .arg("all")
                        .cmd("SET")
                        .arg(format!("last-{client}"))
                        .arg(round)
                        .ignore()
                        .cmd("GET")
                        .arg(format!("last-{client}"))
                        .query(&mut connection)
                        .unwrap();
                    assert_eq!((own, last), (round, round));
                    assert!(all >= round);
                }
            });
        }
    });
    let all: u64 = redis::cmd("GET").arg("all").query(&mut cluster.connect(1)).unwrap();
    assert_eq!(all, CLIENTS as u64 * ROUNDS);
}
