//! Decodes arbitrary messages of the remote client protocol, in both directions, and the session commands and
//! answers that they carry. Whatever decodes must round-trip.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use paxos::sessions::{Answer, Command};

fuzz_target!(|data: &[u8]| {
    paxos_transports::client::fuzz(data);
    let payload = Bytes::copy_from_slice(data);
    if let Some(command) = Command::decode(&payload) {
        assert_eq!(Command::decode(&command.encode()), Some(command));
    }
    if let Some(answer) = Answer::decode(&payload) {
        assert_eq!(Answer::decode(&answer.encode()), Some(answer));
    }
});
