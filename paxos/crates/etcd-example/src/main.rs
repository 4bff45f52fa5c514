//! Run `cargo run --release -p etcd-example -- demo`, then `etcdctl --endpoints 127.0.0.1:7001 put name ann`.

use etcd_example::{api, store::Store};
use paxos_server::Server;

fn main() -> std::process::ExitCode {
    Server::key_value("etcd-example", Store).routes(api::routes).main()
}
