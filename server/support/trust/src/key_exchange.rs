//! The hybrid key exchange X25519MLKEM768, which Go programs use without any setting.
//!
//! A recording of the traffic stays secret unless somebody breaks both parts, so it also resists a later quantum computer.
//! `ring` has X25519, and the crate `ml-kem` has ML-KEM. Each message and the shared secret are the part of ML-KEM, followed by
//! that of X25519.

use ml_kem::ml_kem_768::{Ciphertext, DecapsulationKey, EncapsulationKey};
use ml_kem::{Decapsulate, Encapsulate, Generate, KeyExport, TryKeyInit};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup, ring};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

/// The bytes of a public key of X25519.
const X25519_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

/// All key exchanges, the preferred one first.
pub(crate) fn groups() -> Vec<&'static dyn SupportedKxGroup> {
    [&[&Hybrid as &dyn SupportedKxGroup], ring::DEFAULT_KX_GROUPS].concat()
}

#[derive(Debug)]
struct Hybrid;

impl SupportedKxGroup for Hybrid {
    /// The client's side.
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let classic = X25519.start()?;
        let key = DecapsulationKey::try_generate().map_err(|_| Error::FailedToGetRandomBytes)?;
        let share = [&key.encapsulation_key().to_bytes()[..], classic.pub_key()].concat();
        Ok(Box::new(Offer { classic, key, share }))
    }

    /// The server's side.
    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, classic) = client_share.split_last_chunk::<X25519_BYTES>().ok_or(INVALID_SHARE)?;
        let key = EncapsulationKey::new_from_slice(key).map_err(|_| INVALID_SHARE)?;
        let classic = X25519.start_and_complete(classic)?;
        let (ciphertext, secret) = key.encapsulate();
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [&ciphertext[..], &classic.pub_key].concat(),
            secret: joined(&secret, &classic.secret),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// A client that waits for the server's share.
struct Offer {
    classic: Box<dyn ActiveKeyExchange>,
    key: DecapsulationKey,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Offer {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, classic) = server_share.split_last_chunk::<X25519_BYTES>().ok_or(INVALID_SHARE)?;
        let ciphertext = Ciphertext::try_from(ciphertext).map_err(|_| INVALID_SHARE)?;
        Ok(joined(&self.key.decapsulate(&ciphertext), &self.classic.complete(classic)?))
    }

    /// The client also offers X25519 alone. So a server without ML-KEM needs no second round trip.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((self.classic.group(), self.classic.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        self.classic.complete(server_share)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        Hybrid.name()
    }
}

fn joined(of_ml_kem: &[u8], classic: &SharedSecret) -> SharedSecret {
    [of_ml_kem, classic.secret_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_another_length_is_refused() {
        let share = Hybrid.start().unwrap().pub_key().to_vec();
        let answer = Hybrid.start_and_complete(&share).unwrap().pub_key;
        assert_eq!((share.len(), answer.len()), (1216, 1120));
        for len in [0, X25519_BYTES, 1119] {
            assert_eq!(Hybrid.start_and_complete(&share[..len]).err(), Some(INVALID_SHARE));
            assert_eq!(Hybrid.start().unwrap().complete(&answer[..len]).err(), Some(INVALID_SHARE));
        }
    }
}
