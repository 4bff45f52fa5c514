//! Proposals that are lost, rejected or left with an unknown outcome.

use std::sync::Arc;

use futures_util::future::join_all;
use kvstore_engine::{Machine, codec::Header, op, session_limits};
use paxos::{
    ApplyCommand, Ballot, Chosen, Incarnation, NodeId, ProposalId, Slot, StateMachine as _,
    sessions::Sessions,
};

use super::*;

/// The Unix time at which a test starts.
const START: Duration = Duration::from_hours(500_000);

#[derive(Clone)]
struct FaultyGroup(Arc<Mutex<Inner>>);

struct Inner {
    machine: Sessions<Machine>,
    slot: u64,
    /// The faults of the next proposals.
    plan: VecDeque<Fault>,
    proposed: usize,
    makes_progress: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Applied, but its answer is lost.
    LoseReply,
    /// Neither applied nor answered.
    LoseAll,
    Reject,
    /// The group has no leader, so the proposal times out.
    Stall,
    /// The node shuts down.
    Stop,
    /// All sessions expire first.
    EndSessions,
    Nothing,
}

impl Inner {
    fn apply(&mut self, payload: Bytes) -> Bytes {
        self.slot += 1;
        let slot = Slot(self.slot);
        let id = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: self.slot };
        let ballot = Ballot::ZERO;
        let commands = [ApplyCommand { slot, ballot, id, payload }];
        let mut replies = Vec::new();
        let chosen = Chosen { upto: slot, commands: &commands };
        self.machine.apply(chosen, &mut replies).expect("the command applies");
        replies.pop().expect("one reply")
    }

    /// Advances the session clock by two hours, in the small steps that it allows.
    fn end_sessions(&mut self) {
        for hour in 1..=120_u64 {
            let stamp_ms = START.as_millis() as u64 + hour * 60_000;
            let open = Command::Open { ttl_ms: 1_000, stamp_ms };
            self.apply(open.encode());
        }
    }

    fn outcome(&mut self, command: Bytes) -> Result<Bytes, ProposeError> {
        self.proposed += 1;
        match self.plan.pop_front().unwrap_or(Fault::Nothing) {
            Fault::LoseReply => {
                self.apply(command);
                Err(ProposeError::Unknown)
            }
            Fault::LoseAll => Err(ProposeError::Unknown),
            Fault::Reject => Err(ProposeError::Overloaded { retry_after: Duration::from_millis(7) }),
            Fault::Stall => Err(ProposeError::Expired),
            Fault::Stop => Err(ProposeError::Stopped("test".into())),
            Fault::EndSessions => {
                self.end_sessions();
                Ok(self.apply(command))
            }
            Fault::Nothing => Ok(self.apply(command)),
        }
    }
}

impl Proposer for FaultyGroup {
    async fn propose_all(&self, commands: Vec<Bytes>, timeout: Duration) -> Vec<Result<Bytes, ProposeError>> {
        if timeout.is_zero() {
            return vec![Err(ProposeError::Expired); commands.len()];
        }
        if self.0.lock().unwrap().plan.front() == Some(&Fault::Stall) {
            tokio::time::sleep(timeout).await;
        }
        let mut inner = self.0.lock().unwrap();
        commands.into_iter().map(|command| inner.outcome(command)).collect()
    }
}

impl Progress for FaultyGroup {
    async fn stalled(&self, _: Duration, _: Duration) {
        if self.0.lock().unwrap().makes_progress {
            std::future::pending::<()>().await;
        }
    }
}

fn group() -> (FaultyGroup, Writer<FaultyGroup>) {
    let group = FaultyGroup(Arc::new(Mutex::new(Inner {
        machine: Sessions::with_limits(Machine::default(), session_limits()),
        slot: 0,
        plan: VecDeque::new(),
        proposed: 0,
        makes_progress: false,
    })));
    (group.clone(), Writer::new(group, START))
}

fn append(text: &str) -> Proposal {
    Proposal::encode(Header::default(), op::APPEND.code, [b"key", text.as_bytes()])
}

const TIMEOUT: Duration = Duration::from_millis(900);

/// Appends `texts` in one batch, with the faults in `plan`.
async fn append_all(
    group: &FaultyGroup,
    writer: &Writer<FaultyGroup>,
    plan: &[Fault],
    texts: &[&str],
) -> Vec<WriteResult> {
    group.0.lock().unwrap().plan = plan.iter().copied().collect();
    let proposals = texts.iter().map(|text| append(text)).collect();
    writer.write(proposals, TIMEOUT).await
}

fn value(group: &FaultyGroup) -> String {
    let inner = group.0.lock().unwrap();
    let record = inner.machine.machine().store().records().next().map(|(_, record)| record.clone());
    record.map_or(String::new(), |record| String::from_utf8_lossy(record.value()).into_owned())
}

fn lengths(results: &[WriteResult]) -> Vec<String> {
    let text = |results: &WriteResult| match results {
        Ok(reply) => String::from_utf8_lossy(reply).trim().to_owned(),
        Err(WriteError::Proposal(error)) => format!("{error:?}"),
        Err(other) => format!("{other:?}"),
    };
    results.iter().map(text).collect()
}

