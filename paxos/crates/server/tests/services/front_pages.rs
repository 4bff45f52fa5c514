//! `paxos` cannot compile the example on its first page, because that needs this crate.

fn example(source: &str) -> &str {
    source.split("```").nth(1).unwrap().split_once('\n').unwrap().1
}

#[test]
fn paxos_shows_the_example_that_this_crate_compiles() {
    assert_eq!(example(include_str!("../../../../src/lib.rs")), example(include_str!("../../src/lib.rs")));
}
