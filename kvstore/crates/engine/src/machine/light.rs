//! Recognizes the writes whose memory use can be bounded before they are executed.

use crate::{
    dispatch::{EXEC, registry},
    spec::codec,
};

/// Whether an encoded write has a short reply, and allocates little more than its own size and the few pages
/// that it copies from a snapshot. A transaction is light if it watches no keys and all its commands are light.
///
/// This holds from cluster version 4 on. Before that, changing a TTL may copy a string of any length.
pub fn is_light_write(command: &[u8]) -> bool {
    match codec::decode(command) {
        Ok((code, mut operands)) if code == EXEC.code => {
            operands.next() == Some(b"0") && operands.all(is_light_operation)
        }
        _ => is_light_operation(command),
    }
}

fn is_light_operation(command: &[u8]) -> bool {
    codec::decode(command).is_ok_and(|(code, operands)| {
        registry::by_opcode(code).is_some_and(|operation| operation.is_light_with(operands))
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::{exec::Operation, op};

    fn encoded(operation: &Operation, operands: &str) -> BytesMut {
        codec::encoded(0, operation.code, operands.split(' ').map(str::as_bytes))
    }

    #[test]
    fn a_write_that_may_return_or_copy_a_value_is_not_light() {
        let transaction =
            |last: &[u8]| codec::encoded(0, EXEC.code, [b"0", &encoded(&op::INCR, "k")[..], last]);
        for (operation, operands, is_light) in [
            (&op::SET, "k GET", true),
            (&op::SET, "k v EX 10", true),
            (&op::HSET, "k field v", true),
            (&op::SET, "k v get", false),
            (&op::LPOP, "k", false),
            (&op::COPY, "k other", false),
            (&op::GET, "k", false),
        ] {
            let command = encoded(operation, operands);
            assert_eq!(is_light_write(&command), is_light, "{} {operands}", operation.command.name);
            assert_eq!(is_light_write(&transaction(&command)), is_light);
        }
    }
}
