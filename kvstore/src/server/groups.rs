//! What the server asks of its groups on its own behalf, or of all of them for a client.

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use paxos::node::Read;

use super::{
    Session, Shared,
    writer::{Draft, WriteError},
};
use crate::{
    machine::{
        Level,
        codec::{self, Facts},
        operations::Operation,
    },
    resp::Value,
};

impl Shared {
    /// What a command says beside its operation, if it has so many operands.
    fn facts(&self, operation: &Operation, operands: usize, database: u8) -> Facts {
        let time = if operation.needs_time(operands) { self.gate.clock.now() } else { None };
        Facts { time, database, client: None }
    }

    /// A query for a group.
    pub(super) fn query<'a>(
        &self,
        operation: &Operation,
        database: u8,
        operands: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
    ) -> Bytes {
        let operands = operands.into_iter();
        let facts = self.facts(operation, operands.clone().count(), database);
        codec::encoded_with(facts, 0, operation.code, operands).freeze()
    }

    /// A command for a group, to be written.
    pub(super) fn draft<'a>(
        &self,
        operation: &Operation,
        database: u8,
        operands: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
    ) -> Draft {
        let operands = operands.into_iter();
        let facts = self.facts(operation, operands.clone().count(), database);
        Draft::encode(facts, operation.code, operands)
    }

    /// As [`draft`](Self::draft), of a client's own command.
    pub(super) fn draft_of<'a>(
        &self,
        session: &Session,
        operation: &Operation,
        operands: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
    ) -> Draft {
        let operands = operands.into_iter();
        let facts = self.facts(operation, operands.clone().count(), session.database);
        let number = session.tracking.and_then(|choice| choice.no_loop);
        // Nodes of the first release know no such commands.
        let client = number.filter(|_| self.gate.level() > Level::FIRST);
        Draft::encode(Facts { client, ..facts }, operation.code, operands)
    }

    /// Reads from one group; the shards and the loops over the groups name none that is not there.
    pub(super) async fn ask(&self, group: usize, read: Read, query: Bytes) -> Result<Bytes, String> {
        let outcome = self.groups[group].query(read, query).await;
        outcome.map_err(|error| self.read_error(&error))
    }

    /// Reads from every group, all at once.
    pub(super) async fn ask_all(&self, read: Read, query: &Bytes) -> Vec<Result<Value, String>> {
        // A read takes its place at the call, so all groups work at once.
        let asked: Vec<_> = self.groups.iter().map(|group| group.query(read, query.clone())).collect();
        let mut values = Vec::with_capacity(asked.len());
        for answer in asked {
            let reply = answer.await.map_err(|error| self.read_error(&error));
            values.push(reply.and_then(|reply| value(&reply)));
        }
        values
    }
}

impl Shared {
    /// Has every group carry a command out: atomic in each of them, not over several. The error is the client's, and says
    /// what is known of all of them.
    pub(super) async fn write_to_all(
        &self,
        operation: &Operation,
        database: u8,
        operands: &[&[u8]],
    ) -> Result<Vec<Bytes>, String> {
        let patience = self.settings.request_timeout;
        let draft = || self.draft(operation, database, operands.iter().copied());
        let asked = self.writers.iter().map(|writer| writer.write_one(draft(), patience));
        settled(join_all(asked).await, |error| self.write_error(error))
    }
}

/// A machine's reply as a value; its error is the client's.
pub(super) fn value(reply: &[u8]) -> Result<Value, String> {
    match Value::take(&mut BytesMut::from(reply)) {
        Ok(Some(Value::Error(error))) => Err(error),
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err("ERR incomplete reply".into()),
        Err(error) => Err(format!("ERR {error}")),
    }
}

/// What the client is told of the outcomes of all groups.
fn settled(
    outcomes: Vec<Result<Bytes, WriteError>>,
    told: impl FnOnce(&WriteError) -> String,
) -> Result<Vec<Bytes>, String> {
    let count = outcomes.len();
    let (mut replies, mut errors) = (Vec::new(), Vec::new());
    for outcome in outcomes {
        match outcome {
            Ok(reply) => replies.push(reply),
            Err(error) => errors.push(error),
        }
    }
    match errors.first() {
        None => Ok(replies),
        Some(error) if count == 1 => Err(told(error)),
        Some(error) if errors.len() == count && errors.iter().all(WriteError::is_definite) => {
            Err(told(error))
        }
        Some(_) => Err("UNKNOWN part of it may have happened; do it again to be sure".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos::ProposeError;

    #[test]
    fn what_happened_in_some_groups_only_is_not_called_undone() {
        let told = |outcomes| settled(outcomes, |error| format!("told: {error:?}"));
        let done = || Ok(Bytes::from_static(b"+OK\r\n"));
        let (undone, unknown) = (
            || Err(WriteError::Proposal(ProposeError::Expired)),
            || Err(WriteError::Proposal(ProposeError::Unknown)),
        );
        assert_eq!(told(vec![done(), done()]), Ok(vec![Bytes::from_static(b"+OK\r\n"); 2]));
        for definite in [vec![undone()], vec![undone(), undone()], vec![unknown()]] {
            assert!(told(definite).unwrap_err().starts_with("told: "));
        }
        for partial in [
            vec![done(), undone()],
            vec![undone(), done()],
            vec![undone(), unknown()],
            vec![unknown(), done()],
        ] {
            assert!(told(partial).unwrap_err().starts_with("UNKNOWN part of it may"));
        }
    }
}
