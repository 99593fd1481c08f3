//! JSON web tokens.
//!
//! Input: a byte that chooses the method, a byte for the mode, then pieces: a header and claims, which the target signs, or
//! the parts of a token before their encoding.
//!
//! Laws
//!  1. A signed token is valid only with the method in its header, within its times, and for the user in its claims.
//!  2. No mutation forges a token: a valid one has the claims of the samples.
//!  3. The second check of a token, from the cache, has the same result.
//!  4. A token that the member signs is valid until it expires.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use jwt::{Claims, Jwt};
use ring::hmac;
use serde_json::Value;

use crate::input::{Input, directory, sample};

const NOW: u64 = 1_800_000_000;
const SECRET: &str = "a secret for fuzzing";

// The modes.
const SIGNED: u8 = 0;
const PARTS: u8 = 1;
const TEXT: u8 = 2;

macro_rules! testdata {
    ($name:literal) => {
        include_str!(concat!("../../../../server/support/jwt/tests/testdata/", $name))
    };
}

/// Each method with its option and key. The methods without ring's code are too slow here.
const METHODS: [(&str, &str, &str); 5] = [
    ("HS256", "priv-key", SECRET),
    ("RS256", "pub-key", testdata!("test-key-rsa-public.pem")),
    ("PS256", "pub-key", testdata!("test-key-rsa-public.pem")),
    ("ES256", "pub-key", testdata!("test-key-p256-public.pem")),
    ("EdDSA", "pub-key", testdata!("test-key-ed25519-public.pem")),
];

static VERIFIERS: LazyLock<[Jwt; 5]> = LazyLock::new(|| {
    let path = directory("keys").join("key");
    METHODS.map(|(method, option, key)| {
        std::fs::write(&path, key).expect("space");
        Jwt::from_options(&format!("sign-method={method},{option}={}", path.display())).expect("a valid key")
    })
});

pub fn run(input: &[u8]) {
    let mut input = Input(input);
    let jwt = input.choose(&*VERIFIERS);
    let mode = input.byte() % 3;
    let parts: Vec<_> = input.pieces().map(|piece| piece.0).collect();
    let encoded = parts.iter().map(|part| BASE64.encode(part)).collect::<Vec<_>>().join(".");
    if mode != SIGNED {
        let token = if mode == PARTS { encoded.into() } else { String::from_utf8_lossy(input.0) };
        if let Some(claims) = verify(jwt, &token) {
            assert_eq!(claims, Claims { username: "zoë".to_owned(), revision: 7 });
        }
        return;
    }
    let jwt = &VERIFIERS[0];
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), encoded.as_bytes());
    let Some(found) = verify(jwt, &format!("{encoded}.{}", BASE64.encode(signature))) else { return };
    let [header, claims] = parts[..] else { panic!("a token of {} parts is valid", parts.len() + 1) };
    let [header, claims] = [header, claims].map(|part| serde_json::from_slice::<Value>(part).expect("JSON"));
    assert_eq!(header["alg"], "HS256");
    assert_eq!(claims["username"], found.username);
    assert!(claims["exp"].as_f64() > Some(NOW as f64) && claims["nbf"].as_f64() < Some(NOW as f64 + 1.0));

    let own = jwt.sign(&found.username, found.revision, at(NOW)).expect("a private key");
    assert_eq!(verify(jwt, &own), Some(found));
    assert_eq!(jwt.verify(&own, at(NOW + 300)), None);
}

fn verify(jwt: &Jwt, token: &str) -> Option<Claims> {
    let claims = jwt.verify(token, at(NOW));
    assert!(claims.is_none() || jwt.verify(token, at(NOW)) == claims);
    claims
}

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

pub fn samples() -> Vec<Vec<u8>> {
    let claims = r#"{"exp":1800000001.5,"nbf":1800000000,"revision":7.0,"username":"zo\u00eb"}"#;
    let mut samples = vec![sample(&[0, SIGNED], [r#"{"alg":"HS256","typ":"JWT"}"#, claims])];
    for (name, token) in testdata!("tokens.txt").lines().filter_map(|line| line.split_once(' ')) {
        let Some(method) = METHODS.iter().position(|(method, ..)| *method == name) else { continue };
        let parts = token.split('.').map(|part| BASE64.decode(part).expect("a token"));
        samples.extend([sample(&[method as u8, PARTS], parts), sample(&[method as u8, TEXT], [token])]);
    }
    samples
}
