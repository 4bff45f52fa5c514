//! Parses `strace` output into the changes that a process made to a directory.

use std::{
    env,
    fs::File,
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
    string::{String, ToString},
    vec::Vec,
};

use super::process::acknowledged;
use crate::support::{SmallMap, SmallSet};

/// Traces every system call that can change a file, with file names and the full data written.
pub(super) const OPTIONS: [&str; 6] = [
    "-f",
    "-y",
    "-s",
    "16777216",
    "-e",
    "trace=open,openat,openat2,creat,close,dup,dup2,dup3,fcntl,lseek,write,pwrite64,writev,pwritev,pwritev2,\
     copy_file_range,sendfile,ftruncate,fallocate,fsync,fdatasync,sync,syncfs,rename,renameat,renameat2,unlink,unlinkat,\
     rmdir,mkdir,mkdirat,link,linkat",
];

/// A file descriptor.
pub(super) type Handle = u32;

/// A change to the directory, a sync, or an acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Open {
        handle: Handle,
        path: PathBuf,
        truncate: bool,
        append: bool,
        /// Whether the file was opened with `O_SYNC` or `O_DSYNC`.
        sync: bool,
    },
    Duplicate {
        handle: Handle,
        copy: Handle,
    },
    Close(Handle),
    Seek {
        handle: Handle,
        to: u64,
    },
    Write {
        handle: Handle,
        /// The offset; `None` for the current file position.
        at: Option<u64>,
        data: Vec<u8>,
    },
    /// Copies between the current positions of two files.
    Copy {
        from: Handle,
        to: Handle,
        bytes: u64,
    },
    Truncate {
        handle: Handle,
        length: u64,
    },
    /// Grows the file to at least `length`.
    Extend {
        handle: Handle,
        length: u64,
    },
    Sync(Handle),
    SyncAll,
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    Link {
        from: PathBuf,
        to: PathBuf,
    },
    Remove(PathBuf),
    MakeDirectory(PathBuf),
    /// The writer reported this batch as durable.
    Acknowledged(u64),
}

/// Reads the events that affect paths below `root`, in order.
pub(super) fn read(trace: &Path, root: &Path) -> io::Result<Vec<Event>> {
    let mut lines = BufReader::new(File::open(trace)?);
    let mut events = Vec::new();
    // Unfinished calls, by thread.
    let mut begun: SmallMap<String, String> = SmallMap::new();
    let mut line = Vec::new();
    while lines.read_until(b'\n', &mut line)? > 0 {
        let text = String::from_utf8_lossy(&line);
        if let Some((thread, call)) = text.trim_end().split_once(' ') {
            let call = call.trim_start();
            if let Some(start) = call.strip_suffix("<unfinished ...>") {
                // A sync is only guaranteed to cover the writes that completed before it started.
                if is_sync(start) {
                    events.extend(event(start, "0"));
                } else {
                    begun.insert(thread.to_string(), start.to_string());
                }
            } else if let Some(rest) = call.strip_prefix("<... ") {
                let rest = rest.split_once("resumed>").map_or("", |(_, rest)| rest);
                if let Some(start) = begun.remove(thread) {
                    events.extend(returned(&(start + rest)));
                }
            } else {
                events.extend(returned(call));
            }
        }
        line.clear();
    }
    Ok(only_below(root, events))
}

fn is_sync(call: &str) -> bool {
    ["fsync(", "fdatasync(", "syncfs(", "sync("].iter().any(|name| call.starts_with(name))
}

