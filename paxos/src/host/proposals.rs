//! The open proposals. Each has one caller, and a range of tokens for its commands.

use std::{collections::VecDeque, ops::Range, vec::Vec};

use super::query::Query;
use crate::{
    core::Token,
    planted::{self, Bug},
};

/// Sorted by token. Nearly every proposal ends when it is the first, so one that ends earlier only leaves a gap.
pub(super) struct Proposals<C> {
    queue: VecDeque<Proposal<C>>,
    /// How many in `queue` have a caller. The first one has.
    open: usize,
}

struct Proposal<C> {
    tokens: Range<u64>,
    caller: Option<C>,
    /// How many of the commands have no outcome yet.
    open: usize,
    /// For each command, whether it has one. Empty until one has, so that a single command allocates nothing.
    has_ended: Vec<bool>,
}

impl<C> Proposal<C> {
    fn is_open(&self, token: u64) -> bool {
        self.caller.is_some() && self.has_ended.get((token - self.tokens.start) as usize) != Some(&true)
    }

    fn open_tokens(&self) -> impl Iterator<Item = Token> {
        self.tokens.clone().filter(|token| self.is_open(*token)).map(Token)
    }
}

/// Who gets the outcome of a request or a command.
pub(super) enum Ended<'a, C> {
    /// The command at this position, of a proposal that has other open ones.
    Part(&'a mut C, usize),
    /// With the companions of a read.
    Whole(C, Vec<(C, Query)>),
}

impl<C> Proposals<C> {
    pub(super) const fn new() -> Self {
        Self { queue: VecDeque::new(), open: 0 }
    }

    pub(super) const fn count(&self) -> usize {
        self.open
    }

    /// `tokens` is not empty, and follows all earlier ones.
    pub(super) fn add(&mut self, tokens: Range<u64>, caller: C) {
        let open = (tokens.end - tokens.start) as usize;
        self.queue.push_back(Proposal { tokens, caller: Some(caller), open, has_ended: Vec::new() });
        self.open += 1;
    }

    #[inline]
    fn index_of(&self, Token(token): Token) -> Option<usize> {
        if token < self.queue.front()?.tokens.end {
            return self.queue.front()?.tokens.contains(&token).then_some(0);
        }
        let index = self.queue.partition_point(|proposal| proposal.tokens.end <= token);
        self.queue.get(index)?.tokens.contains(&token).then_some(index)
    }

    /// The caller of the open proposal that has this token.
    pub(super) fn caller(&self, token: Token) -> Option<&C> {
        self.queue.get(self.index_of(token)?)?.caller.as_ref()
    }

    /// The open commands of the proposal that has this token.
    pub(super) fn tokens_with(&self, token: Token) -> impl Iterator<Item = Token> {
        self.index_of(token)
            .and_then(|index| self.queue.get(index))
            .into_iter()
            .flat_map(Proposal::open_tokens)
    }

    /// All open commands.
    pub(super) fn tokens(&self) -> impl Iterator<Item = Token> {
        self.queue.iter().flat_map(Proposal::open_tokens)
    }

    /// `None` unless the token belongs to an open command.
    #[inline]
    pub(super) fn end(&mut self, token: Token) -> Option<Ended<'_, C>> {
        let index = self.index_of(token)?;
        let proposal = self.queue.get_mut(index).filter(|proposal| proposal.is_open(token.0))?;
        if proposal.open == 1 {
            let caller = proposal.caller.take();
            self.open -= 1;
            self.remove_gaps();
            return caller.map(|caller| Ended::Whole(caller, Vec::new()));
        }
        let Proposal { tokens, caller, open, has_ended } = self.queue.get_mut(index)?;
        let position = (token.0 - tokens.start) as usize;
        has_ended.resize((tokens.end - tokens.start) as usize, false);
        *has_ended.get_mut(position)? = true;
        let position = if planted::is(Bug::CommandsEndInOrder) { has_ended.len() - *open } else { position };
        *open -= 1;
        Some(Ended::Part(caller.as_mut()?, position))
    }

    /// Takes amortized constant time.
    fn remove_gaps(&mut self) {
        while self.queue.pop_front_if(|first| first.caller.is_none()).is_some() {}
        if self.queue.len() > 2 * self.open + 64 {
            self.queue.retain(|proposal| proposal.caller.is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{format, string::String};

    use super::*;

    fn end(proposals: &mut Proposals<char>, token: u64) -> String {
        match proposals.end(Token(token)) {
            Some(Ended::Part(caller, position)) => format!("{caller}{position}"),
            Some(Ended::Whole(caller, _)) => caller.into(),
            None => "-".into(),
        }
    }

    #[test]
    fn each_command_ends_once_in_any_order_and_the_last_one_releases_the_caller() {
        let mut proposals = Proposals::new();
        proposals.add(1..4, 'a');
        proposals.add(5..6, 'b');
        proposals.add(6..8, 'c');
        let ended = [0, 4, 8, 5, 5, 3, 3, 7].map(|token| end(&mut proposals, token));
        assert_eq!(ended, ["-", "-", "-", "b", "-", "a2", "-", "c1"]);
        assert!(proposals.tokens().eq([1, 2, 6].map(Token)));
        assert!(proposals.tokens_with(Token(3)).eq([1, 2].map(Token)));
        assert_eq!([6, 6, 1, 2, 2].map(|token| end(&mut proposals, token)), ["c", "-", "a0", "a", "-"]);
        assert!(proposals.queue.is_empty());
    }

    #[test]
    fn proposals_that_end_behind_an_open_one_do_not_pile_up() {
        let mut proposals = Proposals::new();
        proposals.add(0..1, 'a');
        for token in 1..10_000 {
            proposals.add(token..token + 1, 'b');
            assert_eq!(end(&mut proposals, token), "b");
            assert!(proposals.queue.len() < 100);
        }
        assert_eq!(end(&mut proposals, 0), "a");
    }
}
