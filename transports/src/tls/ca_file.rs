//! What the certificates and revocation lists of a CA file mean.
//!
//! rustls takes every trust anchor for a valid CA, and finds a revocation list by its issuer's name, which a
//! CA keeps when it gets a new key. So rustls gets no lists, and only certificates that these rules allow:
//!
//! 1. Only a CA is a trust anchor.
//! 2. A list revokes the certificates on it that were signed with the same key as the list, unless a later
//!    list of that key replaces it. If the list's key is unknown, it revokes those that claim its issuer.
//! 3. A certificate is also revoked if all known certificates of its issuer are.
//! 4. A revoked certificate counts for nothing, whether it is in the file or is presented.

use std::sync::Arc;

use rustls::{
    CertificateError, DistinguishedName, RootCertStore,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor},
    server::{VerifierBuilderError, WebPkiClientVerifier},
};

use super::signed::{Algorithms, Link, List};

/// The most presented certificates whose signatures are compared with each other, which is quadratic work.
/// The longest chain that rustls accepts has eight, with its root.
const MAX_COMPARED: usize = 10;

#[derive(Debug)]
pub(super) struct CaFile {
    listed: Vec<Listed>,
    lists: Vec<List>,
    algorithms: Algorithms,
}

/// A certificate in the file.
#[derive(Debug)]
struct Listed {
    der: CertificateDer<'static>,
    anchor: TrustAnchor<'static>,
    link: Link,
    is_revoked: bool,
}

impl Listed {
    fn parse(der: CertificateDer<'static>) -> Option<Self> {
        let mut store = RootCertStore::empty();
        store.add(der.clone()).ok()?;
        Some(Self { anchor: store.roots.pop()?, link: Link::parse(&der)?, der, is_revoked: false })
    }
}

impl CaFile {
    /// The error completes a sentence that begins with the file's name.
    pub(super) fn new(
        certificates: Vec<CertificateDer<'static>>,
        lists: &[CertificateRevocationListDer<'static>],
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let listed = certificates.into_iter().zip(1..).map(|(der, number): (_, usize)| {
            Listed::parse(der).ok_or_else(|| format!("is damaged: certificate {number} is malformed"))
        });
        let mut listed = listed.collect::<Result<Vec<_>, _>>()?;
        let roots = Arc::new(listed.iter().map(|it| it.anchor.clone()).collect::<RootCertStore>());
        let lists = lists.iter().zip(1..).map(|(der, number): (_, usize)| {
            // rustls refuses the kinds of list that rule 2 would misread, such as delta and indirect ones.
            let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
            if let Err(VerifierBuilderError::InvalidCrl(why)) = builder.with_crls([der.clone()]).build() {
                return Err(format!(
                    "contains an unusable revocation list (number {number}: {why:?}); it must be a \
                     complete list of version 2, for which `openssl ca` needs the setting crlnumber"
                ));
            }
            List::parse(der).ok_or_else(|| format!("is damaged: revocation list {number} is malformed"))
        });
        let lists = lists.collect::<Result<_, _>>()?;
        let mut file =
            Self { listed: Vec::new(), lists, algorithms: provider.signature_verification_algorithms.all };
        let links: Vec<_> = listed.iter().map(|it| &it.link).collect();
        if links.iter().any(|link| file.may_be_revoked(link)) {
            let revoked = file.revoked(&links, &links);
            listed.iter_mut().zip(revoked).for_each(|(it, is_revoked)| it.is_revoked = is_revoked);
        }
        file.listed = listed;
        Ok(file)
    }

    /// Fails if a list claims to be from a CA in the file, but no key in the file has signed it.
    pub(super) fn check_signatures(&self) -> Result<(), String> {
        for (index, List { signature, .. }) in self.lists.iter().enumerate() {
            let is_claimed =
                |ca: &Link| ca.subject == signature.issuer && !signature.excludes(ca.key_id.as_deref());
            if !self.links().any(is_claimed)
                || self.links().any(|ca| ca.has_signed(signature, self.algorithms))
            {
                continue;
            }
            let problem = if signature.is_supported(self.algorithms) {
                "does not match the key of the CA with that name; replace it if it is damaged, or remove \
                 it if it is from a former key"
            } else {
                "is signed with an unsupported algorithm, such as SHA-1; reissue it with \
                 `openssl ca -gencrl -md sha256`"
            };
            return Err(format!(
                "contains an unusable revocation list: number {}, from '{}', {problem}",
                index + 1,
                signature.issuer.0
            ));
        }
        Ok(())
    }

    pub(super) fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.listed.iter().map(|it| it.der.clone()).collect()
    }