/// Drops the events of files outside `root`.
fn only_below(root: &Path, mut events: Vec<Event>) -> Vec<Event> {
    let mut open = SmallSet::new();
    let is_wanted = |event: &Event| match event {
        Event::Open { handle, path, .. } => {
            let wanted = path.starts_with(root);
            if wanted {
                open.insert(*handle)
            } else {
                open.remove(handle)
            };
            wanted
        }
        Event::Duplicate { handle, copy } => {
            let wanted = open.contains(handle);
            if wanted {
                open.insert(*copy)
            } else {
                open.remove(copy)
            };
            wanted
        }
        Event::Close(handle) => open.remove(handle),
        Event::Seek { handle, .. }
        | Event::Write { handle, .. }
        | Event::Truncate { handle, .. }
        | Event::Extend { handle, .. }
        | Event::Sync(handle) => open.contains(handle),
        Event::Copy { from, to, .. } => open.contains(from) && open.contains(to),
        Event::Rename { from, to } | Event::Link { from, to } => {
            from.starts_with(root) || to.starts_with(root)
        }
        Event::Remove(path) | Event::MakeDirectory(path) => path.starts_with(root),
        Event::SyncAll | Event::Acknowledged(_) => true,
    };
    events.retain(is_wanted);
    events
}

/// The event of a completed call, unless the call failed.
fn returned(line: &str) -> Option<Event> {
    let (call, result) = line.rsplit_once(" = ")?;
    if result.starts_with('-') || result.starts_with('?') { None } else { event(call, result) }
}

fn event(call: &str, result: &str) -> Option<Event> {
    let (name, arguments) = call.split_once('(')?;
    let arguments = Arguments(arguments.trim_end().trim_end_matches(')'));
    let handle = || number(arguments.0).and_then(|number| Handle::try_from(number).ok());
    let result_number = number(result);
    let event = match name {
        "open" | "openat" | "openat2" | "creat" => {
            let flags = arguments.plain();
            let has = |flag: &str| flags.contains(flag);
            Event::Open {
                handle: Handle::try_from(result_number?).ok()?,
                path: PathBuf::from(annotation(result)?),
                truncate: has("O_TRUNC") || name == "creat",
                append: has("O_APPEND"),
                sync: has("O_SYNC") || has("O_DSYNC"),
            }
        }
        "close" => Event::Close(handle()?),
        "dup" | "dup2" | "dup3" => {
            Event::Duplicate { handle: handle()?, copy: Handle::try_from(result_number?).ok()? }
        }
        "fcntl" if arguments.0.contains("F_DUPFD") => {
            Event::Duplicate { handle: handle()?, copy: Handle::try_from(result_number?).ok()? }
        }
        "lseek" => Event::Seek { handle: handle()?, to: result_number? },
        "write" | "writev" | "pwrite64" | "pwritev" | "pwritev2" => {
            let mut data = arguments.strings().concat();
            data.truncate(usize::try_from(result_number?).ok()?);
            if handle()? == 1 {
                return String::from_utf8_lossy(&data)
                    .lines()
                    .find_map(acknowledged)
                    .map(Event::Acknowledged);
            }
            let place = match name {
                "pwrite64" | "pwritev" => 1,
                "pwritev2" => 2,
                _ => 0,
            };
            let at = if place == 0 { None } else { Some(arguments.number_from_end(place)?) };
            Event::Write { handle: handle()?, at, data }
        }
        "copy_file_range" => {
            Event::Copy { from: handle()?, to: arguments.handle_at(2)?, bytes: result_number? }
        }
        "sendfile" => Event::Copy { from: arguments.handle_at(1)?, to: handle()?, bytes: result_number? },
        "ftruncate" => Event::Truncate { handle: handle()?, length: arguments.number_from_end(1)? },
        // Other modes either keep the length or are not used by any known storage engine.
        "fallocate" if arguments.plain().contains(", 0, ") => Event::Extend {
            handle: handle()?,
            length: arguments.number_from_end(2)? + arguments.number_from_end(1)?,
        },
        "fsync" | "fdatasync" => Event::Sync(handle()?),
        "sync" | "syncfs" => Event::SyncAll,
        "rename" | "renameat" | "renameat2" => {
            let [from, to] = arguments.paths().try_into().ok()?;
            Event::Rename { from, to }
        }
        "link" | "linkat" => {
            let [from, to] = arguments.paths().try_into().ok()?;
            Event::Link { from, to }
        }
        "unlink" | "unlinkat" | "rmdir" => Event::Remove(arguments.paths().pop()?),
        "mkdir" | "mkdirat" => Event::MakeDirectory(arguments.paths().pop()?),
        _ => return None,
    };
    Some(event)
}

