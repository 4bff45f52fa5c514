//! An uninhabited stand-in for `session` when the `tls` feature is off.

use std::io::{self, IoSlice};

use tokio::{io::ReadBuf, net::TcpStream};

#[derive(Debug)]
pub(crate) enum Session {}

impl Session {
    pub(crate) fn alpn_protocol(&self) -> Option<&[u8]> {
        match *self {}
    }

    pub(crate) fn read(&mut self, _: &TcpStream, _: &mut ReadBuf<'_>) -> io::Result<()> {
        match *self {}
    }

    pub(crate) fn write(&mut self, _: &TcpStream, _: &[IoSlice<'_>]) -> io::Result<usize> {
        match *self {}
    }

    pub(crate) fn end(&mut self, _: &TcpStream) {
        match *self {}
    }
}
