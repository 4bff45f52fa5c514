//! Both sides of a connection prove a [`Key`] to each other, with the Noise handshake `NNpsk0`.
//!
//! ```text
//! caller:   count u8, and the first message (48 bytes) for each of its keys, the current one first
//! acceptor: the index u8 of the first one that it accepts, and the second message (49 bytes); or 255
//! caller:   an empty transport message (16 bytes)
//! ```
//!
//! The payload of the second message is the acceptor's flags. The last message shows that the first is no replay. The
//! caller goes first, so a process that only connects to the port gets nothing against which to test guesses offline.
//!
//! The prologue is what the two sides have sent before, which names both nodes. A process at the address of one node
//! therefore cannot pass a proof on to another. The session keys are discarded: what follows is protected only by TLS.

use std::io;

use snow::{Builder, HandshakeState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{
    keyring::{Key, Keyring, MAX_KEYS, PeerPassword},
    verdict::{HandshakeError, refused},
};

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
const TAG_BYTES: usize = 16;
const FIRST_BYTES: usize = 32 + TAG_BYTES;
const SECOND_BYTES: usize = FIRST_BYTES + 1;
const NO_MATCH: u8 = u8::MAX;

/// The only flag. Release 0.3.0 may also set 2, which is ignored.
const IS_CURRENT: u8 = 1;

/// What a caller has learned of the acceptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proof {
    pub(crate) key: Key,
    pub(crate) password: PeerPassword,
}

impl Proof {
    fn new(keyring: &Keyring, key: Key, flags: u8) -> Self {
        let is_same = keyring.is_current(key) && flags & IS_CURRENT > 0;
        Self { key, password: if is_same { PeerPassword::Same } else { PeerPassword::Earlier } }
    }

    /// For an acceptor that takes no proof.
    pub(crate) fn absent(keyring: &Keyring) -> Result<Self, HandshakeError> {
        if !keyring.accepts(Key::NONE) {
            return Err(HandshakeError::Password("it has no password"));
        }
        Ok(Self::new(keyring, Key::NONE, IS_CURRENT))
    }
}

impl From<snow::Error> for HandshakeError {
    fn from(error: snow::Error) -> Self {
        Self::Io(io::Error::other(format!("the proof of the password failed: {error}")))
    }
}

fn noise<'a>(key: &'a Key, prologue: &'a [u8]) -> Result<Builder<'a>, snow::Error> {
    Builder::new(PATTERN.parse()?).psk(0, &key.0)?.prologue(prologue)
}

/// The caller's side.
pub(crate) async fn offer(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    keyring: &Keyring,
    prologue: &[u8],
) -> Result<Proof, HandshakeError> {
    let keys = keyring.keys();
    let mut offers = vec![keys.len() as u8];
    let mut handshakes = Vec::new();
    for key in keys {
        let mut handshake = noise(&key, prologue)?.build_initiator()?;
        let mut first = [0; FIRST_BYTES];
        handshake.write_message(&[], &mut first)?;
        offers.extend(first);
        handshakes.push((key, handshake));
    }
    stream.write_all(&offers).await?;

    let why = if keyring.has_password() {
        "it has another password"
    } else {
        "it has a password, and this process none"
    };
    let wrong = || HandshakeError::Password(why);
    let index = usize::from(stream.read_u8().await?);
    let (key, mut handshake) = handshakes.into_iter().nth(index).ok_or_else(wrong)?;
    let mut second = [0; SECOND_BYTES];
    stream.read_exact(&mut second).await?;
    let mut flags = [0];
    handshake.read_message(&second, &mut flags).map_err(|_| wrong())?;

    let mut last = [0; TAG_BYTES];
    handshake.into_transport_mode()?.write_message(&[], &mut last)?;
    stream.write_all(&last).await?;
    Ok(Proof::new(keyring, key, u8::from_le_bytes(flags)))
}

/// The acceptor's side. Returns the key that the caller has proven.
pub(crate) async fn check(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    keyring: &Keyring,
    prologue: &[u8],
) -> Result<Key, HandshakeError> {
    let count = usize::from(stream.read_u8().await?);
    if count > MAX_KEYS {
        return refused(format!("the caller offers {count} passwords, the maximum is {MAX_KEYS}"));
    }
    let mut offers = vec![[0; FIRST_BYTES]; count];
    stream.read_exact(offers.as_flattened_mut()).await?;
    let wrong = || HandshakeError::Password("the caller has another password, or none");
    let Some((index, key, mut handshake)) = choose(&offers, keyring, prologue)? else {
        stream.write_all(&[NO_MATCH]).await?;
        return Err(wrong());
    };
    let flags = u8::from(keyring.is_current(key)) * IS_CURRENT;
    let mut second = [0; SECOND_BYTES];
    handshake.write_message(&[flags], &mut second)?;
    stream.write_all(&[&[index][..], &second].concat()).await?;

    let mut last = [0; TAG_BYTES];
    stream.read_exact(&mut last).await?;
    handshake.into_transport_mode()?.read_message(&last, &mut []).map_err(|_| wrong())?;
    Ok(key)
}

