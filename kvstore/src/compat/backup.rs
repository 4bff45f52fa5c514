#[deprecated = "use `backup::{Source, DirectoryError, save_directory}`"]
pub mod directory {
    use std::{io::Write, path::Path};

    pub use crate::backup::{DirectoryError, Source};
    use crate::backup::{Header, save_directory};

    pub async fn save(source: &Source, copy_in: &Path, to: impl Write) -> Result<Header, DirectoryError> {
        save_directory(source, copy_in, |_| to).await
    }
}

#[deprecated = "use `backup::{Header, Reader, Writer}`"]
pub mod file {
    pub use crate::backup::{FileError, Reader, Record, Writer};

    pub type Facts = crate::backup::Header;
    pub type GroupFacts = crate::backup::GroupHeader;

    #[doc(hidden)]
    impl<R: std::io::Read> Reader<R> {
        #[deprecated = "use `header`"]
        pub const fn facts(&self) -> &Facts {
            self.header()
        }
    }
}

#[deprecated = "set `node::Config::restore`"]
pub mod restore {
    pub use crate::backup::states::{read_states as states, save_initial_snapshots as found};
}

#[deprecated = "use the `kvstore export` and `kvstore import` commands"]
pub mod text {
    pub use crate::backup::export::{Contents, write_collection as make, write_string as set};

    pub type Commands = crate::backup::export::RespWriter;
    pub type Line = crate::backup::export::JsonLine;
    pub type Taken = crate::backup::export::Entry;

    #[doc(hidden)]
    impl Line {
        pub fn read(line: &[u8]) -> Result<Taken, String> {
            Self::parse(line).map_err(|error| error.to_string())
        }
    }
}
