//! Administrative requests over HTTP.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use axum::{
    body::{Body, to_bytes},
    http::{self, Method, StatusCode, header},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use paxos::GroupId;
use tokio::{net::TcpStream, time};

use super::{
    failover::CONNECT_TIMEOUT,
    protocol::{CallFailure, FailureKind, Protocol, from_json},
    report::Report,
    request::Request,
};
use crate::{
    net::{Certificates, Secret, host},
    platform::{Platform, System},
    program::Program,
};

const MAX_REPLY_BYTES: usize = 16 << 20;
const MAX_ERROR_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Http {
    pub(crate) program: Program,
    pub(crate) password: Option<Secret>,
    pub(crate) certificates: Option<Certificates>,
    pub(crate) platform: Arc<dyn Platform>,
}

impl Http {
    pub(crate) fn new(
        program: Program,
        password: Option<Secret>,
        certificates: Option<Certificates>,
    ) -> Self {
        Self { program, password, certificates, platform: Arc::new(System(program.plugins)) }
    }

    /// Returns the whole body of a successful response.
    pub(crate) async fn fetch(
        &self,
        method: Method,
        endpoint: &str,
        path: &str,
        body: String,
        timeout: Duration,
    ) -> Result<Bytes, CallFailure> {
        let body = self.open(method, endpoint, path, body, timeout).await?;
        self.await_reply(endpoint, timeout, to_bytes(body, MAX_REPLY_BYTES)).await
    }

    /// Returns once a successful response has begun.
    pub(super) async fn open(
        &self,
        method: Method,
        endpoint: &str,
        path: &str,
        body: String,
        timeout: Duration,
    ) -> Result<Body, CallFailure> {
        let unreachable = |error: io::Error| {
            CallFailure::new(
                FailureKind::Unreachable,
                format!("cannot connect to {}: {error}", self.redact(endpoint)),
            )
        };
        let connected = time::timeout(timeout.min(CONNECT_TIMEOUT), self.connect(endpoint)).await;
        let mut connection = connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(unreachable)?;
        let mut request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, authority(endpoint))
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(Secret(password)) = &self.password {
            request = request.header(
                header::AUTHORIZATION,
                format!("Basic {}", BASE64_STANDARD.encode(format!("admin:{password}"))),
            );
        }
        let request = request.body(body).map_err(|error| unreachable(io::Error::other(error)))?;
        let response = self.await_reply(endpoint, timeout, connection.send_request(request)).await?;
        let status = response.status();
        let body = Body::new(response.into_body());
        if status.is_success() {
            return Ok(body);
        }
        let text =
            self.await_reply(endpoint, timeout, to_bytes(body, MAX_ERROR_BYTES)).await.unwrap_or_default();
        Err(self.explain(endpoint, status, String::from_utf8_lossy(&text).trim()))
    }

    async fn connect(&self, endpoint: &str) -> io::Result<SendRequest<String>> {
        let certificates = match endpoint.split_once("://").filter(|(_, rest)| !rest.contains(['@', '/'])) {
            Some(("http", _)) => None,
            Some(("https", _)) => Some(
                self.certificates
                    .as_ref()
                    .ok_or_else(|| io::Error::other("TLS needs --tls-ca FILE, the CAs to trust"))?,
            ),
            _ => return Err(io::Error::other("write host:port, http://host:port or https://host:port")),
        };
        let stream = match certificates {
            Some(certificates) => {
                let socket = TcpStream::connect(authority(endpoint)).await?;
                let _ = socket.set_nodelay(true);
                Box::new(certificates.connect(socket, host(authority(endpoint))).await?)
            }
            None => self.platform.dial(authority(endpoint)).await?,
        };
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // The task ends when the response has been read or dropped.
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn await_reply<T>(
        &self,
        endpoint: &str,
        timeout: Duration,
        reply: impl Future<Output = Result<T, impl ToString>>,
    ) -> Result<T, CallFailure> {
        let (kind, why) = match time::timeout(timeout, reply).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => {
                (FailureKind::Disconnected, error.to_string() + "; is that a node's --http port?")
            }
            Err(_) => (FailureKind::TimedOut, "timed out".into()),
        };
        Err(CallFailure::new(kind, format!("no reply from {}: {why}", self.redact(endpoint))))
    }

    fn explain(&self, endpoint: &str, status: StatusCode, text: &str) -> CallFailure {
        let variable = self.program.variable("password");
        let text = text.replace(char::is_control, " ");
        let (kind, text) = match status {
            StatusCode::UNAUTHORIZED if self.password.is_none() => (
                FailureKind::PasswordRequired,
                format!("{endpoint} needs a login: set --password-file FILE or {variable}"),
            ),
            StatusCode::UNAUTHORIZED => (
                FailureKind::WrongPassword,
                format!("{endpoint} has rejected the login: check --password-file or {variable}"),
            ),
            StatusCode::SERVICE_UNAVAILABLE => {
                (FailureKind::Unavailable, text.trim_start_matches("not ready ").into())
            }
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => (
                FailureKind::Rejected,
                format!(
                    "{endpoint} does not know this request; give the address in a node's --http or --tls-http"
                ),
            ),
            _ => (FailureKind::Rejected, text),
        };
        CallFailure::new(kind, text)
    }

    /// The path of an administrative route. It includes the program, so that a mistaken endpoint cannot change
    /// another service's cluster.
    pub(crate) fn path(&self, route: &str) -> String {
        format!("/admin/{}/{route}", self.program)
    }

    /// Like [`path`](Self::path), for a route that acts on one shard, or on a service without shards.
    pub(crate) fn group_path(&self, route: &str, group: Option<GroupId>) -> String {
        self.path(route) + &group.map_or_else(String::new, |group| format!("?group={group}"))
    }
}

fn authority(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, authority)| authority)
}

#[async_trait]
impl Protocol for Http {
    fn program(&self) -> Program {
        self.program
    }

    fn password(&self) -> Option<Secret> {
        self.password.clone()
    }

    async fn send(&self, endpoint: &str, request: &Request, timeout: Duration) -> Result<Bytes, CallFailure> {
        self.fetch(
            Method::POST,
            endpoint,
            &self.path("request"),
            serde_json::json!(request).to_string(),
            timeout,
        )
        .await
    }

    async fn status(&self, endpoint: &str, timeout: Duration) -> Result<Report, CallFailure> {
        from_json(&self.fetch(Method::GET, endpoint, &self.path("status"), String::new(), timeout).await?)
    }

    /// `endpoint` with its scheme, which is `https` by default if there are certificates.
    fn normalize(&self, endpoint: &str) -> String {
        let endpoint = endpoint.trim().trim_end_matches('/');
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        if endpoint.contains("://") { endpoint.into() } else { format!("{scheme}://{endpoint}") }
    }

    fn redact(&self, endpoint: &str) -> String {
        endpoint.rsplit('@').next().unwrap_or_default().into()
    }

    /// A client that uses TLS never sends its password in plaintext.
    fn with_address(&self, known: &str, address: &str) -> String {
        if known.starts_with("https://") { format!("https://{}", authority(address)) } else { address.into() }
    }
}
