//! A per-test Redis server for use as a reference. It listens on a Unix socket in a temporary directory.

use std::{
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use crate::has_tool;

/// A `redis-server` process. Dropping it kills the process.
pub struct RedisServer {
    server: Child,
    socket: PathBuf,
    _directory: tempfile::TempDir,
}

impl RedisServer {
    /// Starts `redis-server`, or the program that `REDIS_SERVER` names; `None` if it is not installed.
    pub fn start() -> Option<Self> {
        Self::of(&std::env::var("REDIS_SERVER").unwrap_or_else(|_| "redis-server".into()))
    }

    /// Starts `program`; `None` if it is not installed.
    pub fn of(program: &str) -> Option<Self> {
        if !has_tool(program) {
            return None;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let socket = directory.path().join("redis");
        let mut command = Command::new(program);
        command.args(["--port", "0", "--save", "", "--appendonly", "no", "--unixsocket"]).arg(&socket);
        command.current_dir(directory.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let server = command.spawn().expect("redis-server starts");
        Some(Self { server, socket, _directory: directory })
    }

    /// Opens a connection, retrying while the server starts.
    pub fn connect(&self) -> UnixStream {
        let connected = std::iter::repeat_with(|| {
            let connected = UnixStream::connect(&self.socket);
            if connected.is_err() {
                std::thread::sleep(Duration::from_millis(20));
            }
            connected
        });
        connected.take(500).find_map(Result::ok).expect("redis-server accepts connections")
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
