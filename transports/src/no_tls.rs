//! Uninhabited stand-ins for the `tls` module when that feature is off.

use std::io::{self, IoSlice};

use tokio::{io::ReadBuf, net::TcpStream};

use crate::tcp::Stream;

#[derive(Debug)]
pub(crate) enum Session {}

impl Session {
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

#[derive(Clone, Debug)]
pub(crate) enum MutualTls {}

impl MutualTls {
    pub(crate) fn is_required(&self) -> bool {
        match *self {}
    }

    pub(crate) async fn accept(&self, _: TcpStream) -> io::Result<Stream> {
        match *self {}
    }

    pub(crate) async fn connect(&self, _: TcpStream, _: &str) -> io::Result<Stream> {
        match *self {}
    }

    pub(crate) fn check_is_node(&self, _: &Stream, _: Option<&Self>) -> Result<(), String> {
        match *self {}
    }

    pub(crate) fn distinguishes_nodes_from(&self, _: &Self) -> bool {
        match *self {}
    }
}