#[tokio::test]
async fn a_command_whose_reply_was_lost_is_executed_once_and_answered() {
    let (group, writer) = group();
    append_all(&group, &writer, &[], &["-"]).await;
    let plan = [Fault::LoseReply, Fault::LoseReply, Fault::Nothing, Fault::LoseReply];
    let results = append_all(&group, &writer, &plan, &["a", "b", "c"]).await;
    assert_eq!(value(&group), "-abc");
    assert_eq!(lengths(&results), [":2", ":3", ":4"]);
}

#[tokio::test]
async fn the_first_write_waits_for_a_session() {
    let (group, writer) = group();
    let plan = [Fault::LoseReply, Fault::Reject, Fault::Nothing, Fault::LoseAll];
    let results = append_all(&group, &writer, &plan, &["a"]).await;
    assert_eq!((value(&group).as_str(), lengths(&results)), ("a", vec![":1".to_owned()]));
}

#[tokio::test]
async fn a_group_without_a_leader_does_not_block_other_groups() {
    let (led, writer) = group();
    let (leaderless, stuck) = group();
    leaderless.0.lock().unwrap().plan = [Fault::Stall].into();
    let batches = [(&stuck, "a"), (&writer, "b")];
    let writes = batches.map(|(writer, text)| writer.write(vec![append(text)], TIMEOUT / 3));
    let results: Vec<_> = join_all(writes).await.concat();
    assert_eq!(lengths(&results), ["Expired", ":1"]);
    assert_eq!(value(&led), "b");
}

#[tokio::test]
async fn a_single_command_is_retried_like_a_batch() {
    let (group, writer) = group();
    let mut results = Vec::new();
    for plan in [
        &[][..],
        &[Fault::LoseReply, Fault::LoseReply],
        &[Fault::Reject],
        &[Fault::EndSessions],
        &[Fault::Stop],
    ] {
        group.0.lock().unwrap().plan = plan.iter().copied().collect();
        results.push(writer.write_one(append("x"), TIMEOUT).await);
    }
    assert_eq!(lengths(&results)[..4], [":1", ":2", ":3", ":4"]);
    assert!(lengths(&results)[4].starts_with("Stopped"), "{results:?}");
    assert_eq!(value(&group), "xxxx");
}

#[tokio::test]
async fn only_the_rejected_tail_of_a_batch_is_retried() {
    let (group, writer) = group();
    append_all(&group, &writer, &[], &["-"]).await;
    let plan = [Fault::Reject, Fault::Nothing, Fault::Reject, Fault::Reject, Fault::Reject, Fault::Reject];
    let results = append_all(&group, &writer, &plan, &["a", "b", "c", "d"]).await;
    assert_eq!(value(&group), "-bcd");
    assert!(lengths(&results)[0].starts_with("Overloaded"), "{results:?}");
    assert_eq!(lengths(&results)[1..], [":2", ":3", ":4"]);
}

#[tokio::test]
async fn only_commands_that_were_not_executed_move_to_a_new_session() {
    let (group, writer) = group();
    append_all(&group, &writer, &[], &["-"]).await;
    let before = writer.state().session;
    let plan = [Fault::LoseReply, Fault::EndSessions, Fault::Nothing];
    let results = append_all(&group, &writer, &plan, &["a", "b", "c"]).await;
    assert_eq!(value(&group), "-abc");
    assert_eq!(lengths(&results), ["Unknown", ":3", ":4"]);
    assert_ne!(writer.state().session, before);
}

#[tokio::test]
async fn an_abandoned_command_is_reported_as_unknown_and_never_executed_later() {
    let (group, writer) = group();
    append_all(&group, &writer, &[], &["-"]).await;
    let late = {
        let sequences = writer.reserve(1).expect("a session");
        numbered(vec![append("late")], &sequences).remove(0)
    };
    let results = append_all(&group, &writer, &[Fault::LoseAll, Fault::Stop], &["a"]).await;
    assert_eq!(lengths(&results), ["Unknown"]);
    append_all(&group, &writer, &[], &["b"]).await;
    group.0.lock().unwrap().apply(late);
    assert_eq!(value(&group), "-b");
}

#[tokio::test]
async fn a_batch_in_flight_stays_executable_after_later_ones_finish() {
    let (group, writer) = group();
    append_all(&group, &writer, &[], &["-"]).await;
    let sequences = writer.reserve(1).expect("a session");
    let slow = numbered(vec![append("slow")], &sequences).remove(0);
    append_all(&group, &writer, &[], &["a", "b"]).await;
    group.0.lock().unwrap().apply(slow);
    assert_eq!(value(&group), "-abslow");
    drop(sequences);
    let state = writer.state();
    assert_eq!(state.acked(), state.next);
}

#[tokio::test(start_paused = true)]
async fn a_write_outlasts_its_timeout_only_in_a_group_that_makes_progress() {
    for (makes_progress, expected) in
        [(true, Ok(":2\r\n".into())), (false, Err(WriteError::Proposal(ProposeError::Unknown)))]
    {
        let (group, writer) = group();
        let timeout = Duration::from_secs(2);
        writer.write_one(append("a"), timeout).await.unwrap();
        group.0.lock().unwrap().makes_progress = makes_progress;
        group.0.lock().unwrap().plan.extend([Fault::LoseReply, Fault::Stall, Fault::Reject]);
        assert_eq!(writer.write_one(append("b"), timeout).await, expected);
    }
}
