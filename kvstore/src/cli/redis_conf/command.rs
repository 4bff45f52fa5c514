//! `kvstore config convert`: writes the files and reports what was converted.

use std::{fmt::Write as _, io::Write as _, path::Path};

use anyhow::Context as _;
use clap::Command;
use paxos_server::{Exit, Failure, internal::wrap};

use super::{conversion::Conversion, parse::Source};
use crate::{
    cli::lines::{cannot_write, print_line},
    program::Result,
};

const CONFIG_FILE: &str = "kvstore.toml";
const PASSWORD_FILE: &str = "password";
const COMMAND_FILE: &str = "setup.redis";

/// Converts `file` into new files in `directory`. `serve` is the definition of `kvstore serve`.
pub(in crate::cli) fn run(file: &Path, directory: &Path, serve: &Command) -> Result {
    let conversion = Source::read(file).and_then(|source| Conversion::new(&source, serve));
    let mut conversion = conversion.map_err(|error| Failure::usage(format!("{error:#}")))?;
    let mut files = Vec::new();
    if let Some(password) = &conversion.password {
        let path = std::path::absolute(directory.join(PASSWORD_FILE)).context(cannot_write(directory))?;
        conversion.settings.insert("password-file", path.display().to_string().into());
        files.push((PASSWORD_FILE, format!("{}\n", password.0), "the password of the default user"));
    }
    files.insert(0, (CONFIG_FILE, config(&conversion), "set 'id', 'cluster' and 'data-dir' for each node"));
    if !conversion.commands.is_empty() {
        let text = conversion.commands.iter().map(|command| inline(command) + "\n").collect();
        let advice = "users and cluster-wide settings; once the cluster runs, pipe it into redis-cli";
        files.push((COMMAND_FILE, text, advice));
    }

    if let Some(path) = files.iter().map(|(name, ..)| directory.join(name)).find(|path| path.exists()) {
        return Err(Failure::error(format!("{} exists; remove it, or use --output-dir", path.display())));
    }
    std::fs::create_dir_all(directory).context(cannot_write(directory))?;
    for (name, text, advice) in files {
        let path = directory.join(name);
        let mut options = if name == CONFIG_FILE {
            std::fs::File::options()
        } else {
            paxos::internal::directory::private()
        };
        let new = options.write(true).create_new(true).open(&path);
        new.and_then(|mut new| new.write_all(text.as_bytes())).context(cannot_write(&path))?;
        print_line!("wrote {}: {advice}", path.display());
    }
    report(&conversion);
    Ok(Exit::Ok)
}

fn report(Conversion { settings, losses, omitted, .. }: &Conversion) {
    if let Some(name) = settings.get("tls-peer-name") {
        print_line!(
            "\nSo that a client cannot act as a node, each node's certificate must be valid for {name}.\n\
             Reissue them, or set tls-peer-name to a name that they all have and no client's has."
        );
    }
    if !omitted.is_empty() {
        print_line!("\nNot needed (defaults, tuning, and Redis' own persistence and replication):");
        let names = omitted.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        wrap(&names, 98).iter().for_each(|line| print_line!("  {line}"));
    }
    if !losses.is_empty() {
        print_line!("\nNot carried over:");
        losses.iter().for_each(|loss| print_line!("  {loss}"));
    }
}

fn config(conversion: &Conversion) -> String {
    let mut text = String::from(
        "# Converted from a Redis configuration. 'kvstore config init FILE' lists all settings.\n\n\
         # This node's ID, and the peer addresses of all initial members: 1=host:port,2=host:port,...\n\
         # On other than loopback addresses, the peer port needs password-file or tls-peers.\n\
         id = 1\n\
         cluster = \"1=127.0.0.1:7101\"\n\
         data-dir = \"kvstore-data\"\n\n\
         # These are the addresses that Redis uses. Change them if both servers run on the same machine.\n",
    );
    for (name, value) in &conversion.settings {
        let _ = writeln!(text, "{name} = {value}");
    }
    text
}

/// A command as a line of input for `redis-cli`.
pub(super) fn inline(command: &[String]) -> String {
    let quote = |arg: &String| {
        let is_plain =
            !arg.is_empty() && arg.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"'".contains(&byte));
        if is_plain { arg.clone() } else { format!("\"{}\"", arg.as_bytes().escape_ascii()) }
    };
    command.iter().map(quote).collect::<Vec<_>>().join(" ")
}
