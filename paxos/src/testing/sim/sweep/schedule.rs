//! A schedule, and its text form: `replace-3of3+leases,12:split2+3,40:restart4,kill1`.

use core::{fmt, str::FromStr};
use std::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use super::case::Case;
use crate::testing::sim::cluster::Partition;

#[derive(Clone, Copy, Debug, Hash)]
pub(super) enum Fault {
    /// Replaces the current partition.
    Split(Partition),
    Restart(usize),
    /// Holds the message back.
    Hold,
}

#[derive(Clone)]
pub(crate) struct Schedule {
    pub(crate) case: Case,
    /// Each fault, with the number of the message that it precedes.
    pub(super) faults: Vec<(usize, Fault)>,
    /// The node that dies after the faults.
    pub(super) victim: Option<usize>,
}

impl Schedule {
    pub(super) const fn new(case: Case) -> Self {
        Self { case, faults: Vec::new(), victim: None }
    }

    fn parse_step(&mut self, step: &str) -> Option<()> {
        let nodes = self.case.nodes();
        let node = |id: &str| id.parse::<usize>().ok()?.checked_sub(1).filter(|node| *node < nodes);
        let Some((message, fault)) = step.split_once(':') else {
            return self.victim.replace(node(step.strip_prefix("kill")?)?).is_none().then_some(());
        };
        let fault = match fault.strip_prefix("split") {
            Some(side) => Fault::Split(Partition(
                side.split_terminator('+').try_fold(0, |bits, id| Some(bits | 1 << node(id)?))?,
            )),
            None if fault == "hold" && !self.faults.iter().any(|it| matches!(it.1, Fault::Hold)) => {
                Fault::Hold
            }
            None => Fault::Restart(node(fault.strip_prefix("restart")?)?),
        };
        self.faults.push((message.parse().ok()?, fault));
        self.faults.is_sorted_by_key(|it| it.0).then_some(())
    }
}

impl FromStr for Schedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut steps = text.split(',');
        let name = steps.next().unwrap_or_default();
        let case = Case::all().find(|case| case.to_string() == name);
        let mut schedule = Self::new(case.ok_or_else(|| format!("unknown operation {name:?}"))?);
        for step in steps {
            schedule.parse_step(step).ok_or_else(|| {
                format!("invalid step {step:?}; expected one like 12:split2+3, 30:hold, 40:restart1 or kill2, in order, with at most one hold and one kill")
            })?;
        }
        Ok(schedule)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hold => f.write_str("hold"),
            Self::Restart(node) => write!(f, "restart{}", node + 1),
            Self::Split(partition) => {
                let side = (0..u32::BITS as usize).filter(|node| partition.0 >> node & 1 == 1);
                let ids: Vec<_> = side.map(|node| (node + 1).to_string()).collect();
                write!(f, "split{}", ids.join("+"))
            }
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.case)?;
        for (message, fault) in &self.faults {
            write!(f, ",{message}:{fault}")?;
        }
        self.victim.map_or(Ok(()), |node| write!(f, ",kill{}", node + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_printed_as_it_is_parsed() {
        for text in [
            "write-2of5,7:hold",
            "replace-3of3+leases,12:split2+3,40:restart4,kill1",
            "skip-1of3+witness2,1:split3,2:split",
        ] {
            assert_eq!(text.parse::<Schedule>().unwrap().to_string(), text);
        }
    }
}
