//! Commands that stand for several.

use alloc::vec::Vec;

use super::command::ApplyCommand;

/// How a machine packs several commands into one, which the log replicates for the cost of one.
///
/// Applying a pack must have the same effect as applying its commands. The node unpacks it where single
/// commands matter: to name or skip a poison command, and for a subscription.
#[derive(Clone, Copy, Debug)]
pub struct Packing {
    /// How many commands the payload holds. It is 1 unless that is a pack.
    pub(crate) count: fn(&[u8]) -> usize,
    /// Appends the commands of a pack, each with its own id.
    pub(crate) unpack: fn(&ApplyCommand, &mut Vec<ApplyCommand>),
}

impl Packing {
    /// For a machine that packs nothing.
    pub(crate) const NONE: Self = Self { count: |_| 1, unpack: |_, _| {} };

    #[inline]
    pub(crate) fn count(self, command: &ApplyCommand) -> usize {
        (self.count)(&command.payload)
    }

    /// Replaces each pack with its commands.
    pub(crate) fn unpack(self, commands: impl IntoIterator<Item = ApplyCommand>) -> Vec<ApplyCommand> {
        let commands = commands.into_iter();
        let mut unpacked = Vec::with_capacity(commands.size_hint().0);
        for command in commands {
            if self.count(&command) > 1 {
                (self.unpack)(&command, &mut unpacked);
            } else {
                unpacked.push(command);
            }
        }
        unpacked
    }
}
