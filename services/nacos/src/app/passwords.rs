//! Hashes of passwords (bcrypt, as in Nacos). They take long on purpose, so only a few are computed
//! at a time.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use common::lock::Mutex;
use hmac::Mac;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::token::mac;
use crate::error::Refusal;
use crate::options::REQUEST_TIMEOUT;
use crate::store::access::state::Secret;

const AT_A_TIME: usize = 2;
/// 2 to this power is the number of rounds; Nacos's value.
const COST: u32 = 10;
/// No password has it. An unknown user takes as long as a wrong password.
const NONE: &str = "$2b$10$.....................................................";

/// The most passwords that are remembered.
const MAX_REMEMBERED: usize = 10_000;

#[derive(Debug)]
pub(crate) struct Passwords {
    turns: Arc<Semaphore>,
    /// The hashes whose passwords were right here. Some clients send a password with each request.
    remembered: Mutex<HashMap<Arc<str>, Secret<Remembered>>>,
}

/// A password, signed with a random key.
#[derive(Clone)]
struct Remembered {
    key: [u8; 32],
    signature: Vec<u8>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(AT_A_TIME)),
            remembered: Mutex::default(),
        }
    }
}

/// Hashes a password on this thread.
///
/// # Errors
/// The password is too long.
pub(crate) fn compute_hash(password: &str) -> Result<Arc<str>, String> {
    let hash = bcrypt::non_truncating_hash(password, COST);
    hash.map(Arc::from).map_err(|error| error.to_string())
}

impl Passwords {
    async fn compute<T: Send + 'static>(
        &self,
        compute: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let turn = timeout(REQUEST_TIMEOUT, self.turns.clone().acquire_owned()).await;
        let Ok(Ok(turn)) = turn else {
            return Err(Refusal::down());
        };
        let computed = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            compute()
        });
        computed.await.map_err(Refusal::internal)
    }

    pub(crate) async fn hash(&self, password: &str) -> Result<Arc<str>, Refusal> {
        if password.is_empty() {
            return Err(Refusal::illegal("the password is empty"));
        }
        let password = password.to_owned();
        let hash = self.compute(move || compute_hash(&password)).await?;
        hash.map_err(Refusal::illegal)
    }

    /// Whether this is the password with a hash; never if there is no hash.
    pub(crate) async fn is_right(
        &self,
        password: &str,
        hash: Option<Arc<str>>,
    ) -> Result<bool, Refusal> {
        if hash.as_ref().is_some_and(|of| self.remembers(password, of)) {
            return Ok(true);
        }
        let (text, of) = (password.to_owned(), hash.clone());
        let is_right = self.compute(move || {
            let is_right = bcrypt::non_truncating_verify(text, of.as_deref().unwrap_or(NONE));
            is_right.unwrap_or(false)
        });
        match (is_right.await?, hash) {
            (true, Some(hash)) => {
                self.remember(password, hash);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn remembered(&self) -> MutexGuard<'_, HashMap<Arc<str>, Secret<Remembered>>> {
        // No change of the map panics half way.
        self.remembered.lock()
    }

    fn remembers(&self, password: &str, hash: &Arc<str>) -> bool {
        let remembered = self.remembered().get(hash).map(|known| known.0.clone());
        // In constant time.
        remembered.is_some_and(|known| {
            let signed = mac(&known.key, password);
            signed.verify_slice(&known.signature).is_ok()
        })
    }

    fn remember(&self, password: &str, hash: Arc<str>) {
        let mut key = [0; 32];
        if getrandom::fill(&mut key).is_err() {
            return; // It is hashed again next time.
        }
        let signature = mac(&key, password).finalize().into_bytes().to_vec();
        let mut remembered = self.remembered();
        if remembered.len() == MAX_REMEMBERED {
            remembered.clear();
        }
        remembered.insert(hash, Secret(Remembered { key, signature }));
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn a_right_password_is_remembered_until_its_hash_changes() {
        let passwords = Passwords::default();
        let hash = passwords.hash("a").await.expect("a hash");
        assert!(!passwords.remembers("a", &hash));
        for (password, is_right) in [("b", false), ("a", true), ("a", true), ("b", false)] {
            let outcome = passwords.is_right(password, Some(hash.clone())).await;
            assert_eq!(outcome.expect("an answer"), is_right, "{password}");
        }
        assert!(passwords.remembers("a", &hash) && !passwords.remembers("b", &hash));
        let other = passwords.hash("a").await.expect("a hash");
        assert!(!passwords.remembers("a", &other));
    }

    #[test]
    fn the_hash_of_no_password_is_valid() {
        assert_matches!(bcrypt::non_truncating_verify("", NONE), Ok(false));
    }
}
