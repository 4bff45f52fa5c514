//! Safety conditions that a cluster seldom needs, each tested on one replica with scripted peers.

mod acceptor;
mod candidate;
mod leader;
mod log;
mod subject;
mod tombstone;
