//! A certificate, its private key, and the trusted CAs.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, RwLock},
    time::SystemTime,
};

use rustls::{
    CertificateError, ClientConfig, ClientConnection, ServerConfig, ServerConnection,
    client::Resumption,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    server::{NoServerSessionStorage, danger::ClientCertVerifier as _},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::net::TcpStream;

use super::{
    ca_file::CaFile,
    certificate::{Certificate, authority_periods, chain_periods, first_end},
    defect::Defect,
    names::{is_valid_for, server_name},
    pem::{authorities, certificates, key},
    requirement::{Requirement, Subject},
    verifier::Verifier,
};
use crate::{
    lock::locked,
    socket::{Session, Stream, TlsError},
};

/// The paths of PEM files. A server needs a certificate, a client needs CAs, and mutual TLS needs both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialFiles {
    /// The certificate, including intermediate certificates, and its private key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The CAs that are trusted to sign the other side's certificate, their revocation lists, and certificates
    /// that are trusted as themselves.
    pub authorities: Option<PathBuf>,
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
    /// Each use of the credentials adds its own.
    requirements: Arc<Mutex<BTreeSet<Requirement>>>,
    /// The queue of handshakes at each port, so that a storm of clients does not delay a peer.
    queues: Arc<Mutex<BTreeMap<u16, Arc<tokio::sync::Mutex<()>>>>>,
}

/// The parsed contents of the files.
#[derive(Debug)]
struct Loaded {
    contents: Vec<Vec<u8>>,
    chain: Vec<CertificateDer<'static>>,
    verifier: Option<Arc<Verifier>>,
    serve_all: Option<Arc<ServerConfig>>,
    serve_certified: Option<Arc<ServerConfig>>,
    connect: Option<Arc<ClientConfig>>,
    periods: Vec<Range<SystemTime>>,
    authority_periods: Vec<Range<SystemTime>>,
}

impl Credentials {
    /// Reads the files.
    ///
    /// # Errors
    ///
    /// A file is unreadable or invalid, or the key does not match the certificate.
    pub fn load(files: CredentialFiles) -> Result<Self, TlsError> {
        let loaded = Loaded::checked(&files, read(&files)?)?;
        Ok(Self {
            files: Arc::new(files),
            current: Arc::new(RwLock::new(Arc::new(loaded))),
            requirements: Arc::new(Mutex::new([Requirement::Version3, Requirement::Dates].into())),
            queues: Arc::default(),
        })
    }

