//! Encryption keys.

use std::{fmt, fs, path::Path};

use ring::{
    aead::{AES_256_GCM, LessSafeKey},
    hkdf::{HKDF_SHA256, Salt},
    hmac,
};

use crate::net::decode_text;

/// A key from the key file. It only serves to derive one key per object.
pub(super) struct Key(pub(super) [u8; 32]);

impl Key {
    pub(super) fn read_all(file: &Path) -> Result<Vec<Self>, String> {
        let invalid = |why: &str| format!("--archive-key-file {}: {why}", file.display());
        let text = decode_text(&fs::read(file).map_err(|error| invalid(&error.to_string()))?);
        let keys: Option<Vec<_>> = text.and_then(|text| text.split_whitespace().map(Self::parse).collect());
        keys.filter(|keys| !keys.is_empty())
            .ok_or_else(|| invalid("expected 64 hexadecimal digits per line, as from 'openssl rand -hex 32'"))
    }

    fn parse(text: &str) -> Option<Self> {
        let digits: Vec<_> = text.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
        let (pairs, []) = digits.as_chunks() else { return None };
        let bytes: Vec<_> = pairs.iter().map(|[high, low]| (high * 16 + low) as u8).collect();
        bytes.try_into().ok().map(Self)
    }

    /// Identifies the key without revealing it.
    pub(super) fn id(&self) -> [u8; 8] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"archive key id");
        *tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
    }

    pub(super) fn derive(&self, salt: &[u8], name: &str) -> LessSafeKey {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let context = [name.as_bytes()];
        LessSafeKey::new(secret.expand(&context, &AES_256_GCM).expect("HKDF can produce 32 bytes").into())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(a secret)")
    }
}
