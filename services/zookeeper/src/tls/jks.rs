//! Java's own format of key stores, JKS, as `keytool` wrote it by default before Java 9.

use sha1::{Digest, Sha1};
use x509_parser::asn1_rs::{FromDer, Sequence};

use super::content::{Content, WRONG_PASSWORD};
use crate::protocol::jute::{Input, Malformed};

const MAGIC: i32 = 0xfeed_feed_u32 as i32;
const KEY: i32 = 1;
const HASH: usize = 20;
/// The text that follows the password in the hash over the whole store.
const SALT: &[u8] = b"Mighty Aphrodite";

pub(super) fn is(bytes: &[u8]) -> bool {
    Input(bytes).int() == Ok(MAGIC)
}

pub(super) fn read(bytes: &[u8], password: &str) -> Result<Content, String> {
    let password: Vec<u8> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let (content, sum) = bytes.split_at(bytes.len().saturating_sub(HASH));
    // As in Java, a trust store can be read without its password. It is not checked then.
    if !password.is_empty() && *hash(&[&password, SALT, content]) != *sum {
        return Err(WRONG_PASSWORD.into());
    }
    let parsed = parse(&mut Input(content), &password);
    parsed.map_err(|Malformed| {
        "an entry cannot be read: it is damaged, or its key has another password".into()
    })
}

fn parse(input: &mut Input<'_>, password: &[u8]) -> Result<Content, Malformed> {
    let (_, version, count) = (input.int()?, input.int()?, input.int()?);
    let mut content = Content::default();
    for _ in 0..count {
        let kind = input.int()?;
        text(input)?;
        input.long()?;
        if kind == KEY {
            let key = decrypt(input.buffer()?.unwrap_or_default(), password).ok_or(Malformed)?;
            let count = input.int()?;
            let chain = (0..count).map(|_| certificate(input, version));
            content.key = Some((key, chain.collect::<Result<_, _>>()?));
        } else {
            content.trusted.push(certificate(input, version)?);
        }
    }
    Ok(content)
}

fn text(input: &mut Input<'_>) -> Result<(), Malformed> {
    let len = input.take(2)?;
    input.take(usize::from(u16::from_be_bytes([len[0], len[1]])))?;
    Ok(())
}

fn certificate(input: &mut Input<'_>, version: i32) -> Result<Vec<u8>, Malformed> {
    if version == 2 {
        text(input)?;
    }
    Ok(input.buffer()?.unwrap_or_default().to_vec())
}

/// A key is combined with a stream of hashes, each of the password and the one before.
fn decrypt(bytes: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    // An EncryptedPrivateKeyInfo of PKCS #8.
    let (_, info) = Sequence::from_der(bytes).ok()?;
    let (rest, _algorithm) = Sequence::from_der(&info.content).ok()?;
    let (_, encrypted) = <&[u8]>::from_der(rest).ok()?;
    let (salt, rest) = encrypted.split_at_checked(HASH)?;
    let (encrypted, check) = rest.split_at_checked(rest.len().checked_sub(HASH)?)?;
    let (mut stream, mut key) = (salt.to_vec(), Vec::with_capacity(encrypted.len()));
    for part in encrypted.chunks(HASH) {
        stream = hash(&[password, &stream]);
        key.extend(part.iter().zip(&stream).map(|(one, other)| one ^ other));
    }
    (*hash(&[password, &key]) == *check).then_some(key)
}

fn hash(parts: &[&[u8]]) -> Vec<u8> {
    Sha1::digest(parts.concat()).to_vec()
}

#[cfg(test)]
mod tests {
    use super::super::subject;

    const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/java/");

    #[test]
    fn key_stores_of_keytool_are_read() {
        let read = |name| std::fs::read(format!("{DIR}{name}")).expect("a file");
        let keys = super::read(&read("server.jks"), "secret").expect("a key store");
        let (key, chain) = keys.key.expect("a key");
        let trusted = super::read(&read("trust.jks"), "secret").expect("a key store");
        assert_eq!((&trusted.key, &trusted.trusted), (&None, &chain));
        // As Java's `X500Principal.getName` writes it.
        let name = concat!(
            r#"CN=Müller\, Söhne \+ Co \#1 \= x\; \<a\> \"q\" \\,UID=u,OU=\ spaced\ ,O=Test,STREET=Str. 1,C=DE,DC=example,"#,
            "1.2.840.113549.1.9.1=#16056140622e63,2.5.4.12=#13024472"
        );
        assert_eq!(subject::of(&chain[0]).as_deref(), Some(name));
        // The key belongs to the certificate.
        net::TlsServer::from_der(chain.clone(), key, Some(chain)).expect("usable");

        super::read(&read("server.jks"), "Secret").expect_err("another password");
        super::read(&read("server.jks")[..100], "secret").expect_err("incomplete");
    }
}
