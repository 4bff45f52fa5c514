//! Every kind of alarm fires a shipped alert, and has a row in the manual.

use std::{path::Path, process::Command};

use kvstore_testkit::has_tool;
use paxos::{ClusterId, Node, NodeId, alarm::AlarmKind, node::Config, storage::Owner};
use paxos_backends::Memory;
use paxos_transports::Network;
use serde_json::{Value, json};

/// Longer than any rule waits.
const MINUTES: usize = 40;

/// For each kind, the samples of `paxos_alarm` that a node exports while it is active, and after it has ended.
#[tokio::main(flavor = "current_thread")]
async fn exported() -> Vec<(AlarmKind, [String; 2])> {
    let owner = Owner { cluster: ClusterId::from_name("alarms"), node: NodeId(1) };
    let transport = Network::new().transport(owner.node);
    let node = Node::spawn(Config::default(), Memory::volatile(owner), transport).await.unwrap();
    let sample = |kind: AlarmKind, text| {
        node.alarms().set(kind, text);
        let page = node.prometheus();
        let label = format!("kind=\"{}\"", kind.name());
        page.lines()
            .find(|line| line.starts_with("paxos_alarm{") && line.contains(&label))
            .unwrap()
            .to_owned()
    };
    AlarmKind::ALL
        .iter()
        .map(|&kind| (kind, [sample(kind, Some("why".into())), sample(kind, None)]))
        .collect()
}

/// A test for `promtool`: this many alerts fire on a node that is up and exports `sample`.
fn case(job: &str, kind: AlarmKind, sample: &str, alerts: usize) -> Value {
    let (series, value) = sample.rsplit_once("} ").unwrap();
    let target = format!("job=\"{job}\", instance=\"a\"");
    json!({
        "name": format!("{} fires {alerts} alerts", kind.name()),
        "interval": "1m",
        "input_series": [
            {"series": format!("up{{{target}}}"), "values": format!("1x{MINUTES}")},
            {"series": format!("{series}, {target}}}"), "values": format!("{value}x{MINUTES}")},
        ],
        "promql_expr_test": [{
            "expr": r#"count(ALERTS{alertstate="firing"}) or vector(0)"#,
            "eval_time": format!("{MINUTES}m"),
            "exp_samples": [{"labels": "{}", "value": alerts}],
        }],
    })
}

#[test]
#[ignore = "needs tools"]
fn every_alarm_fires_one_alert_in_kvstore_and_in_a_service_until_it_ends() {
    if !has_tool("promtool") {
        return;
    }
    let exported = exported();
    for (job, rules) in
        [("kvstore", "monitoring/alerts.yml"), ("SERVICE", "packaging/helm/service-alerts.yml")]
    {
        let cases = exported
            .iter()
            .flat_map(|(kind, [active, ended])| [case(job, *kind, active, 1), case(job, *kind, ended, 0)]);
        let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join(rules);
        // JSON is valid YAML.
        let tests =
            json!({"rule_files": [rules], "evaluation_interval": "5m", "tests": cases.collect::<Vec<_>>()});
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), tests.to_string()).unwrap();
        let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output().unwrap();
        assert!(
            output.status.success(),
            "{job}: {}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        );
    }
}

#[test]
fn the_manual_says_what_to_do_about_every_alarm() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../paxos/book/operations/alarms.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, kinds) = page.split_once("\n## Kinds").unwrap();
    let rows = kinds.lines().filter(|line| line.starts_with("| `"));
    let rows: Vec<Vec<_>> =
        rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect();
    for row in &rows {
        assert!(row.len() == 4 && !row.contains(&""), "{row:?}");
    }
    let listed: Vec<_> = rows.iter().map(|row| (row[0].trim_matches('`'), row[1])).collect();
    let expected: Vec<_> = AlarmKind::ALL.iter().map(|kind| (kind.name(), kind.severity().name())).collect();
    assert_eq!(listed, expected);
}
