//! Who signed a certificate or a revocation list, and what the list revokes.
//!
//! Only the fields that decide this are decoded. A full parser rejects some certificates that rustls and
//! OpenSSL accept, such as a CA's whose validity begins before 1970.

use std::{collections::BTreeSet, fmt::Write as _};

use rustls::pki_types::SignatureVerificationAlgorithm;
use x509_cert::{
    der::{
        AnyRef, Decode as _, Reader as _, SliceReader,
        oid::{
            ObjectIdentifier,
            db::rfc5280::{
                ID_CE_AUTHORITY_KEY_IDENTIFIER, ID_CE_BASIC_CONSTRAINTS, ID_CE_ISSUING_DISTRIBUTION_POINT,
                ID_CE_KEY_USAGE, ID_CE_SUBJECT_KEY_IDENTIFIER,
            },
        },
    },
    name,
};

pub(super) type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

// The DER tags of the optional fields, from RFC 5280.
const VERSION: u8 = 0xa0;
const CERTIFICATE_EXTENSIONS: u8 = 0xa3;
const LIST_EXTENSIONS: u8 = 0xa0;
const LIST_ENTRIES: u8 = 0x30;
const KEY_IDENTIFIER: u8 = 0x80;
const IS_CA: u8 = 0x01;
/// In the first byte of `keyUsage`.
const KEY_CERT_SIGN: u8 = 0x04;

/// A distinguished name. As in OpenSSL, comparisons ignore the string types and ASCII case.
#[derive(Debug)]
pub(super) struct Name(pub(super) String);

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }
}

/// The signature of a certificate or list, and the issuer that it claims.
#[derive(Debug)]
pub(super) struct Signature {
    pub(super) issuer: Name,
    pub(super) issuer_key_id: Option<Vec<u8>>,
    message: Vec<u8>,
    algorithm: Vec<u8>,
    value: Vec<u8>,
}

impl Signature {
    fn new(
        [message, algorithm, value]: [Der<'_>; 3],
        issuer: Der<'_>,
        extensions: &Extensions<'_>,
    ) -> Option<Self> {
        let key_id = extensions.get(ID_CE_AUTHORITY_KEY_IDENTIFIER).and_then(Der::children);
        Some(Self {
            issuer: issuer.name(),
            issuer_key_id: key_id.and_then(|fields| Some(tagged(&fields, KEY_IDENTIFIER)?.contents.into())),
            message: message.whole.into(),
            algorithm: algorithm.contents.into(),
            value: value.bits()?.into(),
        })
    }

    pub(super) fn is_supported(&self, algorithms: Algorithms) -> bool {
        algorithms.iter().any(|it| *it.signature_alg_id() == *self.algorithm)
    }

    /// Whether it claims a key other than the one with this identifier. Both identifiers are optional.
    pub(super) fn excludes(&self, key_id: Option<&[u8]>) -> bool {
        self.issuer_key_id.as_deref().zip(key_id).is_some_and(|(claimed, other)| claimed != other)
    }
}

/// A certificate, as a link of a chain.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) signature: Signature,
    pub(super) subject: Name,
    pub(super) key_id: Option<Vec<u8>>,
    /// Whether OpenSSL would let it sign certificates as the root of a chain.
    pub(super) is_authority: bool,
    serial: Vec<u8>,
    key_algorithm: Vec<u8>,
    key: Vec<u8>,
}

impl Link {
    /// `None` if the certificate is malformed.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let parts = Der::parse(der)?.exactly()?;
        let [body, _, _] = parts;
        let fields = body.children()?;
        let has_version = fields.first()?.has_tag(VERSION);
        let &[serial, _, issuer, _, subject, key, ref optional @ ..] =
            fields.get(usize::from(has_version)..)?
        else {
            return None;
        };
        let [key_algorithm, key] = key.exactly()?;
        let extensions = Extensions::parse(tagged(optional, CERTIFICATE_EXTENSIONS))?;
        let usage = extensions.get(ID_CE_KEY_USAGE);
        let may_sign =
            usage.map(|it| it.bits().and_then(<[u8]>::first).is_some_and(|bits| bits & KEY_CERT_SIGN != 0));
        let is_ca = match extensions.get(ID_CE_BASIC_CONSTRAINTS) {
            Some(constraints) => tagged(&constraints.children()?, IS_CA).is_some_and(|it| it.contents != [0]),
            // Version 1 has no extensions, so a self-signed certificate counts as a CA.
            None => may_sign.is_some() || (!has_version && issuer.whole == subject.whole),
        };
        Some(Self {
            signature: Signature::new(parts, issuer, &extensions)?,
            subject: subject.name(),
            key_id: extensions.get(ID_CE_SUBJECT_KEY_IDENTIFIER).map(|it| it.contents.into()),
            is_authority: is_ca && may_sign != Some(false),
            serial: serial.contents.into(),
            key_algorithm: key_algorithm.contents.into(),
            key: key.bits()?.into(),
        })
    }

    /// Whether `signature` was made in this certificate's name and with its key.
    pub(super) fn has_signed(&self, signature: &Signature, algorithms: Algorithms) -> bool {
        self.subject == signature.issuer
            && algorithms.iter().any(|it| {
                *it.signature_alg_id() == *signature.algorithm
                    && *it.public_key_alg_id() == *self.key_algorithm
                    && it.verify_signature(&self.key, &signature.message, &signature.value).is_ok()
            })
    }

    /// Only the claim counts if the signature's algorithm is unsupported. Otherwise an intermediate CA that
    /// was signed with SHA-1 could not be revoked.
    pub(super) fn has_issued(&self, Self { signature, .. }: &Self, algorithms: Algorithms) -> bool {
        if signature.is_supported(algorithms) {
            return self.has_signed(signature, algorithms);
        }
        self.subject == signature.issuer && !signature.excludes(self.key_id.as_deref())
    }
}

