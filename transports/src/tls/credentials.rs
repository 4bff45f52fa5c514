//! A certificate, its private key, and the trusted CAs.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
    time::SystemTime,
};

use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection,
    client::verify_server_name,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tokio::net::TcpStream;

use super::{expiry::expiry, session::Session};
use crate::tcp::Stream;

/// The paths of PEM files. A server needs a certificate, a client needs CAs, and mutual TLS needs both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialFiles {
    /// The certificate, including intermediate certificates, and its private key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The CAs that are trusted to sign the other side's certificate.
    pub authorities: Option<PathBuf>,
}

/// Why credentials cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError(pub(super) String);

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TlsError {}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

/// Who may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Anyone; no client certificate is requested.
    All,
    /// Only callers with a certificate from a trusted CA.
    Certified,
}

/// A certificate, its private key, and the trusted CAs. A [reload](Self::reload) applies to all clones.
#[derive(Clone, Debug)]
pub struct Credentials {
    files: Arc<CredentialFiles>,
    current: Arc<RwLock<Arc<Loaded>>>,
}

/// The parsed contents of the files.
#[derive(Debug)]
struct Loaded {
    contents: Vec<Vec<u8>>,
    chain: Vec<CertificateDer<'static>>,
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    serve_all: Option<Arc<ServerConfig>>,
    serve_certified: Option<Arc<ServerConfig>>,
    connect: Option<Arc<ClientConfig>>,
    expiry: Option<SystemTime>,
}

impl Credentials {
    /// Reads the files.
    ///
    /// # Errors
    ///
    /// A file is unreadable or invalid, or the key does not match the certificate.
    pub fn load(files: CredentialFiles) -> Result<Self, TlsError> {
        let loaded = Loaded::new(&files, read(&files)?)?;
        Ok(Self { files: Arc::new(files), current: Arc::new(RwLock::new(Arc::new(loaded))) })
    }

    /// Reads the files again and returns whether they changed. Existing connections are unaffected.
    ///
    /// # Errors
    ///
    /// See [`load`](Self::load). After an error, the previous credentials stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let contents = read(&self.files)?;
        if contents == self.current().contents {
            return Ok(false);
        }
        let loaded = Loaded::new(&self.files, contents)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(loaded);
        Ok(true)
    }

    /// The earliest expiry time of the certificate and its intermediate certificates.
    pub fn expiry(&self) -> Option<SystemTime> {
        self.current().expiry
    }

    /// Performs the server side of the TLS handshake.
    ///
    /// # Errors
    ///
    /// The connection breaks, or the caller does not use TLS or lacks a required certificate.
    pub async fn accept(&self, socket: TcpStream, callers: Callers) -> io::Result<Stream> {
        let config = self.current().serves(callers).cloned();
        let config = config.ok_or_else(|| {
            TlsError("accepting TLS requires a certificate, and CAs to verify callers".into())
        })?;
        let connection = ServerConnection::new(config).map_err(io::Error::other)?;
        let session = Session::begin(connection, &socket).await?;
        Ok(Stream::with_tls(socket, session))
    }

    /// Performs the client side of the TLS handshake. The server's certificate must be valid for `host`, a
    /// DNS name or IP address.
    ///
    /// # Errors
    ///
    /// The connection breaks, or the server does not use TLS or has no valid certificate.
    pub async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let config = self.current().connect.clone();
        let config = config.ok_or_else(|| TlsError("connecting with TLS requires trusted CAs".into()))?;
        let connection = ClientConnection::new(config, server_name(host)?).map_err(io::Error::other)?;
        let session = Session::begin(connection, &socket).await?;
        Ok(Stream::with_tls(socket, session))
    }

    fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether these credentials suffice to [`accept`](Self::accept) `callers`.
    pub fn can_accept(&self, callers: Callers) -> bool {
        self.current().serves(callers).is_some()
    }

    /// This side's certificate, followed by its intermediate certificates.
    pub(super) fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.current().chain.clone()
    }

    /// Whether a caller that presents `chain` would be accepted as [`Callers::Certified`].
    pub(super) fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let loaded = self.current();
        let (Some(verifier), Some((certificate, intermediates))) = (&loaded.verifier, chain.split_first())
        else {
            return false;
        };
        verifier.verify_client_cert(certificate, intermediates, UnixTime::now()).is_ok()
    }
}

