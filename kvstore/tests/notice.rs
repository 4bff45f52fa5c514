//! Names the test binaries that plain `cargo test` omits, because cargo does not.

fn main() {
    let manifest: toml::Table = include_str!("../Cargo.toml").parse().expect("cargo has parsed it");
    eprintln!("\nThese slow suites run only by name, or with `.ci/test`:");
    for suite in manifest["test"].as_array().expect("the manifest lists its suites") {
        if suite.get("test") == Some(&false.into()) {
            eprintln!("    cargo test -p kvstore --test {}", suite["name"].as_str().expect("a name"));
        }
    }
    eprintln!();
}
