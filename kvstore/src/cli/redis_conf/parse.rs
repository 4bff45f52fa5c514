//! Reads the directives of a `redis.conf` or an ACL file, and of the files that it includes.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use kvstore_engine::glob::matches;

use super::directives::is_known;
use crate::{cli::lines::directory_of, net::decode_text, resp::Parser};

/// Bounds the number of files that are read, so that a cycle of `include` directives ends.
const MAX_FILES: usize = 256;

/// One of Redis' file formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Format {
    Config,
    /// Only `user` lines, in which quotes have no special meaning.
    Acl,
}

impl Format {
    /// `None` if the file is in neither format.
    pub(in crate::cli) fn of(bytes: &[u8]) -> Option<Self> {
        let text = decode(bytes);
        let mut total = 0;
        let mut users = 0;
        let mut known = 0;
        let mut assignments = 0;
        for (_, line) in lines(&text) {
            let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            let is_assignment = name.contains('=') || rest.trim_start().starts_with('=');
            total += 1;
            assignments += usize::from(is_assignment);
            users += usize::from(!is_assignment && name == "user");
            known += usize::from(!is_assignment && is_known(&name.to_ascii_lowercase()));
        }
        (known > assignments).then_some(if users == total { Self::Acl } else { Self::Config })
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Config => "a Redis configuration file",
            Self::Acl => "a Redis ACL file",
        })
    }
}

/// One line of a file.
#[derive(Debug)]
pub(super) struct Directive {
    /// The file and the line number.
    pub(super) place: String,
    /// In lower case.
    pub(super) name: String,
    pub(super) args: Vec<String>,
}

impl Directive {
    pub(super) fn value(&self) -> String {
        self.args.join(" ")
    }
}

/// The directives of a file and of the files that it includes.
#[derive(Debug)]
pub(super) struct Source {
    /// In the order in which Redis applies them.
    pub(super) directives: Vec<Directive>,
    /// The directory of the main configuration file.
    directory: PathBuf,
    files_read: usize,
}

impl Source {
    pub(super) fn read(file: &Path) -> Result<Self> {
        let bytes = read(file)?;
        let Some(format) = Format::of(&bytes) else {
            bail!(
                "{} is not a redis.conf or an ACL file: expected lines such as 'port 6379'",
                file.display()
            );
        };
        let directory = std::path::absolute(directory_of(file))?;
        let mut source = Self { directives: Vec::new(), directory, files_read: 1 };
        source.add(file, &bytes, format)?;
        if let Some(acl) = source.last("aclfile").filter(|acl| !acl.value().is_empty()) {
            let path = source.resolve(&acl.value());
            let place = acl.place.clone();
            source.add(&path, &read(&path).context(place)?, Format::Acl)?;
        }
        Ok(source)
    }

    /// The occurrence of a directive that takes effect.
    pub(super) fn last(&self, name: &str) -> Option<&Directive> {
        self.directives.iter().rfind(|directive| directive.name == name)
    }

    /// Redis resolves a relative path against its working directory, which `dir` sets. If the file is not
    /// there, this assumes that Redis was started in the directory of its configuration.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        let in_dir = self.last("dir").map(|dir| self.directory.join(dir.value()).join(path));
        let path = in_dir.filter(|path| path.exists()).unwrap_or_else(|| self.directory.join(path));
        path.components().collect()
    }

    fn add(&mut self, file: &Path, bytes: &[u8], format: Format) -> Result<()> {
        for (number, line) in lines(&decode(bytes)) {
            let place = format!("{}:{number}", file.display());
            let mut args = split(line, format).with_context(|| place.clone())?.into_iter();
            let name = args.next().unwrap_or_default().to_ascii_lowercase();
            let directive = Directive { place, name, args: args.collect() };
            if directive.name.contains('\u{a0}') {
                bail!("{}: the line has a non-breaking space; replace it with a plain one", directive.place);
            }
            if directive.args.is_empty() || format == Format::Acl && directive.name != "user" {
                let expected = if format == Format::Acl { "'user NAME RULES'" } else { "a name and a value" };
                bail!("{}: expected {expected}", directive.place);
            }
            if directive.name != "include" {
                self.directives.push(directive);
                continue;
            }
            for path in expand(self.resolve(&directive.value())).with_context(|| directive.place.clone())? {
                self.files_read += 1;
                if self.files_read > MAX_FILES {
                    bail!("{}: more than {MAX_FILES} files are included; is there a cycle?", directive.place);
                }
                self.add(&path, &read(&path).with_context(|| directive.place.clone())?, Format::Config)?;
            }
        }
        Ok(())
    }
}

fn read(file: &Path) -> Result<Vec<u8>> {
    std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

/// Decodes lossily, because comments may be in any encoding. [`split`] rejects a directive with invalid
/// bytes.
fn decode(bytes: &[u8]) -> String {
    let text = decode_text(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).replace("\r\n", "\n"));
    text.replace('\r', "\n")
}

/// The lines that are neither empty nor comments, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..)
        .zip(text.lines().map(str::trim_ascii))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Splits a line into words. The errors do not quote the line, which may hold a password.
fn split(line: &str, format: Format) -> Result<Vec<String>> {
    const NOT_TEXT: &str = "the line is not valid UTF-8";
    if line.contains(char::REPLACEMENT_CHARACTER) {
        bail!(NOT_TEXT);
    }
    if format == Format::Acl {
        return Ok(line.split_ascii_whitespace().map(str::to_owned).collect());
    }
    // Directives are quoted like inline commands. The leading space keeps a `*` from starting a RESP array.
    let mut buffer = format!(" {line}\r\n").into_bytes();
    let mut parser = Parser::default();
    parser.parse(&mut buffer)?;
    let args = (0..parser.len()).flat_map(|index| parser.command(index, &buffer).from(0));
    args.map(|arg| String::from_utf8(arg.to_vec()).ok().context(NOT_TEXT)).collect()
}

/// The files that `path` names, sorted. Its last component may be a glob pattern.
fn expand(path: PathBuf) -> Result<Vec<PathBuf>> {
    let pattern = path.file_name().unwrap_or_default().as_encoded_bytes();
    if !pattern.iter().any(|byte| b"*?[".contains(byte)) {
        return Ok(vec![path]);
    }
    let directory = directory_of(&path);
    let mut files = Vec::new();
    for entry in directory.read_dir().with_context(|| format!("cannot read {}", directory.display()))? {
        let name = entry?.file_name();
        if matches(pattern, name.as_encoded_bytes()) && !name.as_encoded_bytes().starts_with(b".") {
            files.push(directory.join(name));
        }
    }
    files.sort();
    Ok(files)
}
