//! `backup`: saves, verifies and inspects backups, in files and at URLs.

use std::{
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use clap::{Args, Subcommand};

use super::{
    archive::AccessOptions,
    options::{ClientOptions, OutputFormat},
};
use crate::{
    archive::{BackupUpload, Store, open_backup},
    backup::{BackupFormat, Directory, Summary, with_replaced_states},
    error::StartError,
    failure::{Exit, Failure, Result},
    net::is_url,
    program::Program,
    terminal::{
        NewFile, Scratch, block_on, eprint_line, is_standard_output, open_sized_input, print_line,
        progress_bar, scratch_directory, unless_interrupted,
    },
};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save all data of a running cluster, or of a stopped node
    #[command(mut_arg("timeout", |timeout| timeout.default_value("1m")))]
    Save {
        /// The output file, s3://bucket/name or file:///path; - for standard output. An existing backup is replaced
        /// once the new one is complete. Under the URL of a directory or an archive, the backup gets a new name
        file: PathBuf,
        /// Take the state of the node at this endpoint, even if it does not serve. The backup may then lack
        /// acknowledged writes. For a sharded cluster, you may name several nodes
        #[arg(long, value_name = "ENDPOINT", value_delimiter = ',', conflicts_with = "data_dir")]
        rescue: Vec<String>,
        /// Read this data directory of a stopped node, or a copy of any node's, instead of a running cluster. Use it
        /// when a majority is permanently lost. The directory is not modified, but a temporary copy is made
        /// next to the output file. For a sharded cluster, repeat it for each surviving node
        #[arg(long, value_name = "DIR")]
        data_dir: Vec<PathBuf>,
        /// Save the state that the last repair has set aside in the first --data-dir, instead of the current one
        #[arg(long, requires = "data_dir")]
        replaced: bool,
        #[command(flatten)]
        client: ClientOptions,
        #[command(flatten)]
        access: AccessOptions,
    },
    /// Read a whole backup and check that it is complete and intact
    Verify(InspectOptions),
    /// Show a backup's header, without reading the rest
    Show(InspectOptions),
    #[command(hide = true)]
    Restore {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        ignored: Vec<String>,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct InspectOptions {
    /// The backup: a file, a URL, or - for standard input
    pub file: PathBuf,
    /// The output format
    #[arg(short, long, env = "PROGRAM_OUTPUT", value_enum, default_value_t)]
    pub output: OutputFormat,
    #[command(flatten)]
    access: AccessOptions,
}

pub(super) fn run(command: &BackupCommand, program: Program, format: &dyn BackupFormat) -> Result {
    block_on(execute(command, program, format))
}

async fn execute(command: &BackupCommand, program: Program, format: &dyn BackupFormat) -> Result {
    let (output, text, json) = match command {
        BackupCommand::Save { file, rescue, data_dir, replaced, client, access } => {
            let (backup, writer) = NewBackup::create(file, access)?;
            let save = async {
                if !rescue.is_empty() {
                    return format.rescue(rescue, client.timeout, writer).await;
                }
                if data_dir.is_empty() {
                    return format.download(&client.endpoints, client.timeout, writer).await;
                }
                let read = data_dir.iter().map(|directory| Directory::read(program, directory));
                let directories = read.collect::<Result<Vec<_>>>()?;
                let scratch = scratch_directory(file);
                let scratch = Scratch::create(&scratch)
                    .with_context(|| format!("cannot write to {}", scratch.display()))?;
                let salvage = format.salvage(&directories, scratch.path(), writer);
                let saved = if *replaced { with_replaced_states(salvage).await } else { salvage.await };
                saved.map_err(|error| {
                    let names: Vec<_> = data_dir.iter().map(|it| it.display().to_string()).collect();
                    Failure::new(error.exit, format!("cannot back up {}: {error}", names.join(", ")))
                })
            };
            let Summary { line, json, caveats, .. } = unless_interrupted(save).await?;
            let name = backup.finish()?;
            caveats.iter().for_each(|caveat| eprint_line!("note: {caveat}"));
            if is_standard_output(file) {
                eprint_line!("saved {line}");
                return Ok(Exit::Ok);
            }
            (client.output, format!("saved {name}: {line}"), json)
        }
        BackupCommand::Restore { .. } => {
            return Err(Failure::usage(format!(
                "a backup is restored into a new cluster: start each node on an empty data directory with '{program} serve --restore FILE'"
            )));
        }
        BackupCommand::Verify(options) => {
            let Summary { line, json, caveats, .. } =
                format.verify(&mut options.open()?).map_err(|it| options.unusable(it))?;
            let verdict =
                if caveats.is_empty() { "valid" } else { "intact, but may lack acknowledged writes" };
            let notes = caveats.iter().map(|caveat| format!("\nnote: {caveat}")).collect::<Vec<_>>().concat();
            (options.output, format!("{} is {verdict}: {line}{notes}", options.file.display()), json)
        }
        BackupCommand::Show(options) => {
            let mut input = options.open()?;
            let Summary { details, json, .. } =
                format.describe(&mut input).map_err(|it| options.unusable(it))?;
            // The writer of a pipe would fail otherwise.
            if !is_url(&options.file) && !options.file.is_file() {
                io::copy(&mut input, &mut io::sink()).map_err(|it| options.unusable(it))?;
            }
            (options.output, details, json)
        }
    };
    print_line!("{}", if output == OutputFormat::Json { json } else { text });
    Ok(Exit::Ok)
}

impl InspectOptions {
    /// Shows the progress while a file is read.
    fn open(&self) -> Result<Box<dyn Read>> {
        if is_url(&self.file) {
            let store = Store::open(&self.file.to_string_lossy(), &self.access.access())?;
            let missing = || self.unusable("there is no such object; for an archive, see 'archive list'");
            return Ok(open_backup(&store)?.ok_or_else(missing)?);
        }
        let (input, bytes) = open_sized_input(&self.file).map_err(|error| self.unusable(error))?;
        Ok(if bytes > 0 { Box::new(progress_bar(bytes).wrap_read(input)) } else { Box::new(input) })
    }

    fn unusable(&self, why: impl ToString) -> Failure {
        StartError::Backup(self.file.clone(), why.to_string()).into()
    }
}

/// A backup that appears under its name only once it is complete.
enum NewBackup {
    File(NewFile, PathBuf),
    Object(BackupUpload),
}

impl NewBackup {
    /// The writer must be flushed before `finish`.
    fn create(file: &Path, access: &AccessOptions) -> Result<(Self, Box<dyn Write + Send>)> {
        let access = access.access();
        if is_url(file) {
            let (upload, writer) = BackupUpload::create(&file.to_string_lossy(), &access)?;
            return Ok((Self::Object(upload), Box::new(writer)));
        }
        if access.key_file.is_some() {
            eprint_line!("note: this backup is not encrypted; --archive-key-file applies only to URLs");
        }
        let (new, writer) = NewFile::create(file)?;
        Ok((Self::File(new, file.into()), Box::new(writer)))
    }

    /// Returns the backup's path or URL.
    fn finish(self) -> Result<String> {
        match self {
            Self::File(file, path) => file.finish().map(|()| path.display().to_string()),
            Self::Object(upload) => Ok(upload.finish()?),
        }
    }
}