/// For a caller that gives no proof.
pub(crate) fn waive(keyring: &Keyring) -> Result<Key, HandshakeError> {
    if keyring.accepts(Key::NONE) {
        return Ok(Key::NONE);
    }
    refused("this node has a password, and the caller proves none; give it the password")
}

fn choose(
    offers: &[[u8; FIRST_BYTES]],
    keyring: &Keyring,
    prologue: &[u8],
) -> Result<Option<(u8, Key, HandshakeState)>, snow::Error> {
    for (index, offer) in (0..).zip(offers) {
        for key in keyring.keys() {
            let mut handshake = noise(&key, prologue)?.build_responder()?;
            if handshake.read_message(offer, &mut []).is_ok() {
                return Ok(Some((index, key, handshake)));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use tokio::io::{duplex, join};
    use tokio_util::io::InspectWriter;

    use super::*;

    const A: Key = Key([1; 32]);
    const B: Key = Key([2; 32]);
    const NONE: Key = Key::NONE;

    fn ring(keys: &[Key]) -> Keyring {
        Keyring::new(keys[0], keys.iter().copied())
    }

    async fn prove(
        caller: &Keyring,
        acceptor: &Keyring,
        prologues: [&[u8]; 2],
    ) -> (Option<Proof>, Option<Key>) {
        let (mut near, mut far) = duplex(1 << 10);
        let (proof, key) =
            tokio::join!(async move { offer(&mut near, caller, prologues[0]).await }, async move {
                check(&mut far, acceptor, prologues[1]).await
            });
        (proof.ok(), key.ok())
    }

    #[tokio::test]
    async fn both_sides_agree_on_the_callers_newest_key_that_the_acceptor_has() {
        let same = PeerPassword::Same;
        for (caller, acceptor, expected) in [
            (&[A][..], &[A][..], Some((A, same))),
            (&[A], &[B], None),
            (&[NONE], &[A], None),
            (&[B, A], &[A], Some((A, PeerPassword::Earlier))),
            (&[A], &[B, A], Some((A, PeerPassword::Earlier))),
            (&[B, A], &[B, A], Some((B, same))),
            (&[B, A], &[A, B], Some((B, PeerPassword::Earlier))),
            (&[NONE], &[A, NONE], Some((NONE, PeerPassword::Earlier))),
            (&[B, NONE], &[A, NONE], Some((NONE, PeerPassword::Earlier))),
            (&[NONE, A], &[NONE, A], Some((NONE, same))),
        ] {
            let proof = expected.map(|(key, password)| Proof { key, password });
            let found = prove(&ring(caller), &ring(acceptor), [b"", b""]).await;
            assert_eq!(found, (proof, proof.map(|it| it.key)), "{caller:?} calls {acceptor:?}");
        }
    }

    #[tokio::test]
    async fn a_proof_for_one_node_is_worthless_at_another() {
        assert_eq!(prove(&ring(&[A]), &ring(&[A]), [b"to node 3", b"to node 2"]).await, (None, None));
    }

    #[tokio::test]
    async fn a_recorded_proof_is_refused_and_does_not_contain_the_key() {
        let keyring = ring(&[A]);
        let mut recorded = Vec::new();
        let (near, mut far) = duplex(1 << 10);
        let (reader, writer) = tokio::io::split(near);
        let mut near = join(reader, InspectWriter::new(writer, |bytes| recorded.extend_from_slice(bytes)));
        let (proof, key) = tokio::join!(offer(&mut near, &keyring, b""), check(&mut far, &keyring, b""));
        assert_eq!((proof.unwrap().key, key.unwrap()), (A, A));
        drop(near);
        assert!(!recorded.windows(32).any(|window| window == A.0));
        let replayed = check(&mut join(&recorded[..], Vec::new()), &keyring, b"").await;
        assert!(matches!(replayed, Err(HandshakeError::Password(_))), "{replayed:?}");
    }

    #[tokio::test]
    async fn arbitrary_bytes_prove_nothing_to_either_side() {
        let keyring = ring(&[A, B]);
        let mut random = fastrand::Rng::with_seed(1);
        for first in [0, 1, 2, 4, 5, NO_MATCH] {
            let bytes: Vec<u8> = [first].into_iter().chain((0..400).map(|_| random.u8(..))).collect();
            assert!(check(&mut join(&bytes[..], Vec::new()), &keyring, b"").await.is_err());
            assert!(offer(&mut join(&bytes[..], Vec::new()), &keyring, b"").await.is_err());
        }
    }

    /// Nodes store their keys, and different releases must derive the same ones.
    #[test]
    fn the_key_of_a_password_never_changes() {
        assert_eq!(Key::from_password("secret").0[..8], [138, 77, 68, 207, 189, 65, 52, 218]);
    }
}
