//! `kvstore export`: writes all keys and function libraries as RESP commands or JSON lines.

use std::{
    io::{self, BufReader, Read, Write},
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum};
use paxos_server::{
    Exit, Failure,
    internal::{ClientOptions, NewFile, Take, open_input},
};

use crate::{
    admin::backup,
    backup::{
        FileError, Reader,
        export::{JsonLine, LibraryLine, RespWriter, load_library},
    },
    cli::lines::{cannot_write, eprint_line},
    program::Result,
};

/// The flags of `export`.
#[derive(Clone, Debug, Args)]
pub(super) struct ExportOptions {
    /// The output file; - for standard output
    file: PathBuf,
    /// The output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Export this backup instead of a running cluster; - for standard input
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    client: ClientOptions,
}

/// The output format.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum Format {
    /// Commands for any Redis: redis-cli --pipe < FILE
    #[default]
    Resp,
    /// JSON lines, one object per key or part of a large value
    Json,
}

pub(super) async fn run(options: &ExportOptions) -> Result {
    let ExportOptions { file, format, backup, client } = options;
    let target = |path: &Path| path.canonicalize().ok().filter(|it| it.is_file());
    if backup.as_deref().and_then(target).is_some_and(|backup| Some(backup) == target(file)) {
        return Err(Failure::usage(format!("{} is the backup itself; choose another name", file.display())));
    }
    let (output, to) = NewFile::create(file)?;
    let (written, received) = if let Some(backup) = backup {
        let from = open_input(backup).map_err(|error| unreadable(backup, &error.into()))?;
        (write(from, to, *format), Ok(()))
    } else {
        // The cluster streams a backup, which a thread converts at the other end of a pipe.
        let (from, pipe) = io::pipe().map_err(Failure::error)?;
        let format = *format;
        let writer = std::thread::spawn(move || write(from, to, format));
        let received =
            backup::download(&client.endpoints, Take::Served, client.timeout, pipe).await.map(drop);
        (writer.join().map_err(|_| Failure::error("the writer thread panicked"))?, received)
    };
    let keys = match (written, received) {
        (Err(ExportError::Write(error)), _) => {
            Err(Failure::error(format!("{}: {error}", cannot_write(file))))
        }
        (_, Err(failure)) => Err(failure),
        (Err(ExportError::Read(error)), _) => {
            Err(unreadable(backup.as_deref().unwrap_or("from the cluster".as_ref()), &error))
        }
        (Ok(keys), Ok(())) => Ok(keys),
    }?;
    output.finish()?;
    eprint_line!("exported {}", backup::keys(keys));
    Ok(Exit::Ok)
}

fn unreadable(file: &Path, error: &FileError) -> Failure {
    Failure::error(format!("the backup {} cannot be used: {error}", file.display()))
}

/// Distinguishes a bad backup from a failure to write the output.
enum ExportError {
    Read(FileError),
    Write(io::Error),
}

/// Writes the contents of a backup, and returns the number of keys.
fn write(from: impl Read, mut to: impl Write, format: Format) -> Result<u64, ExportError> {
    let mut backup = Reader::open(BufReader::new(from)).map_err(ExportError::Read)?;
    backup.header().caveats.iter().for_each(|caveat| eprint_line!("note: {caveat}"));
    let mut keys = 0;
    let mut commands = RespWriter::default();
    while let Some(record) = backup.record().map_err(ExportError::Read)? {
        let written = match format {
            Format::Resp => commands.write(&mut to, &record),
            Format::Json => JsonLine::write(&mut to, &record),
        };
        written.map_err(ExportError::Write)?;
        keys += u64::from(!record.is_more);
    }
    for source in backup.libraries() {
        let written = match format {
            Format::Resp => to.write_all(&load_library(source)),
            Format::Json => LibraryLine::write(&mut to, source),
        };
        written.map_err(ExportError::Write)?;
    }
    to.flush().map_err(ExportError::Write)?;
    Ok(keys)
}