/// Whether the first certificate of `chain` is valid for `host`.
pub(super) fn is_valid_for(chain: &[CertificateDer<'_>], host: &str) -> bool {
    let certificate = chain.first().and_then(|certificate| ParsedCertificate::try_from(certificate).ok());
    let (Some(certificate), Ok(name)) = (certificate, server_name(host)) else {
        return false;
    };
    verify_server_name(&certificate, &name).is_ok()
}

/// Parses a DNS name or an IP address, with or without brackets.
pub(super) fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(bare.to_owned())
        .map_err(|_| TlsError(format!("'{host}' is not a valid DNS name or IP address")))
}

/// The contents of the files, in a fixed order.
fn read(files: &CredentialFiles) -> Result<Vec<Vec<u8>>, TlsError> {
    let certificate = files.certificate.iter().flat_map(|(certificate, key)| [certificate, key]);
    let read = |path: &PathBuf| {
        std::fs::read(path).map_err(|error| TlsError(format!("{} cannot be read: {error}", path.display())))
    };
    certificate.chain(&files.authorities).map(read).collect()
}

impl Loaded {
    fn serves(&self, callers: Callers) -> Option<&Arc<ServerConfig>> {
        match callers {
            Callers::All => self.serve_all.as_ref(),
            Callers::Certified => self.serve_certified.as_ref(),
        }
    }

    fn new(files: &CredentialFiles, contents: Vec<Vec<u8>>) -> Result<Self, TlsError> {
        let mut texts = contents.iter();
        let mut next = || texts.next().map(Vec::as_slice).unwrap_or_default();
        let own = match &files.certificate {
            None => None,
            Some((path, key_path)) => Some((certificates(path, next())?, key(key_path, next())?)),
        };
        let roots = match &files.authorities {
            None => None,
            Some(path) => Some(roots(path, certificates(path, next())?)?),
        };
        let expiry = own.iter().flat_map(|(chain, _)| chain).filter_map(|one| expiry(one)).min();
        #[allow(deprecated, reason = "the provider with post-quantum keys takes much longer to build")]
        let provider = Arc::new(ring::default_provider());
        let unusable = |error: rustls::Error| {
            let (path, key) = files.certificate.clone().unwrap_or_default();
            let why = match error {
                rustls::Error::InconsistentKeys(_) => "the key does not match the certificate".to_owned(),
                other => other.to_string(),
            };
            TlsError(format!("{} and {} are unusable: {why}", path.display(), key.display()))
        };
        let verifier = roots.as_ref().map(|roots| {
            WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(&provider)).build()
        });
        let verifier = verifier.transpose().map_err(|error| TlsError(format!("invalid CA file: {error}")))?;
        let serve = |callers| {
            let Some((chain, key)) = &own else { return Ok(None) };
            let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
            let builder = builder.with_safe_default_protocol_versions()?;
            let builder = match (callers, &verifier) {
                (Callers::All, _) => builder.with_no_client_auth(),
                (Callers::Certified, None) => return Ok(None),
                (Callers::Certified, Some(verifier)) => {
                    builder.with_client_cert_verifier(Arc::clone(verifier))
                }
            };
            builder.with_single_cert(chain.clone(), key.clone_key()).map(|config| Some(Arc::new(config)))
        };
        let connect = || {
            let Some(roots) = &roots else { return Ok(None) };
            let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
            let builder =
                builder.with_safe_default_protocol_versions()?.with_root_certificates(Arc::clone(roots));
            let config = match &own {
                None => builder.with_no_client_auth(),
                Some((chain, key)) => builder.with_client_auth_cert(chain.clone(), key.clone_key())?,
            };
            Ok(Some(Arc::new(config)))
        };
        Ok(Self {
            serve_all: serve(Callers::All).map_err(unusable)?,
            serve_certified: serve(Callers::Certified).map_err(unusable)?,
            connect: connect().map_err(unusable)?,
            chain: own.map(|(chain, _)| chain).unwrap_or_default(),
            verifier,
            expiry,
            contents,
        })
    }
}

fn certificates(path: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(TlsError(format!("{} contains no PEM certificate", path.display()))),
        Err(error) => Err(TlsError(format!("{} is damaged: {error}", path.display()))),
    }
}

fn key(path: &Path, text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(text)
        .map_err(|_| TlsError(format!("{} contains no private key in unencrypted PEM", path.display())))
}

fn roots(path: &Path, certificates: Vec<CertificateDer<'static>>) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    let (_, ignored) = roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        return Err(TlsError(format!(
            "{} contains no usable CA certificate ({ignored} ignored)",
            path.display()
        )));
    }
    Ok(Arc::new(roots))
}
