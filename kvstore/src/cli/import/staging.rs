//! For `--keep-existing`: turns commands that replace a key into ones that only create it.
//!
//! A value that takes several commands is built under a temporary name, and renamed once all of them have succeeded.
//! So it never appears in part, and never replaces a key that a client has created meanwhile.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::BytesMut;
use kvstore_engine::hash_slot;

use super::target::{Batch, KeyCommands};
use crate::resp::{Limits, Parser, is, write};

pub(super) struct Staging {
    /// Distinguishes concurrent imports.
    id: u64,
    /// A hash tag for each hash slot so far, and the next one to try.
    tags: BTreeMap<u16, u32>,
    next_tag: u32,
}

impl Staging {
    pub(super) fn new() -> Self {
        Self { id: fastrand::u64(..), tags: BTreeMap::new(), next_tag: 0 }
    }

    /// The batches to store instead of `batch`, in order.
    pub(super) fn convert(&mut self, Batch { database, keys }: Batch) -> Result<[Batch; 2]> {
        let mut staged = Vec::new();
        let mut renames = Vec::new();
        for (index, mut key) in keys.into_iter().enumerate() {
            let mut parser = Parser::new(Limits::NONE);
            parser.parse(&mut key.bytes)?;
            let command = |index| parser.command(index, &key.bytes).from(0).collect::<Vec<_>>();
            let conditional = |commands: &[&[&[u8]]]| {
                let mut bytes = BytesMut::new();
                commands.iter().for_each(|command| write::command(&mut bytes, command));
                KeyCommands { bytes, count: commands.len(), is_conditional: true, ..key }
            };
            match &command(0)[..] {
                [function, load, _, source] if is(function, "FUNCTION") => {
                    staged.push(conditional(&[&[function, load, source]]));
                }
                whole @ [set, ..] if is(set, "SET") && key.count == 1 => {
                    staged.push(conditional(&[&[whole, &[b"NX"]].concat()]));
                }
                first => {
                    let name = self.name(key.slot, index);
                    let mut bytes = BytesMut::new();
                    for mut command in (0..parser.len()).map(command) {
                        let position = if command.first().is_some_and(|it| is(it, "XGROUP")) { 2 } else { 1 };
                        command.get_mut(position).into_iter().for_each(|key| *key = name.as_bytes());
                        write::command(&mut bytes, &command);
                    }
                    let name = name.as_bytes();
                    let original = first.get(1).copied().unwrap_or_default();
                    renames.push(conditional(&[&[b"RENAMENX", name, original], &[b"DEL", name]]));
                    staged.push(KeyCommands { bytes, ..key });
                }
            }
        }
        Ok([staged, renames].map(|keys| Batch { database, keys }))
    }

    fn name(&mut self, slot: u16, index: usize) -> String {
        loop {
            if let Some(tag) = self.tags.get(&slot) {
                return format!("{{{tag}}}kvstore-import:{:x}:{index}", self.id);
            }
            self.tags.insert(hash_slot(self.next_tag.to_string().as_bytes()), self.next_tag);
            self.next_tag += 1;
        }
    }
}
