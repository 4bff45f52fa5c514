//! A schedule, and its text form: `replace+leases,12:split2+3,40:restart4,kill1`.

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
            self.victim = Some(node(step.strip_prefix("kill")?)?);
            return Some(());
        };
        let fault = match fault.strip_prefix("split") {
            Some(side) => Fault::Split(Partition(
                side.split_terminator('+').try_fold(0, |bits, id| Some(bits | 1 << node(id)?))?,
            )),
            None => Fault::Restart(node(fault.strip_prefix("restart")?)?),
        };
        self.faults.push((message.parse().ok()?, fault));
        Some(())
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
                format!("invalid step {step:?}; expected one like 12:split2+3, 40:restart1 or kill2")
            })?;
        }
        Ok(schedule)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.case)?;
        for (message, fault) in &self.faults {
            match fault {
                Fault::Restart(node) => write!(f, ",{message}:restart{}", node + 1)?,
                Fault::Split(partition) => {
                    let side = (1..self.case.nodes()).filter(|node| partition.separates(0, *node));
                    let ids: Vec<_> = side.map(|node| (node + 1).to_string()).collect();
                    write!(f, ",{message}:split{}", ids.join("+"))?;
                }
            }
        }
        self.victim.map_or(Ok(()), |node| write!(f, ",kill{}", node + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_printed_as_it_is_parsed() {
        for text in ["write", "replace+leases,12:split2+3,40:restart4,kill1", "skip+witness,1:split3,2:split"]
        {
            assert_eq!(text.parse::<Schedule>().unwrap().to_string(), text);
        }
    }
}