    /// Reads the files again and returns whether they changed. Existing connections are unaffected.
    ///
    /// # Errors
    ///
    /// See [`load`](Self::load). It also fails if the new certificate has a defect that the old one does not: in its version
    /// or dates and, [between nodes](crate::tcp::Security::tls), in its usage, name or issuer. After an error, the previous
    /// credentials stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let Some(loaded) = self.read_changed()? else { return Ok(false) };
        self.adopt(&self.detached(loaded));
        Ok(true)
    }

    fn detached(&self, loaded: Loaded) -> Self {
        Self { current: Arc::new(RwLock::new(Arc::new(loaded))), ..self.clone() }
    }

    fn read_changed(&self) -> Result<Option<Loaded>, TlsError> {
        let contents = read(&self.files)?;
        if contents == self.current().contents {
            return Ok(None);
        }
        let loaded = Loaded::checked(&self.files, contents)?;
        let current = self.current();
        // An expired certificate is not worth keeping.
        if self.check(&current, &Requirement::Dates).is_ok() {
            let requirements = locked(&self.requirements).clone();
            let mut met = requirements.iter().filter(|it| self.check(&current, it).is_ok());
            met.try_for_each(|it| self.check(&loaded, it))?;
        }
        Ok(Some(loaded))
    }

    pub(crate) fn require(&self, requirements: impl IntoIterator<Item = Requirement>) {
        locked(&self.requirements).extend(requirements);
    }

    fn check(&self, loaded: &Loaded, requirement: &Requirement) -> Result<(), TlsError> {
        let Some((path, key)) = &self.files.certificate else { return Ok(()) };
        requirement.check(Subject {
            chain: &loaded.chain,
            verifier: loaded.verifier.as_deref(),
            files: (path, key),
        })
    }

    /// The earliest expiry time of the certificate and the intermediate certificates that it depends on.
    pub fn expiry(&self) -> Option<SystemTime> {
        first_end(&self.current().periods)
    }

    /// The earliest expiry time of the trusted CAs that the certificate was issued under, or of all trusted
    /// CAs if its issuer is not among them.
    pub fn authority_expiry(&self) -> Option<SystemTime> {
        first_end(&self.current().authority_periods)
    }

    /// Fails for a version 1 certificate, which this library rejects from both servers and clients.
    pub(super) fn check_version(&self, host: &str) -> Result<(), TlsError> {
        let outdated = self.current().certificate().filter(Certificate::is_version_1);
        outdated.map_or(Ok(()), |certificate| Err(self.explain(Defect::Version1, &certificate, host)))
    }

    fn explain(&self, defect: Defect, certificate: &Certificate, host: &str) -> TlsError {
        let files = self.files.certificate.as_ref().map(|(path, key)| (path.as_path(), key.as_path()));
        defect.explain(certificate, files, Some(host))
    }

    /// Performs the server side of the TLS handshake.
    ///
    /// # Errors
    ///
    /// The connection breaks, or the caller does not use TLS or lacks a required certificate.
    pub async fn accept(&self, socket: TcpStream, callers: Callers) -> io::Result<Stream> {
        self.accept_with_alpn(socket, callers, &[]).await
    }

    /// Like [`accept`](Self::accept), and negotiates the first of `protocols` that the caller offers, if it offers any.
    ///
    /// # Errors
    ///
    /// Also if the caller offers only other protocols.
    pub async fn accept_with_alpn(
        &self,
        socket: TcpStream,
        callers: Callers,
        protocols: &[&str],
    ) -> io::Result<Stream> {
        let config = self.current().serves(callers).cloned();
        let mut config = config.ok_or_else(|| {
            TlsError("accepting TLS requires a certificate, and CAs to verify callers".into())
        })?;
        if !protocols.is_empty() {
            Arc::make_mut(&mut config).alpn_protocols = protocols.iter().map(|&name| name.into()).collect();
        }
        let connection = ServerConnection::new(config).map_err(io::Error::other)?;
        let port = socket.local_addr()?.port();
        let queue = Arc::clone(locked(&self.queues).entry(port).or_default());
        let session = Session::begin(connection, &socket, &queue).await?;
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
        let session = Session::begin(connection, &socket, &tokio::sync::Mutex::default()).await?;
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

    /// Whether a caller that presents `chain` would be accepted as [`Callers::Certified`], or is revoked. A
    /// revocation must not let a client pass for a node.
    pub(super) fn recognizes(&self, chain: &[CertificateDer<'_>]) -> bool {
        let loaded = self.current();
        let (Some(verifier), Some((certificate, intermediates))) = (&loaded.verifier, chain.split_first())
        else {
            return false;
        };
        matches!(
            verifier.verify_client_cert(certificate, intermediates, UnixTime::now()),
            Ok(_) | Err(rustls::Error::InvalidCertificate(CertificateError::Revoked))
        )
    }
}

/// What `paxos-server` needs to check and to renew its certificates.
pub trait Renewal: Sized {
    /// Like [`reload`](Credentials::reload), but returns what could be [adopted](Self::adopt): the new files, then the new
    /// certificate with the old and the new CAs, then the old certificate with those if the
    /// certificate has changed. Empty if nothing has changed.
    fn candidates(&self) -> Result<Vec<Self>, TlsError>;

    /// Puts one of the [`candidates`](Self::candidates) into use.
    fn adopt(&self, candidate: &Self);

    /// Makes a reload preserve that clients can connect to `host`. Fails if they cannot do so now.
    fn require_host(&self, host: &str) -> Result<(), TlsError>;

    /// Whether the certificate has this name.
    fn is_valid_for(&self, name: &str) -> bool;

    /// Fails if the credentials are used between nodes, and one with the same CAs would reject the certificate.
    fn check_for_nodes(&self) -> Result<(), TlsError>;

    /// The validity period of each certificate that counts for [`expiry`](Credentials::expiry).
    fn validity_periods(&self) -> Vec<Range<SystemTime>>;

    /// The validity period of each CA that counts for [`authority_expiry`](Credentials::authority_expiry).
    fn authority_validity_periods(&self) -> Vec<Range<SystemTime>>;

    /// Checks the certificate for defects that make [`connect`](Credentials::connect) reject a server regardless of
    /// its host name. A server can still use such a certificate, because some other clients tolerate these
    /// defects.
    ///
    /// # Errors
    ///
    /// The certificate is X.509 version 1 or has no `subjectAltName`. The message includes the command that
    /// reissues it for `host`.
    fn check_for_server(&self, host: &str) -> Result<(), TlsError>;
}

impl Renewal for Credentials {
    fn candidates(&self) -> Result<Vec<Self>, TlsError> {
        let Some(new) = self.read_changed()? else { return Ok(Vec::new()) };
        let mut candidates = Vec::new();
        if let ([old_pair @ .., old_cas], [new_pair @ .., new_cas], Some(_)) =
            (&self.current().contents[..], &new.contents[..], &self.files.authorities)
        {
            let both = if old_cas.ends_with(new_cas) {
                old_cas.clone()
            } else {
                [old_cas, &b"\n"[..], new_cas].concat()
            };
            for pair in [Some(new_pair), (old_pair != new_pair).then_some(old_pair)].into_iter().flatten() {
                let contents = pair.iter().chain([&both]).cloned().collect();
                candidates.push(self.detached(Loaded::new(&self.files, contents)?));
            }
        }
        candidates.insert(0, self.detached(new));
        Ok(candidates)
    }

    fn adopt(&self, candidate: &Self) {
        let loaded = candidate.current();
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = loaded;
    }

    fn require_host(&self, host: &str) -> Result<(), TlsError> {
        let requirements = [Requirement::Dates, Requirement::ServerAuth, Requirement::Host(host.into())];
        self.require(requirements.clone());
        requirements.iter().try_for_each(|it| self.check(&self.current(), it))
    }

    fn is_valid_for(&self, name: &str) -> bool {
        is_valid_for(&self.current().chain, name)
    }

    fn check_for_nodes(&self) -> Result<(), TlsError> {
        let requirements = locked(&self.requirements).clone();
        if !requirements.contains(&Requirement::Trust) {
            return Ok(());
        }
        requirements.range(..=Requirement::Trust).try_for_each(|it| self.check(&self.current(), it))
    }

    fn validity_periods(&self) -> Vec<Range<SystemTime>> {
        self.current().periods.clone()
    }

    fn authority_validity_periods(&self) -> Vec<Range<SystemTime>> {
        self.current().authority_periods.clone()
    }

    fn check_for_server(&self, host: &str) -> Result<(), TlsError> {
        let Some(certificate) = self.current().certificate() else { return Ok(()) };
        Defect::of_server(&certificate).map_or(Ok(()), |defect| Err(self.explain(defect, &certificate, host)))
    }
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

    fn certificate(&self) -> Option<Certificate> {
        Certificate::parse(self.chain.first()?)
    }

    /// For contents as they are on disk. The union of two valid CA files may pair a list with the wrong CA of
    /// its name, which is no reason to refuse a renewal.
    fn checked(files: &CredentialFiles, contents: Vec<Vec<u8>>) -> Result<Self, TlsError> {
        let loaded = Self::new(files, contents)?;
        if let (Some(path), Some(verifier)) = (&files.authorities, &loaded.verifier) {
            verifier
                .file()
                .check_signatures()
                .map_err(|why| TlsError(format!("{} {why}", path.display())))?;
        }
        Ok(loaded)
    }

    fn new(files: &CredentialFiles, contents: Vec<Vec<u8>>) -> Result<Self, TlsError> {
        #[allow(deprecated, reason = "the provider with post-quantum keys takes much longer to build")]
        let provider = Arc::new(ring::default_provider());
        let mut texts = contents.iter();
        let mut next = || texts.next().map_or_default(Vec::as_slice);
        let own = match &files.certificate {
            None => None,
            Some((path, key_path)) => {
                let chain = certificates(path, next())?;
                let key = key(key_path, next())?;
                Some(certified_key(chain, key, &provider).map_err(|why| {
                    TlsError(format!("{} and {} are unusable: {why}", path.display(), key_path.display()))
                })?)
            }
        };
        let verifier = match &files.authorities {
            None => None,
            Some(path) => {
                let (certificates, lists) = authorities(path, next())?;
                let verifier = CaFile::new(certificates, &lists, &provider).and_then(|file| {
                    Verifier::new(file, &provider).map_err(|why| format!("is unusable: {why}"))
                });
                Some(Arc::new(verifier.map_err(|why| TlsError(format!("{} {why}", path.display())))?))
            }
        };
        let chain = own.as_ref().map_or_default(|own| own.cert.clone());
        let own = own.map(|own| Arc::new(SingleCertAndKey::from(own)));
        let serve = |callers| {
            let Some(own) = &own else { return Ok(None) };
            let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
            let builder = builder.with_safe_default_protocol_versions()?;
            let builder = match (callers, &verifier) {
                (Callers::All, _) => builder.with_no_client_auth(),
                (Callers::Certified, None) => return Ok(None),
                (Callers::Certified, Some(verifier)) => builder.with_client_cert_verifier(verifier.clone()),
            };
            let mut config = builder.with_cert_resolver(own.clone());
            if callers == Callers::Certified {
                // A resumed session verifies no certificate, so it would admit one that has expired since.
                config.session_storage = Arc::new(NoServerSessionStorage {});
                config.send_tls13_tickets = 0;
            }
            Ok(Some(Arc::new(config)))
        };
        let connect = || {
            let Some(verifier) = &verifier else { return Ok(None) };
            let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
            let builder = builder.with_safe_default_protocol_versions()?;
            let builder = builder.dangerous().with_custom_certificate_verifier(verifier.clone());
            let mut config = match &own {
                None => builder.with_no_client_auth(),
                Some(own) => builder.with_client_cert_resolver(own.clone()),
            };
            // A resumed session verifies no certificate, so it would hide one that has expired since.
            config.resumption = Resumption::disabled();
            Ok(Some(Arc::new(config)))
        };
        let unusable = |error: rustls::Error| TlsError(format!("cannot set up TLS: {error}"));
        Ok(Self {
            serve_all: serve(Callers::All).map_err(unusable)?,
            serve_certified: serve(Callers::Certified).map_err(unusable)?,
            connect: connect().map_err(unusable)?,
            periods: chain_periods(&chain),
            authority_periods: verifier
                .as_ref()
                .map_or_default(|it| authority_periods(&chain, &it.file().certificates())),
            chain,
            verifier,
            contents,
        })
    }
}

/// Pairs a chain with its key. The error says why they are unusable.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        "the key must be RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519; create one for a \
         new certificate with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out new.key`"
    })?;
    let own = CertifiedKey::new(chain, key);
    // rustls cannot parse a version 1 certificate, but can present one. Whether to accept it is up to the
    // other side.
    let version_1 =
        own.cert.first().and_then(|der| Certificate::parse(der)).filter(Certificate::is_version_1);
    let is_match = match (version_1, own.keys_match()) {
        (Some(certificate), _) => own.key.public_key().is_some_and(|key| certificate.has_public_key(&key)),
        (None, Ok(())) => true,
        (None, Err(rustls::Error::InconsistentKeys(_))) => false,
        (None, Err(error)) => return Err(error.to_string()),
    };
    is_match.then_some(own).ok_or_else(|| "the key does not match the certificate".into())
}
