pub use crate::cli::options::{ClientOptions, OutputFormat as Output};