    /// The names by which a client chooses its certificate.
    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        self.listed.iter().map(|it| DistinguishedName::in_sequence(&it.anchor.subject)).collect()
    }

    pub(super) fn anchors(&self) -> impl Iterator<Item = TrustAnchor<'static>> {
        self.listed.iter().filter(|it| it.link.is_authority && !it.is_revoked).map(|it| it.anchor.clone())
    }

    /// Whether the certificate is in the file, and is not revoked.
    pub(super) fn vouches_for(&self, der: &CertificateDer<'_>) -> bool {
        self.listed.iter().any(|it| it.der.as_ref() == der.as_ref() && !it.is_revoked)
    }

    /// The name of a certificate in the file that is no CA, but has signed another one of `chain`.
    pub(super) fn false_issuer<'a>(
        &self,
        chain: impl Iterator<Item = &'a CertificateDer<'a>>,
    ) -> Option<&str> {
        let unlisted = chain.take(MAX_COMPARED).filter(|der| !self.vouches_for(der));
        unlisted.filter_map(|der| Link::parse(der)).find_map(|link| {
            let issuer =
                self.links().find(|it| !it.is_authority && it.has_signed(&link.signature, self.algorithms));
            issuer.map(|it| it.subject.0.as_str())
        })
    }

    /// The `intermediates` that are not revoked. Fails if `certificate` is.
    pub(super) fn unrevoked<'a>(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &'a [CertificateDer<'_>],
    ) -> Result<Vec<CertificateDer<'a>>, CertificateError> {
        let borrowed = intermediates.iter().map(|der| CertificateDer::from(der.as_ref()));
        if self.lists.is_empty() {
            return Ok(borrowed.collect());
        }
        let own = Link::parse(certificate).ok_or(CertificateError::BadEncoding)?;
        let (links, ders): (Vec<_>, Vec<_>) =
            borrowed.filter_map(|der| Some((Link::parse(&der)?, der))).unzip();
        let chain: Vec<_> = links.iter().chain([&own]).collect();
        if !chain.iter().any(|link| self.may_be_revoked(link)) {
            return Ok(ders);
        }
        if chain.len() > MAX_COMPARED {
            return Err(CertificateError::Revoked);
        }
        let revoked = self.revoked(&chain, &self.links().collect::<Vec<_>>());
        if revoked[links.len()] {
            return Err(CertificateError::Revoked);
        }
        Ok(ders
            .into_iter()
            .zip(revoked)
            .filter_map(|(der, is_revoked)| (!is_revoked).then_some(der))
            .collect())
    }

    fn links(&self) -> impl Iterator<Item = &Link> {
        self.listed.iter().map(|it| &it.link)
    }

    /// Compares only names and serial numbers, so that other chains cost no further signature checks.
    fn may_be_revoked(&self, link: &Link) -> bool {
        self.lists.iter().any(|list| list.names(link))
            || self.listed.iter().any(|it| it.is_revoked && it.link.subject == link.signature.issuer)
    }

    /// Applies rules 2 and 3 to each of `links`, whose issuers are among them or in `self.listed`. `in_file`
    /// are the file's certificates, which `self.listed` lacks during loading.
    fn revoked(&self, links: &[&Link], in_file: &[&Link]) -> Vec<bool> {
        let known: Vec<_> = links.iter().copied().chain(self.links()).collect();
        let issuers_of = |link: &&Link| -> Vec<usize> {
            (0..known.len()).filter(|&index| known[index].has_issued(link, self.algorithms)).collect()
        };
        let issuers: Vec<_> = links.iter().map(issuers_of).collect();
        let on_list = links.iter().zip(&issuers).map(|(link, issuers)| {
            self.is_on_list(link, &issuers.iter().map(|&index| known[index]).collect::<Vec<_>>(), in_file)
        });
        let mut revoked: Vec<_> = on_list.chain(self.listed.iter().map(|it| it.is_revoked)).collect();
        while let Some(orphan) = (0..links.len()).find(|&index| {
            !revoked[index]
                && !issuers[index].is_empty()
                && issuers[index].iter().all(|&issuer| revoked[issuer])
        }) {
            revoked[orphan] = true;
        }
        revoked.truncate(links.len());
        revoked
    }

    /// Rule 2. The other side chooses some of the `issuers`, so one that has signed the list is enough.
    fn is_on_list(&self, link: &Link, issuers: &[&Link], in_file: &[&Link]) -> bool {
        let has_signed = |ca: &Link, list: &List| ca.has_signed(&list.signature, self.algorithms);
        self.lists.iter().enumerate().rev().filter(|(_, list)| list.names(link)).any(|(index, list)| {
            let signers: Vec<_> = issuers.iter().filter(|ca| has_signed(ca, list)).collect();
            if signers.is_empty() {
                let claimed = link.signature.issuer_key_id.as_deref();
                let key_id = claimed.or_else(|| issuers.iter().find_map(|ca| ca.key_id.as_deref()));
                return !list.signature.excludes(key_id) && !in_file.iter().any(|ca| has_signed(ca, list));
            }
            let later = || self.lists[index + 1..].iter().filter(|later| later.partition == list.partition);
            signers.iter().any(|ca| !later().any(|later| has_signed(ca, later)))
        })
    }
}
