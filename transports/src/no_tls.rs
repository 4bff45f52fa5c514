//! An uninhabited stand-in for the `tls` module when that feature is off.

use std::io;

use tokio::net::TcpStream;

use crate::socket::Stream;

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
