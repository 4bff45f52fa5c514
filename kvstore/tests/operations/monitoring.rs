//! The shipped alert rules and dashboard work, and refer only to metrics that exist.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::Command,
};

use kvstore_testkit::{Cluster, HOST, eventually, has_tool, http, wire};

/// The prefixes of the metrics that `kvstore` exports.
const OURS: [&str; 3] = ["paxos_", "kvstore_", "process_"];

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("monitoring").join(file)
}

fn shipped(file: &str) -> String {
    let path = path(file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The `kvstore` metrics that `text` refers to.
fn names(text: &str) -> BTreeSet<&str> {
    text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_')
        .filter(|word| OURS.iter().any(|prefix| word.starts_with(prefix)))
        .collect()
}

/// The `names` that are absent from the metrics `page`.
fn missing<'a>(names: &BTreeSet<&'a str>, page: &str) -> Vec<&'a str> {
    let samples: BTreeSet<&str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
        .flat_map(|line| line.split(' ').take(1))
        .collect();
    let exists = |name: &&&str| {
        let parts = ["_bucket", "_sum", "_count"];
        let family = parts.iter().find_map(|part| name.strip_suffix(part));
        samples.contains(**name) || family.is_some_and(|family| samples.contains(family))
    };
    names.iter().filter(|name| !exists(name)).copied().collect()
}

/// Runs `promtool` on a rules file, or reports that it is not installed.
fn promtool(subcommand: &str, file: &Path) {
    if !has_tool("promtool") {
        return;
    }
    let output =
        Command::new("promtool").args([subcommand, "rules"]).arg(file).output().expect("promtool runs");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

/// The dashboard's queries.
fn panels() -> Vec<String> {
    let dashboard: serde_json::Value =
        serde_json::from_str(&shipped("dashboard.json")).expect("the dashboard is JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().expect("targets"));
    targets.map(|target| target["expr"].as_str().expect("an expression").to_owned()).collect()
}

#[test]
fn alerts_fire_when_they_should() {
    promtool("check", &path("alerts.yml"));
    promtool("test", &path("alerts_test.yml"));
}

#[test]
fn panels_are_valid_select_one_job_and_tolerate_a_long_scrape_interval() {
    let panels = panels();
    for panel in &panels {
        let selectors = panel.matches(r#"{job="$job", instance=~"$instance"}"#).count();
        assert_eq!(selectors, names(panel).len(), "{panel}");
        assert_eq!(panel.matches('[').count(), panel.matches("[5m]").count(), "{panel}");
    }
    let rule = |(index, panel)| serde_json::json!({"record": format!("panel_{index}"), "expr": panel});
    let rules: Vec<_> = panels.iter().enumerate().map(rule).collect();
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    // JSON is valid YAML.
    let all = serde_json::json!({"groups": [{"name": "panels", "rules": rules}]});
    std::fs::write(file.path(), all.to_string()).expect("a file");
    promtool("check", file.path());
}

#[test]
fn every_metric_in_the_rules_and_the_dashboard_exists() {
    if !cfg!(target_os = "linux") {
        return kvstore_testkit::skip("only Linux has all `process_` metrics");
    }
    let archive = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(1, &["--archive", &format!("file://{}", archive.path().display())]);
    let page = eventually("the metrics page", || http::metrics(cluster.http[0]));
    let dashboard = shipped("dashboard.json");
    for text in [shipped("alerts.yml"), dashboard] {
        let names = names(&text);
        assert!(names.len() > 10, "{names:?}");
        assert_eq!(missing(&names, &page), Vec::<&str>::new(), "{page}");
    }
    let misspelt = names("rate(paxos_peer_rtt_second[1m]) > paxos_apply_lag");
    assert_eq!(missing(&misspelt, &page), ["paxos_peer_rtt_second"]);
}

/// The DOM of the status page after its scripts have run. `None` if no browser is installed.
fn rendered_page(port: u16) -> Option<String> {
    let browser = ["chromium", "chromium-browser", "google-chrome"].into_iter().find_map(|browser| {
        let flags = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            // Keep the browser from fetching anything but the page.
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--virtual-time-budget=5000",
            "--dump-dom",
        ];
        Command::new(browser).args(flags).arg(format!("http://{HOST}:{port}/")).output().ok()
    });
    if browser.is_none() {
        kvstore_testkit::missing("chromium", "install the Debian package chromium");
    }
    browser.map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn the_status_page_shows_the_whole_cluster_from_any_node_and_escapes_html() {
    // This name would render as an image if it were not escaped.
    let mut cluster = Cluster::start(3, &["--storage", "memory", "--cluster-id", "<img src=x>"]);
    let Some(page) = rendered_page(cluster.http[1]) else { return };
    assert!(
        page.contains("3 of 3 voters are up, 1 failure is tolerated.")
            && page.contains("cluster &lt;img src=x&gt;"),
        "{page}"
    );
    for port in &cluster.resp {
        assert!(page.contains(&format!("{HOST}:{port}")), "{page}");
    }
    cluster.kill(3);
    let page = rendered_page(cluster.http[0]).unwrap_or_default();
    for text in [
        ">Degraded, 2 of 3 voters are up and one more failure stops writes.<",
        ">Start node 3.<",
        "unreachable: ",
    ] {
        assert!(page.contains(text), "{text}: {page}");
    }
    // The label shown before each cell on narrow screens.
    assert!(page.contains("data-title=\"Endpoint\""), "{page}");
}

#[test]
fn the_history_keeps_the_traffic_of_a_node_that_has_died() {
    let mut cluster = Cluster::start(3, &["--storage", "memory", "--max-memory", "0"]);
    let port = cluster.http[0];
    let overview =
        || serde_json::from_str::<serde_json::Value>(&http::get(port, "/cluster").unwrap().body).unwrap();
    let has_reads = || {
        overview()["history"].as_array().unwrap().iter().any(|load| load["reads"] != 0 && load["hits"] != 0)
    };
    let mut client = wire::Client::of_node(cluster.resp[2]);
    client.say("SET key value EX 1000");
    eventually("node 1 records the reads of node 3", || {
        client.say("GET key");
        has_reads().then_some(()).ok_or("not yet")
    });
    cluster.kill(3);
    assert!(has_reads());
    let usage = &overview()["usage"];
    assert_eq!([&usage["keys"], &usage["expiring_keys"], &usage["memory_limit"]], [1, 1, 0]);
}

#[test]
fn the_page_shows_the_slow_log_of_all_nodes_as_text_and_only_to_users_who_may_read_it() {
    let cluster = Cluster::start(2, &["--storage", "memory"]);
    let mut client = wire::Client::of_node(cluster.resp[1]);
    client.say("CONFIG SET slowlog-log-slower-than 0");
    client.say("SET <img/src=x> private");
    client.say("CONFIG SET slowlog-log-slower-than -1");
    if let Some(page) = rendered_page(cluster.http[0]) {
        assert!(page.contains("SET &lt;img/src=x&gt; private"), "{page}");
    }
    client.say("ACL SETUSER ann on >a +info");
    client.say("ACL SETUSER bob on >b +info +slowlog|get");
    // The logins are ann:a and bob:b.
    for (login, status) in [("Ym9iOmI=", 200), ("YW5uOmE=", 403)] {
        let response = eventually("node 1 knows the user", || {
            let header = format!("Authorization: Basic {login}");
            let response = http::get_with(cluster.http[0], "/slowlog", &[&header]).unwrap();
            if response.status == 401 { Err("not yet") } else { Ok(response) }
        });
        assert_eq!((response.status, response.body.contains("private")), (status, status == 200));
    }
}
