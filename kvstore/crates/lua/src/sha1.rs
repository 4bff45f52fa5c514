//! SHA-1, which clients use to identify scripts.

use sha1::{Digest as _, Sha1};

use kvstore_resp::number::hexadecimal;

/// The SHA-1 digest of `bytes` in lowercase hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    hexadecimal(&Sha1::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::hex;

    #[test]
    fn digests_match_the_standard_test_vectors() {
        assert_eq!(hex(b""), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
        assert_eq!(hex(b"abc"), "a9993e364706816aba3e25717850c26c9cd0d89d");
        let two_blocks = b"abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq";
        assert_eq!(hex(two_blocks), "84983e441c3bd26ebaae4aa1f95129e5e54670f1");
        assert_eq!(hex(&b"a".repeat(1_000_000)), "34aa973cd4c4daa4f61eeb2bdbad27316534016f");
    }
}
