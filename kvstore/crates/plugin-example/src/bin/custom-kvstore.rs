//! `kvstore` with the plug-ins.

fn main() -> std::process::ExitCode {
    kvstore::cli::main_with(plugin_example::PLUGINS)
}
