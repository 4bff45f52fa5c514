//! A minimal HTTP client for a node's operator endpoints.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
};

use crate::{HOST, TIMEOUT};

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// `GET path` from a port on the loopback interface.
pub fn get(port: u16, path: &str) -> io::Result<Response> {
    get_with(port, path, &[])
}

/// Like [`get`], with additional header lines.
pub fn get_with(port: u16, path: &str, headers: &[&str]) -> io::Result<Response> {
    let mut stream = TcpStream::connect((HOST.ip(), port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let headers = headers.iter().flat_map(|header| [header, "\r\n"]).collect::<String>();
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok(Response { status: status.ok_or(io::ErrorKind::InvalidData)?, body: body.to_owned() })
}

/// The body of `/metrics`.
pub fn metrics(port: u16) -> io::Result<String> {
    Ok(get(port, "/metrics")?.body)
}
