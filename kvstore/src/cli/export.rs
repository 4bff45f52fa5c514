//! `kvstore export`: writes all keys as RESP commands or JSON lines.

use std::{
    fs::File,
    io::{self, BufReader, Read, Write},
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum};

use super::{
    backup::{self, unreadable},
    failure::{Exit, Failure},
    new_file::NewFile,
    options::ClientOptions,
    terminal::eprint_line,
};
use crate::backup::{
    FileError, Reader,
    export::{JsonLine, RespWriter},
};

/// The flags of `export`.
#[derive(Clone, Debug, Args)]
pub(super) struct ExportOptions {
    /// The output file; - for standard output
    file: PathBuf,
    /// The output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Export this backup instead of a running cluster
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
    /// JSON lines, one object per key or part of a collection
    Json,
}

pub(super) async fn run(options: &ExportOptions) -> Result<Exit, Failure> {
    let file = &options.file;
    let output = NewFile::create(file).map_err(|error| write_failure(file, &error))?;
    let to = output.writer().map_err(|error| write_failure(file, &error))?;
    let keys = if let Some(backup) = &options.backup {
        let from = File::open(backup).map_err(|error| unreadable(backup, &error.into()))?;
        write(BufReader::new(from), to, options.format).map_err(|error| match error {
            ExportError::Read(error) => unreadable(backup, &error),
            ExportError::Write(error) => write_failure(file, &error),
        })?
    } else {
        // The cluster streams a backup, which a thread converts at the other end of a pipe.
        let (from, pipe) = io::pipe().map_err(|error| Failure::error(error.to_string()))?;
        let format = options.format;
        let writer = std::thread::spawn(move || write(BufReader::new(from), to, format));
        let received = backup::receive(&options.client, pipe).await;
        let written = writer.join().map_err(|_| Failure::error("the writer thread panicked"))?;

        match (written, received) {
            (Err(ExportError::Write(error)), _) => return Err(write_failure(file, &error)),
            (_, Err(failure)) => return Err(failure),
            (Err(ExportError::Read(error)), _) => {
                return Err(Failure::error(format!("the cluster sent an invalid backup: {error}")));
            }
            (Ok(keys), Ok(_)) => keys,
        }
    };
    output.finish().map_err(|error| write_failure(file, &error))?;
    eprint_line!("exported {}", backup::keys(keys));
    Ok(Exit::Ok)
}

fn write_failure(file: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("cannot write {}: {error}", file.display()))
}

/// Distinguishes a bad backup from a failure to write the output.
enum ExportError {
    Read(FileError),
    Write(io::Error),
}

/// Writes all keys of a backup and returns their number.
fn write(from: impl Read, mut to: impl Write, format: Format) -> Result<u64, ExportError> {
    let mut backup = Reader::open(from).map_err(ExportError::Read)?;
    let (mut keys, mut commands) = (0, RespWriter::default());
    while let Some(record) = backup.record().map_err(ExportError::Read)? {
        let written = match format {
            Format::Resp => commands.write(&mut to, &record),
            Format::Json => JsonLine::write(&mut to, &record),
        };
        written.map_err(ExportError::Write)?;
        keys += u64::from(!record.is_more);
    }
    to.flush().map_err(ExportError::Write)?;
    Ok(keys)
}
