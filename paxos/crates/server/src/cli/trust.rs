//! `member trust`. It works on the files, because a witness has no endpoint, and a login may need a majority.

use std::{fs, io, path::Path};

use paxos::node::trust_copy;

use crate::{
    failure::{Exit, Failure, Result},
    terminal::print_line,
};

pub(super) fn run(root: &Path) -> Result {
    let was_waiting = trust(root).map_err(|error| {
        Failure::error(format!(
            "cannot use the data directory {}: {error}; run this on the node's machine, as its user",
            root.display()
        ))
    })?;
    if was_waiting {
        print_line!("The node in {} now votes without the answers of the other voters.", root.display());
    } else {
        print_line!("The node in {} does not wait for other voters, so nothing has changed.", root.display());
    }
    Ok(Exit::Ok)
}

/// The application decides whether the log is in `root` or in one of its folders.
fn trust(root: &Path) -> io::Result<bool> {
    let mut was_waiting = false;
    for entry in fs::read_dir(root)? {
        let folder = entry?.path();
        if folder.join("origin").is_file() {
            was_waiting |= trust_copy(&folder)?;
        }
    }
    Ok(trust_copy(root)? || was_waiting)
}
