//! Errors that have a client send its whole pipeline again.
//!
//! Some client libraries take `LOADING` and `CLUSTERDOWN` as "nothing is done here now, try again soon", and repeat all that
//! they had sent together, whichever command was told so. So these errors may only be told while nothing of a pipeline
//! has changed anything, and once one is told nothing behind it may happen.

use std::time::{Duration, Instant};

/// The codes of these errors.
const REPEATED: [&str; 2] = ["LOADING", "CLUSTERDOWN"];
/// The code of the same error where it must not be repeated.
const NOT_REPEATED: &str = "UNAVAILABLE";
/// What comes so soon behind such an error may still be from the same pipeline: the client had no room to send it before.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// What has become so far of a client's pipeline: all that it sends without waiting for the answers.
#[derive(Debug, Default)]
pub(super) enum Progress {
    /// Nothing has changed anything.
    #[default]
    Untouched,
    /// Something has, or may have.
    Changed,
    /// The client was told to send all of it again.
    Refused { when: Instant, told: String },
}

impl Progress {
    /// A command has changed something, or may have.
    pub(super) fn change(&mut self) {
        *self = Self::Changed;
    }

    /// The error as this client may be told it.
    pub(super) fn tell(&mut self, error: String) -> String {
        let repeated = error.split_once(' ').filter(|(code, _)| REPEATED.contains(code));
        let Some((_, text)) = repeated else {
            return error;
        };
        if matches!(self, Self::Changed) {
            return format!("{NOT_REPEATED} {text}");
        }
        *self = Self::Refused { when: Instant::now(), told: error.clone() };
        error
    }

    /// What further commands are told, if none of them may happen.
    pub(super) fn refusal(&self) -> Option<&str> {
        match self {
            Self::Refused { told, .. } => Some(told),
            _ => None,
        }
    }

    /// Everything is answered, and the client had nothing more to send: what comes now is another pipeline.
    pub(super) fn end(&mut self) {
        if !matches!(self, Self::Refused { when, .. } if when.elapsed() < MIN_PAUSE) {
            *self = Self::Untouched;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_is_repeated_only_if_nothing_of_it_happens() {
        let (refused, other) = ("LOADING no leader".to_owned(), "ERR syntax error".to_owned());
        let mut progress = Progress::default();
        assert_eq!(progress.tell(other.clone()), other);
        assert_eq!(progress.refusal(), None);
        assert_eq!(progress.tell(refused.clone()), refused);
        assert_eq!(progress.refusal(), Some(&refused[..]));

        let mut progress = Progress::default();
        progress.change();
        assert_eq!(progress.tell(refused.clone()), "UNAVAILABLE no leader");
        assert_eq!(progress.refusal(), None);
        progress.end();
        assert_eq!(progress.tell(refused.clone()), refused);
    }
}
