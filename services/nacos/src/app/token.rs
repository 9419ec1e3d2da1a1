//! Tokens as Nacos makes them (JSON Web Tokens, RFC 7519, signed with HMAC and SHA-256): any server of the cluster accepts them, and so
//! does a Nacos with the same key.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// The only algorithm that is accepted, whatever a token says.
const HEADER: &str = r#"{"alg":"HS256"}"#;

#[derive(Serialize, Deserialize)]
struct Claims {
    sub: String,
    /// In seconds since the Unix epoch.
    exp: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    Expired,
    Wrong,
}

pub(crate) fn mac(key: &[u8], text: &str) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("any length is possible");
    mac.update(text.as_bytes());
    mac
}

/// A token for a user, valid until this time.
pub(crate) fn sign(key: &[u8], user: &str, until_s: u64) -> String {
    let claims = Claims {
        sub: user.into(),
        exp: until_s,
    };
    let claims = serde_json::to_vec(&claims).expect("a text and a number");
    let (header, claims) = (
        URL_SAFE_NO_PAD.encode(HEADER),
        URL_SAFE_NO_PAD.encode(claims),
    );
    let signed = format!("{header}.{claims}");
    let signature = mac(key, &signed).finalize().into_bytes();
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// The user of a token.
pub(crate) fn verify(key: &[u8], token: &str, now_s: u64) -> Result<String, Invalid> {
    let (signed, signature) = token.rsplit_once('.').ok_or(Invalid::Wrong)?;
    let decode = |text| URL_SAFE_NO_PAD.decode(text).map_err(|_| Invalid::Wrong);
    // In constant time.
    mac(key, signed)
        .verify_slice(&decode(signature)?)
        .map_err(|_| Invalid::Wrong)?;
    let (_, claims) = signed.split_once('.').ok_or(Invalid::Wrong)?;
    let claims: Claims = serde_json::from_slice(&decode(claims)?).map_err(|_| Invalid::Wrong)?;
    match claims.exp > now_s {
        true => Ok(claims.sub),
        false => Err(Invalid::Expired),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_with_the_right_signature_names_a_user() {
        let key = [7; 32];
        let token = sign(&key, "ann", 100);
        assert_eq!(verify(&key, &token, 99), Ok("ann".into()));
        assert_eq!(verify(&key, &token, 100), Err(Invalid::Expired));
        assert_eq!(verify(&[8; 32], &token, 99), Err(Invalid::Wrong));
        let other = sign(&key, "bob", 100);
        let claims = other.split('.').nth(1).expect("three parts");
        let mut parts: Vec<&str> = token.split('.').collect();
        parts[1] = claims;
        for forged in [
            &parts.join("."),
            &format!("{}.{claims}.", parts[0]),
            "",
            ".",
            "..",
        ] {
            assert_eq!(verify(&key, forged, 99), Err(Invalid::Wrong), "{forged}");
        }
    }

    /// By Python: `hmac.new(key, b"…", "sha256")`.
    #[test]
    fn tokens_are_those_of_other_implementations() {
        let expected = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJuYWNvcyIsImV4cCI6MTAwfQ.BibuDcsToA-k7UuR0HHgADUhv9Dk7PNqQitgyTJk1oA";
        assert_eq!(sign(&[1; 32], "nacos", 100), expected);
    }
}
