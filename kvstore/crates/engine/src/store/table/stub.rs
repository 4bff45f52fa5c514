//! How a checkpoint stores a table: each leaf with its summary and separator. The branches are rebuilt from
//! those.

use std::io;

use super::{
    node::{Child, Node, leaves},
    separator::Separator,
    summary::Summary,
    tree::Table,
};
use crate::spec::put_varint;
use crate::store::tier::{Page, StubReader, StubWriter, put_bytes, take_bytes, take_number};

impl Table {
    pub(in crate::store) fn write_stub(&self, stubs: StubWriter, to: &mut Vec<u8>) {
        put_varint(to, leaves(self.children()).count() as u64);
        if let Some(run) = self.run() {
            put_bytes(to, run);
        }
        for (Child { summary, first, .. }, page) in leaves(self.children()) {
            page.write_stub(stubs, to);
            for number in [summary.rows as u64, summary.digest, summary.power] {
                put_varint(to, number);
            }
            put_bytes(to, first);
        }
    }

    pub(in crate::store) fn read_stub(stubs: &mut StubReader, from: &mut &[u8]) -> io::Result<Self> {
        let count = take_number(from)?;
        if count == 0 {
            return Ok(Self::of(take_bytes(from)?));
        }
        let leaf = |_| {
            let page = Page::read_stub(stubs, from)?;
            let rows = take_number(from)? as usize;
            let digest = take_number(from)?;
            let power = take_number(from)?;
            Ok(Child {
                summary: Summary { rows, bytes: page.len(), digest, power },
                first: Separator::from(take_bytes(from)?),
                is_sealed: page.blob().is_some(),
                node: Node::Leaf(page),
            })
        };
        Ok(Self::of_leaves((0..count).map(leaf).collect::<io::Result<_>>()?))
    }
}
