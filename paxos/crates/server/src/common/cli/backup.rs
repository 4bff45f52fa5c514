//! The arguments of `backup`. The file format is the program's own.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::options::{ClientOptions, OutputFormat};

#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// Save all data of a running cluster, or of a stopped node
    #[command(mut_arg("timeout", |timeout| timeout.default_value("1m")))]
    Save {
        /// The output file; - for standard output. An existing file is replaced once the new one is complete
        file: PathBuf,
        /// Read this data directory of a stopped node, or a copy of it, instead of a running cluster. Use it
        /// when a majority is permanently lost. The directory is not modified, but a temporary copy is made
        /// next to the output file
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Read a whole backup and check that it is complete and intact
    Verify(InspectOptions),
    /// Show a backup's header, without reading the rest
    Show(InspectOptions),
}

#[derive(Clone, Debug, Args)]
pub struct InspectOptions {
    /// The backup
    pub file: PathBuf,
    /// The output format
    #[arg(short, long, env = "PROGRAM_OUTPUT", value_enum, default_value_t)]
    pub output: OutputFormat,
}
