//! Prints the results of a comparison.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use super::{
    chart,
    figures::{COLUMNS, Column, Section},
    plan::Plan,
};
use crate::{directories::Directories, table::Table};

/// Prints the table with its legend and warnings, and writes the chart.
pub(super) fn publish(title: &str, plan: Plan, sections: &[Section]) {
    println!("{}", table(title, sections));
    for Column { heading, legend, .. } in &COLUMNS {
        println!("{heading:>10}: {legend}");
    }
    println!("{:>10}: does not apply, or cannot be measured here\n", "-");

    let (rounds, length) = plan.rounds();
    let directory = Directories::parent();
    println!("{rounds} alternating rounds of {length:?} per row, in {}.", directory.display());
    let mut warnings = Vec::new();
    if plan == Plan::Quick {
        warnings.push("Warning: --quick uses shorter logs and rounds, so these figures are rough.");
    }
    if is_tmpfs(&directory) {
        warnings.push(
            "Warning: the stores were on a tmpfs, where a sync does nothing. Set PAXOS_BENCH_DIR to a \
             directory on the disk that you want to measure.",
        );
    }
    warnings.iter().for_each(|warning| println!("{warning}"));

    let home = criterion_home();
    let path = home.join(format!("{title}.svg"));
    let svg = chart::draw(title, sections, &warnings).expect("drawing into a string cannot fail");
    match fs::create_dir_all(home).and_then(|()| fs::write(&path, svg)) {
        Ok(()) => println!("Chart: {}", path.display()),
        Err(error) => eprintln!("cannot write the chart to {}: {error}", path.display()),
    }
}

fn table(title: &str, sections: &[Section]) -> Table {
    let mut table = Table::new(title.into(), COLUMNS.iter().map(|column| column.heading.into()));
    for Section { workload, rows } in sections {
        for row in rows {
            (0..COLUMNS.len()).for_each(|column| table.put(workload, &row.name, column, row.cell(column)));
        }
    }
    table
}

fn criterion_home() -> PathBuf {
    let home = env::var_os("CRITERION_HOME").map(PathBuf::from).or_else(|| {
        // The executable is in `release/build/PACKAGE/HASH/out` under the target directory.
        Some(env::current_exe().ok()?.ancestors().nth(6)?.join("criterion"))
    });
    home.unwrap_or_default()
}

#[cfg(target_os = "linux")]
fn is_tmpfs(directory: &Path) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    rustix::fs::statfs(directory).is_ok_and(|filesystem| filesystem.f_type == TMPFS_MAGIC)
}

#[cfg(not(target_os = "linux"))]
fn is_tmpfs(_: &Path) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::{super::figures::Row, *};

    #[test]
    fn the_table_and_the_chart_show_every_row_and_mark_absent_figures() {
        let mut figures = [None; COLUMNS.len()];
        figures[0] = Some(1_234.0);
        let sections = [Section { workload: "small", rows: vec![Row { name: "mine".into(), figures }] }];
        let expected = "
storage  commits/s  spread  p99  longest  CPU  written  catch-up  recovery  space
small
  mine       1,234       -    -        -    -        -         -         -      -
";
        assert_eq!(table("storage", &sections).to_string(), expected);
        let svg = chart::draw("storage", &sections, &["a warning"]).unwrap();
        for text in ["small", "mine", "1,234", "-", "recovery", "a warning"] {
            assert!(svg.lines().any(|line| line == text), "{text} in {svg}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_tmpfs_is_recognized() {
        assert!(is_tmpfs(Path::new("/dev/shm")));
        assert!(!is_tmpfs(Path::new("/proc")));
    }
}
