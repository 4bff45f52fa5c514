pub use crate::cli::bench::{
    generator::{Progress, run},
    options::BenchOptions,
    plot::svg,
    report::{Comparison, Load, Percentiles, Results, Summary},
    target::Target,
};
