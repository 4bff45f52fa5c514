//! Commands that fail, because a success would mislead a program that is right on Redis.

use kvstore_testkit::{
    Cluster,
    wire::{Client, command},
};

#[test]
fn what_cannot_have_its_effect_is_an_error() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--groups", "2"]);
    let mut client = Client::of_node(cluster.resp[0]);
    assert_eq!(client.say("SET k 1 EX 1000"), "+OK");
    for (line, reason) in [
        ("SAVE", "kvstore backup save"),
        ("BGSAVE SCHEDULE", "kvstore backup save"),
        ("BGREWRITEAOF", "kvstore backup save"),
        ("LASTSAVE", "kvstore backup save"),
        ("OBJECT IDLETIME k", "idle time not tracked"),
        ("SWAPDB 0 1", "not atomic across groups"),
        ("CONFIG SET notify-keyspace-events KEAm", "key misses"),
        ("CONFIG SET requirepass (set)", "placeholder"),
    ] {
        let reply = String::from_utf8(client.ask(command(line)).line).unwrap();
        assert!(reply.starts_with("-ERR") && reply.contains(reason), "{line}: {reply}");
    }
}

#[test]
fn a_transaction_cannot_read_keys_that_its_client_expects_to_be_tracked() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    for (before, queued, is_refused) in [
        ("PING", "CLIENT TRACKING ON", true),
        ("CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES", true),
        ("CLIENT TRACKING ON", "CLIENT TRACKING ON", false),
        ("CLIENT TRACKING ON OPTOUT", "CLIENT CACHING NO", false),
    ] {
        let mut client = Client::of_node(cluster.resp[0]);
        for line in ["HELLO 3", before, "MULTI", queued, "SET other 1"] {
            assert!(!client.ask(command(line)).is_error(), "{line}");
        }
        assert_eq!(client.say("GET k").contains("would not be tracked"), is_refused, "{before}; {queued}");
        assert_eq!(client.ask(command("EXEC")).is_error(), is_refused, "{before}; {queued}");
    }
}