/// A revocation list of version 2.
#[derive(Debug)]
pub(super) struct List {
    pub(super) signature: Signature,
    /// A CA may partition its revocations into several lists, each with its own distribution point.
    pub(super) partition: Option<Vec<u8>>,
    serials: BTreeSet<Vec<u8>>,
}

impl List {
    /// `None` if the list is malformed.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let parts = Der::parse(der)?.exactly()?;
        let [body, _, _] = parts;
        let fields = body.children()?;
        let &[_, _, issuer, _, ref optional @ ..] = &fields[..] else { return None };
        let entries = tagged(optional, LIST_ENTRIES).map_or(Some(Vec::new()), Der::children)?;
        let serial = |entry: Der<'_>| Some(entry.children()?.first()?.contents.to_vec());
        let extensions = Extensions::parse(tagged(optional, LIST_EXTENSIONS))?;
        Some(Self {
            signature: Signature::new(parts, issuer, &extensions)?,
            partition: extensions.get(ID_CE_ISSUING_DISTRIBUTION_POINT).map(|it| it.contents.into()),
            serials: entries.into_iter().map(serial).collect::<Option<_>>()?,
        })
    }

    /// Whether it has the issuer name and the serial number of `certificate`. No key is compared.
    pub(super) fn names(&self, certificate: &Link) -> bool {
        self.signature.issuer == certificate.signature.issuer && self.serials.contains(&certificate.serial)
    }
}

/// The identifier and the encoded value of each extension.
struct Extensions<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> Extensions<'a> {
    fn parse(field: Option<Der<'a>>) -> Option<Self> {
        let Some(field) = field else { return Some(Self(Vec::new())) };
        let extension = |extension: Der<'a>| match extension.children()?[..] {
            [id, .., value] => Some((id.contents, value.contents)),
            _ => None,
        };
        let [all] = field.exactly()?;
        all.children()?.into_iter().map(extension).collect::<Option<_>>().map(Self)
    }

    /// A malformed value is returned as an empty one, so that it restricts as much as it could.
    fn get(&self, id: ObjectIdentifier) -> Option<Der<'a>> {
        let (_, value) = self.0.iter().find(|(own, _)| *own == id.as_bytes())?;
        Some(Der::parse(value).unwrap_or_default())
    }
}

/// One encoded value.
#[derive(Clone, Copy, Default)]
struct Der<'a> {
    whole: &'a [u8],
    /// Without the tag and the length.
    contents: &'a [u8],
}

impl<'a> Der<'a> {
    fn parse(whole: &'a [u8]) -> Option<Self> {
        Some(Self { whole, contents: AnyRef::from_der(whole).ok()?.value() })
    }

    fn has_tag(self, tag: u8) -> bool {
        self.whole.first() == Some(&tag)
    }

    fn children(self) -> Option<Vec<Self>> {
        let mut reader = SliceReader::new(self.contents).ok()?;
        let mut children = Vec::new();
        while !reader.is_finished() {
            children.push(Self::parse(reader.tlv_bytes().ok()?)?);
        }
        Some(children)
    }

    fn exactly<const N: usize>(self) -> Option<[Self; N]> {
        self.children()?.try_into().ok()
    }

    /// A bit string begins with the number of its unused bits.
    fn bits(self) -> Option<&'a [u8]> {
        self.contents.get(1..)
    }

    fn name(self) -> Name {
        let mut text = String::new();
        let is_readable = name::Name::from_der(self.whole).is_ok_and(|name| write!(text, "{name}").is_ok());
        Name(if is_readable { text } else { self.contents.escape_ascii().to_string() })
    }
}

fn tagged<'a>(fields: &[Der<'a>], tag: u8) -> Option<Der<'a>> {
    fields.iter().copied().find(|field| field.has_tag(tag))
}
