//! `archive list`: shows what can be restored.

use serde_json::json;

use super::options::SourceOptions;
use crate::{
    archive::{Catalog, History, Store},
    cli::options::OutputFormat,
    failure::{Exit, Failure, Result},
    terminal::{Table, print, print_json, print_line, utc_millis},
};

pub(crate) fn list(source: &SourceOptions) -> Result {
    let store = Store::open(&source.url, &source.access.access())?;
    let histories = History::candidates(&store, source.history.as_deref(), None)?;
    if histories.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("{} holds no archive", source.url)));
    }
    let mut objects = Vec::new();
    for (index, history) in histories.iter().enumerate() {
        let catalogs = history.catalogs()?;
        if source.output == OutputFormat::Json {
            objects.push(to_json(history, &catalogs));
        } else {
            print_line!("{}history {}", if index > 0 { "\n" } else { "" }, history.describe());
            show(&catalogs);
        }
    }
    if source.output == OutputFormat::Json {
        print_json(&objects);
    }
    Ok(Exit::Ok)
}

fn stored_bytes(catalog: &Catalog) -> u64 {
    catalog.bases.iter().chain(&catalog.segments).map(|object| object.bytes).sum()
}

fn show(catalogs: &[Catalog]) {
    let mut table = Table::new(&["GROUP", "FIRST SLOT", "LAST SLOT", "FROM", "TO"]);
    for catalog in catalogs {
        for range in catalog.ranges() {
            let slots =
                [catalog.group.0.into(), range.first.0, range.last.0].map(|number| number.to_string());
            table.row(slots.into_iter().chain([range.from, range.to].map(utc_millis)));
        }
    }
    print(table);
    for catalog in catalogs {
        if catalog.bases.is_empty() {
            print_line!("group {} has no base snapshot yet", catalog.group);
        }
        for gap in catalog.gaps() {
            print_line!("gap: group {}, slots {}-{}: {}", catalog.group, gap.first, gap.last, gap.cause());
        }
        for period in catalog.disputes.periods() {
            let last = period.last.map_or_default(|last| last.to_string());
            print_line!(
                "dispute: group {}, slots {}-{last}: the state of node {} may have differed",
                catalog.group,
                period.first,
                period.node
            );
        }
    }
    print_line!("size: {}", indicatif::HumanBytes(catalogs.iter().map(stored_bytes).sum()));
}

fn to_json(history: &History, catalogs: &[Catalog]) -> serde_json::Value {
    let group = |catalog: &Catalog| {
        json!({
            "group": catalog.group,
            "ranges": catalog.ranges(),
            "gaps": catalog.gaps(),
            "disputes": catalog.disputes.periods(),
            "bases": catalog.bases.iter().map(|base| base.last).collect::<Vec<_>>(),
            "segments": catalog.segments.len(),
            "bytes": stored_bytes(catalog),
        })
    };
    json!({
        "history": history.id,
        "program": history.manifest.program,
        "cluster": history.manifest.cluster,
        "created_at": history.manifest.created_at,
        "groups": catalogs.iter().map(group).collect::<Vec<_>>(),
    })
}