/// Parses the leading digits.
fn number(text: &str) -> Option<u64> {
    let end = text.find(|char: char| !char.is_ascii_digit()).unwrap_or(text.len());
    text.get(..end)?.parse().ok()
}

/// The path that `-y` prints after a file descriptor: `3</tmp/file>`.
fn annotation(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once('<')?;
    rest.rsplit_once('>').map(|(name, _)| name.strip_suffix(" (deleted)").unwrap_or(name))
}

/// The arguments of a call, as `strace` prints them.
#[derive(Clone, Copy)]
struct Arguments<'a>(&'a str);

impl Arguments<'_> {
    /// Splits the arguments into the quoted strings and the remaining text.
    fn parts(&self) -> (Vec<Vec<u8>>, String) {
        let mut strings = Vec::new();
        let mut plain = String::new();
        let mut rest = self.0;
        while let Some((before, quoted)) = rest.split_once('"') {
            plain.push_str(before);
            let (string, length) = unescape(quoted.as_bytes());
            strings.push(string);
            rest = quoted.get(length + 1..).unwrap_or("");
        }
        plain.push_str(rest);
        (strings, plain)
    }

    fn strings(&self) -> Vec<Vec<u8>> {
        self.parts().0
    }

    fn plain(&self) -> String {
        self.parts().1
    }

    /// The numeric argument at this position from the end, where 1 is the last.
    fn number_from_end(&self, place: usize) -> Option<u64> {
        number(self.plain().rsplit(", ").nth(place - 1)?)
    }

    fn handle_at(&self, place: usize) -> Option<Handle> {
        number(self.plain().split(", ").nth(place)?).and_then(|number| Handle::try_from(number).ok())
    }

    /// The string arguments as absolute paths. Each may be preceded by a directory descriptor.
    fn paths(&self) -> Vec<PathBuf> {
        let strings = self.strings().into_iter().map(|path| String::from_utf8_lossy(&path).into_owned());
        let mut before = self.0.split('"').step_by(2);
        let paths = strings.map(|path| {
            let directory = before.next().and_then(annotation).map(PathBuf::from);
            let directory = directory.or_else(|| env::current_dir().ok()).unwrap_or_default();
            directory.join(path)
        });
        paths.collect()
    }
}

