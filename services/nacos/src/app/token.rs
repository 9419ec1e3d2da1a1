//! Tokens as Nacos makes them (JSON Web Tokens, RFC 7519, signed with HMAC): any server of the
//! cluster accepts them, and so does a Nacos with the same key.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Sha256, Sha384, Sha512};

use crate::store::access::state::Login;

/// Nacos and all releases of this server accept this algorithm with a key of any length.
const HEADER: &str = r#"{"alg":"HS256"}"#;

#[derive(Serialize, Deserialize)]
struct Claims {
    sub: String,
    /// In seconds since the Unix epoch.
    exp: u64,
    /// The same moment in log time, on which all servers agree whatever their wall clocks show. The
    /// tokens of Nacos lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    log_exp: Option<u64>,
    /// [`Login::generation`], unless that is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
}

/// A moment, in seconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) wall_s: u64,
    pub(crate) log_s: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    Expired,
    Wrong,
}

pub(crate) fn mac(key: &[u8], text: &str) -> Hmac<Sha256> {
    mac_with(key, text)
}

fn mac_with<M: Mac + KeyInit>(key: &[u8], text: &str) -> M {
    let mut mac = M::new_from_slice(key).expect("any length is possible");
    Mac::update(&mut mac, text.as_bytes());
    mac
}

/// A token for a user, valid until this time.
pub(crate) fn sign(key: &[u8], login: &Login, until: Moment) -> String {
    let claims = Claims {
        sub: login.name.clone(),
        generation: Some(login.generation).filter(|it| *it > 0),
        exp: until.wall_s,
        log_exp: Some(until.log_s),
    };
    sign_claims(key, &claims)
}

fn sign_claims(key: &[u8], claims: &Claims) -> String {
    let claims = serde_json::to_vec(claims).expect("a text and a number");
    let (header, claims) = (
        URL_SAFE_NO_PAD.encode(HEADER),
        URL_SAFE_NO_PAD.encode(claims),
    );
    let signed = format!("{header}.{claims}");
    let signature = mac(key, &signed).finalize().into_bytes();
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// The user of a token.
pub(crate) fn verify(key: &[u8], token: &str, now: Moment) -> Result<Login, Invalid> {
    let (signed, signature) = token.rsplit_once('.').ok_or(Invalid::Wrong)?;
    let decode = |text| URL_SAFE_NO_PAD.decode(text).map_err(|_| Invalid::Wrong);
    let signature = decode(signature)?;
    // The length tells the algorithm, so nothing is parsed before it is verified. The comparison
    // takes constant time.
    let verified = match signature.len() {
        48 => mac_with::<Hmac<Sha384>>(key, signed).verify_slice(&signature),
        64 => mac_with::<Hmac<Sha512>>(key, signed).verify_slice(&signature),
        _ => mac(key, signed).verify_slice(&signature),
    };
    verified.map_err(|_| Invalid::Wrong)?;
    let (_, claims) = signed.split_once('.').ok_or(Invalid::Wrong)?;
    let claims: Claims = serde_json::from_slice(&decode(claims)?).map_err(|_| Invalid::Wrong)?;
    if (claims.log_exp).map_or(claims.exp > now.wall_s, |log_exp| log_exp > now.log_s) {
        Ok(Login {
            name: claims.sub,
            generation: claims.generation.unwrap_or(0),
        })
    } else {
        Err(Invalid::Expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(name: &str, generation: u64) -> Login {
        let name = name.into();
        Login { name, generation }
    }

    fn at(wall_s: u64) -> Moment {
        let log_s = wall_s;
        Moment { wall_s, log_s }
    }

    fn claims_of_nacos() -> Claims {
        serde_json::from_str(r#"{"sub":"nacos","exp":100}"#).expect("they are valid")
    }

    #[test]
    fn our_tokens_expire_by_log_time_and_those_of_nacos_by_the_wall_clock() {
        let key = [7; 32];
        let tokens = [
            sign(&key, &login("ann", 0), at(100)),
            sign_claims(&key, &claims_of_nacos()),
        ];
        let are_valid = |wall_s, log_s| {
            (tokens.each_ref()).map(|token| verify(&key, token, Moment { wall_s, log_s }).is_ok())
        };
        assert_eq!(are_valid(100, 99), [true, false]);
        assert_eq!(are_valid(99, 100), [false, true]);
    }

    #[test]
    fn only_a_token_with_the_right_signature_names_a_user() {
        let key = [7; 32];
        let token = sign(&key, &login("ann", 2), at(100));
        assert_eq!(verify(&key, &token, at(99)), Ok(login("ann", 2)));
        assert_eq!(verify(&key, &token, at(100)), Err(Invalid::Expired));
        assert_eq!(verify(&[8; 32], &token, at(99)), Err(Invalid::Wrong));
        let other = sign(&key, &login("bob", 0), at(100));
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
            assert_eq!(
                verify(&key, forged, at(99)),
                Err(Invalid::Wrong),
                "{forged}"
            );
        }
    }

    /// By Python: `hmac.new(key, b"…", "sha256")`.
    #[test]
    fn tokens_are_those_of_other_implementations() {
        let expected = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJuYWNvcyIsImV4cCI6MTAwfQ.BibuDcsToA-k7UuR0HHgADUhv9Dk7PNqQitgyTJk1oA";
        assert_eq!(sign_claims(&[1; 32], &claims_of_nacos()), expected);
        for longer in [
            "eyJhbGciOiJIUzM4NCJ9.eyJzdWIiOiJuYWNvcyIsImV4cCI6MTAwfQ.H2B9zpi6GhmhidE5BNPfMcFTkU5nHOHZKxBomXsNxVJiN03Rk1XtG7ITK1QHZaDi",
            "eyJhbGciOiJIUzUxMiJ9.eyJzdWIiOiJuYWNvcyIsImV4cCI6MTAwfQ.caNYSw17wb0IpHDzJIWTx-hPXuQ9iH0pyK_8X-p8nnaI0jyYgoW-pGe2Pi3xa9ubVdumJkjLfMj9Xsg4-suLDQ",
        ] {
            assert_eq!(verify(&[1; 64], longer, at(99)), Ok(login("nacos", 0)));
            assert_eq!(verify(&[2; 64], longer, at(99)), Err(Invalid::Wrong));
        }
    }
}
