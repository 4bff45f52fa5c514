//! A script, as `EVAL` runs it.

use std::sync::Arc;

use crate::{
    chunk::Chunk,
    compiler,
    header::{self, Flags, NoScript},
    options::Dialect,
    sha1,
};

/// Maximum size of a script. Compiling takes up to 70 ns and 8 bytes of memory per source byte.
const MAX_SOURCE_BYTES: usize = 16 << 20;

/// A compiled script.
#[derive(Clone, Debug)]
pub struct Script {
    pub(crate) chunk: Arc<Chunk>,
    sha: Arc<str>,
    flags: Flags,
}

impl Script {
    /// Compiles a script, which may start with a shebang line.
    pub fn compile(source: &[u8]) -> Result<Self, NoScript> {
        Self::compile_as(source, Dialect::default())
    }

    /// Like [`compile`](Self::compile), for a given dialect. The dialect decides only whether the source is
    /// valid, not what it means.
    pub fn compile_as(source: &[u8], dialect: Dialect) -> Result<Self, NoScript> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(NoScript(format!("ERR a script has at most {MAX_SOURCE_BYTES} bytes")));
        }
        let (flags, body) = header::read(source, dialect).map_err(NoScript)?;
        let chunk = compiler::compile(body, b"user_script".to_vec(), dialect)
            .map_err(|error| NoScript(format!("ERR Error compiling script (new function): {error}")))?;
        Ok(Self { chunk: Arc::new(chunk), sha: sha1::hex(source).into(), flags })
    }

    /// The SHA-1 digest of the source, which clients use to identify the script.
    pub fn sha(&self) -> &str {
        &self.sha
    }

    /// The flags declared in the script's shebang.
    pub fn flags(&self) -> Flags {
        self.flags
    }

    /// Approximate memory use in bytes.
    pub fn size(&self) -> usize {
        self.chunk.size()
    }
}
