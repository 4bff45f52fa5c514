//! The random numbers of a migration. Scripts make tokens of them, so they must be unpredictable without the log.

use sha2::{Digest, Sha256};

#[derive(Debug)]
pub(super) struct Random {
    seed: Vec<u8>,
    blocks: u64,
}

impl Random {
    pub(super) const fn new(seed: Vec<u8>) -> Self {
        Self { seed, blocks: 0 }
    }

    /// Logs depend on these bytes, so they must never change.
    pub(super) fn draw(&mut self, length: usize) -> Vec<u8> {
        let next = || {
            let block =
                Sha256::new().chain_update(&self.seed).chain_update(self.blocks.to_be_bytes()).finalize();
            self.blocks += 1;
            block
        };
        std::iter::repeat_with(next).flatten().take(length).collect()
    }
}