/// Unescapes a string up to its closing quote. Also returns the offset of that quote.
fn unescape(text: &[u8]) -> (Vec<u8>, usize) {
    let mut bytes = Vec::with_capacity(text.len() / 2);
    let mut rest = text;
    // Patterns, because a trace has megabytes, and iterators are slow in an unoptimized test.
    loop {
        let byte;
        (byte, rest) = match rest {
            [] | [b'"', ..] => return (bytes, text.len() - rest.len()),
            [b'\\', high @ b'0'..=b'7', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                ((*high & 7) << 6 | (*middle & 7) << 3 | (*low & 7), rest)
            }
            [b'\\', high @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                ((*high & 7) << 3 | (*low & 7), rest)
            }
            [b'\\', digit @ b'0'..=b'7', rest @ ..] => (*digit & 7, rest),
            [b'\\', b'n', rest @ ..] => (b'\n', rest),
            [b'\\', b't', rest @ ..] => (b'\t', rest),
            [b'\\', b'r', rest @ ..] => (b'\r', rest),
            [b'\\', b'v', rest @ ..] => (0x0b, rest),
            [b'\\', b'f', rest @ ..] => (0x0c, rest),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (*byte, rest),
        };
        bytes.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;

    #[test]
    fn every_kind_of_call_is_parsed() {
        let path = |path: &str| PathBuf::from(path);
        for (line, expected) in [
            (
                r#"openat(AT_FDCWD</home>, "/d/a", O_WRONLY|O_CREAT|O_TRUNC|O_CLOEXEC, 0666) = 12</d/a>"#,
                Event::Open { handle: 12, path: path("/d/a"), truncate: true, append: false, sync: false },
            ),
            (
                r#"write(12</d/a>, "a\0\1\"(= \n\3779", 10) = 10"#,
                Event::Write { handle: 12, at: None, data: b"a\0\x01\"(= \n\xff9".to_vec() },
            ),
            (
                r#"pwrite64(3</d/a>, "abc", 3, 4096)    = 2"#,
                Event::Write { handle: 3, at: Some(4096), data: b"ab".to_vec() },
            ),
            (
                r#"writev(3</d/a>, [{iov_base="ab", iov_len=2}, {iov_base="c", iov_len=1}], 2) = 3"#,
                Event::Write { handle: 3, at: None, data: b"abc".to_vec() },
            ),
            ("ftruncate(3</d/a>, 8192) = 0", Event::Truncate { handle: 3, length: 8192 }),
            ("fallocate(3</d/a>, 0, 100, 50) = 0", Event::Extend { handle: 3, length: 150 }),
            ("fcntl(6</d/a>, F_DUPFD_CLOEXEC, 3) = 8</d/a>", Event::Duplicate { handle: 6, copy: 8 }),
            (
                "copy_file_range(3</d/a>, NULL, 4</d/b>, NULL, 1073741824, 0) = 9",
                Event::Copy { from: 3, to: 4, bytes: 9 },
            ),
            ("fdatasync(3</d/a>)          = 0", Event::Sync(3)),
            (r#"rename("/d/a", "/d/b") = 0"#, Event::Rename { from: path("/d/a"), to: path("/d/b") }),
            (
                r#"renameat2(AT_FDCWD</x>, "a", 5</d>, "b", RENAME_NOREPLACE) = 0"#,
                Event::Rename { from: path("/x/a"), to: path("/d/b") },
            ),
            (r#"unlinkat(5</d>, "b", 0) = 0"#, Event::Remove(path("/d/b"))),
            (r#"mkdir("/d/c", 0777) = 0"#, Event::MakeDirectory(path("/d/c"))),
            (r#"write(1<pipe:[7]>, "\nbatch 12\n", 10) = 10"#, Event::Acknowledged(12)),
        ] {
            assert_eq!(returned(line), Some(expected), "{line}");
        }
        for line in [
            r#"rename("/d/a", "/d/b") = -1 ENOENT (No such file)"#,
            "fcntl(3</d/a>, F_GETFD) = 1",
            "+++ exited",
        ] {
            assert_eq!(returned(line), None, "{line}");
        }
    }

    #[test]
    fn a_sync_covers_what_was_written_before_it_began() {
        let trace = tempfile::NamedTempFile::new().unwrap();
        let lines = r#"1 openat(AT_FDCWD</x>, "/d/a", O_WRONLY|O_CREAT, 0666) = 3</d/a>
1 openat(AT_FDCWD</x>, "/elsewhere", O_WRONLY|O_CREAT, 0666) = 4</elsewhere>
2 pwrite64(3</d/a>, "late", 4, 0 <unfinished ...>
1 fsync(3</d/a> <unfinished ...>
2 <... pwrite64 resumed>) = 4
1 <... fsync resumed>) = 0
1 write(4</elsewhere>, "x", 1) = 1
"#;
        std::fs::write(trace.path(), lines).unwrap();
        let events = read(trace.path(), Path::new("/d")).unwrap();
        let [Event::Open { .. }, rest @ ..] = &events[..] else { panic!("{events:?}") };
        assert_eq!(
            rest,
            [Event::Sync(3), Event::Write { handle: 3, at: Some(0), data: vec![108, 97, 116, 101] }]
        );
    }
}
