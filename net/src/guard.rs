//! A guard is the protection of connections: none, a shared key, or TLS.
//!
//! A shared key keeps unauthenticated clients out. It neither encrypts nor authenticates frames: an
//! attacker who can change packets in flight can change frames. TLS does both.
//!
//! ```text
//! dialing side                                  accepting side
//! hello, with a random number ────────────────▶
//!                             ◀──────────────── challenge: another random number
//! proof of both               ────────────────▶ knows now that the dialing side has the key
//!                             ◀──────────────── hello, and proof of all three
//! ```
//!
//! A proof is an HMAC-SHA256 with the key. It covers the hellos, so it is of no use on another
//! connection, in the other direction, or with another identity.

use std::collections::BTreeSet;
use std::fmt;
#[cfg(feature = "tls")]
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::event::Reason;
use crate::frame::{Frame, Label};
use crate::hello::{CHALLENGE, PROOF, PROOF_BYTES};
use crate::secrets::{self, GuardError};
use crate::tls;

/// Least bytes of a shared key.
const MIN_KEY_BYTES: usize = 32;
/// Most keys at a time: the current one, and the next or the previous one.
const MAX_KEYS: usize = 2;
/// The line of a key file that stands for connections without a key.
const NO_KEY: &[u8] = b"none";

/// Protects the connections of a node. Clones share their secrets, so one that the owner keeps can
/// replace them while the node runs ([`reload`](Guard::reload)).
///
/// The default has no secret. A port with it admits only its own machine and those of the members.
#[derive(Clone, Debug, Default)]
pub struct Guard {
    secrets: Option<Arc<Secrets>>,
    password: Option<Arc<Password>>,
}

/// What a client without a key or a certificate shows in its hello. The node's owner interprets it.
#[derive(Clone, Copy, Default)]
pub struct Password(pub [u8; PROOF_BYTES]);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// The connections that have TLS. To turn it on while a cluster runs, restart all nodes in turn
/// with each mode, from the last to the first.
#[cfg(feature = "tls")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// All connections.
    Required,
    /// The connections that this side dials. This side accepts connections without TLS too, as if
    /// it had no guard.
    Preferred,
    /// Only the connections that the other side begins with TLS.
    Allowed,
}

/// The rules for [`Guard::verify_hosts`].
#[derive(Clone, Copy, Debug)]
pub struct HostCheck {
    /// Whether a certificate in DER names a host: a name, or an IP address without brackets.
    pub matches: fn(&[u8], &str) -> bool,
    /// Accepted connections are checked as well as dialed ones.
    pub includes_accepted: bool,
}

#[derive(Debug)]
struct Secrets {
    source: Source,
    /// Set if connections are accepted with TLS and without: whether this side dials with TLS.
    mixed: Option<bool>,
    loaded: RwLock<Loaded>,
    /// The nodes that use the secrets. Locked during a check or a reload, so that nothing unchecked
    /// is put in place.
    nodes: Mutex<BTreeSet<u64>>,
    host_check: OnceLock<HostCheck>,
}

/// The files with the secrets.
#[derive(Debug)]
enum Source {
    /// There are none: see [`Guard::open`].
    Open,
    Keys(PathBuf),
    #[cfg_attr(not(feature = "tls"), expect(dead_code))]
    Tls(tls::TlsFiles),
    #[cfg(feature = "tls")]
    Program(Loader),
}

/// A program's own way from files to TLS.
#[cfg(feature = "tls")]
struct Loader {
    /// The first has the certificate.
    files: Vec<PathBuf>,
    load:
        Box<dyn Fn() -> Result<tls::TlsConfigs, String> + Send + Sync + RefUnwindSafe + UnwindSafe>,
}

#[cfg(feature = "tls")]
impl fmt::Debug for Loader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

/// The protection for connections that begin now.
#[derive(Clone, Debug)]
pub(crate) enum Loaded {
    None,
    Keys(Arc<Keys>),
    Tls(Arc<tls::Tls>),
}

impl Guard {
    /// No protection: anybody who reaches the port gets in. Use it only where the network keeps
    /// strangers out.
    pub fn open() -> Self {
        Self::load(Source::Open, None).expect("there is no file to read")
    }

    /// Whether this is [`Guard::open`].
    pub fn is_open(&self) -> bool {
        (self.secrets.as_ref()).is_some_and(|secrets| matches!(secrets.source, Source::Open))
    }

    /// Whether this is a shared key or TLS.
    pub fn has_secret(&self) -> bool {
        self.secrets.is_some() && !self.is_open()
    }

    /// A shared key, read from a file: a line of at least 32 characters, such as
    /// `openssl rand -hex 32` prints. It must be the same on every node and client.
    ///
    /// To replace the key without an interruption, add the new one as a second line on every node,
    /// then exchange the two lines on every node, then remove the old one. Call
    /// [`reload`](Guard::reload) after each step. The first key is introduced in the same way: the
    /// line `none` stands for connections without a key.
    ///
    /// # Errors
    /// The file cannot be read, or does not contain one or two such lines.
    pub fn shared_key(file: impl Into<PathBuf>) -> Result<Self, GuardError> {
        Self::load(Source::Keys(file.into()), None)
    }

    /// TLS 1.3, in which both sides present a certificate. Needs the feature `tls`.
    ///
    /// # Errors
    /// A file cannot be read or used.
    #[cfg(feature = "tls")]
    pub fn tls(files: tls::TlsFiles) -> Result<Self, GuardError> {
        Self::load(Source::Tls(files), None)
    }

    /// TLS as `load` configures it, now and at each [`reload`](Guard::reload): for key stores in
    /// other formats, or another verifier. `files` are those that it reads, and begin with that of
    /// the certificate.
    ///
    /// # Errors
    /// The error of `load`, which should name the file.
    #[cfg(feature = "tls")]
    pub fn tls_with(
        files: Vec<PathBuf>,
        mode: TlsMode,
        load: impl Fn() -> Result<tls::TlsConfigs, String>
        + Send
        + Sync
        + RefUnwindSafe
        + UnwindSafe
        + 'static,
    ) -> Result<Self, GuardError> {
        let mixed = match mode {
            TlsMode::Required => None,
            TlsMode::Preferred => Some(true),
            TlsMode::Allowed => Some(false),
        };
        let load = Box::new(load);
        Self::load(Source::Program(Loader { files, load }), mixed)
    }

    fn load(source: Source, mixed: Option<bool>) -> Result<Self, GuardError> {
        let loaded = RwLock::new(source.load()?);
        let nodes = Mutex::default();
        let secrets = Some(Arc::new(Secrets {
            source,
            mixed,
            loaded,
            nodes,
            host_check: OnceLock::new(),
        }));
        let password = None;
        Ok(Self { secrets, password })
    }

    pub(crate) fn password(&self) -> Password {
        self.password.as_deref().copied().unwrap_or_default()
    }

    /// Makes a node refuse a connection with TLS whose certificate does not name the host of the
    /// other side. Only the first call counts.
    #[doc(hidden)]
    pub fn verify_hosts(&self, check: HostCheck) {
        if let Some(secrets) = &self.secrets {
            secrets.host_check.get_or_init(|| check);
        }
    }

    pub(crate) fn host_check(&self) -> Option<&HostCheck> {
        self.secrets.as_ref()?.host_check.get()
    }

    /// Checks that peers would accept the certificate from this node, and lets each
    /// [`reload`](Guard::reload) check the same. A host of ringraft calls it when it starts.
    /// Without TLS there is nothing to check.
    ///
    /// # Errors
    /// The certificate has expired or is not valid yet, its key usage is not that of both a server
    /// and a client, or it lacks the name of the node.
    pub fn check_for_node(&self, node: u64) -> Result<(), GuardError> {
        let Some(secrets) = &self.secrets else {
            return Ok(());
        };
        let mut nodes = secrets.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        self.loaded().check(node)?;
        nodes.insert(node);
        Ok(())
    }

    /// Reads the files again. Connections that begin from now on use what they contain; the others
    /// stay.
    ///
    /// # Errors
    /// As at the beginning, and as in [`check_for_node`](Guard::check_for_node). The secrets stay
    /// as they were.
    pub fn reload(&self) -> Result<(), GuardError> {
        let Some(secrets) = &self.secrets else {
            return Ok(());
        };
        let nodes = secrets.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let loaded = secrets.source.load()?;
        nodes.iter().try_for_each(|node| loaded.check(*node))?;
        let current = secrets.loaded.write();
        *current.unwrap_or_else(PoisonError::into_inner) = loaded;
        Ok(())
    }

    /// The files that [`reload`](Guard::reload) reads.
    #[cfg(feature = "tls")]
    pub fn files(&self) -> Vec<PathBuf> {
        match self.secrets.as_ref().map(|secrets| &secrets.source) {
            None | Some(Source::Open) => Vec::new(),
            Some(Source::Keys(file)) => vec![file.clone()],
            Some(Source::Tls(files)) => [&files.certificate, &files.key, &files.authorities]
                .map(PathBuf::clone)
                .into(),
            Some(Source::Program(loader)) => loader.files.clone(),
        }
    }

    /// The chain of certificates that new connections present, in DER. Empty without TLS.
    #[cfg(feature = "tls")]
    pub fn certificates(&self) -> Vec<Vec<u8>> {
        match self.loaded() {
            Loaded::None | Loaded::Keys(_) => Vec::new(),
            Loaded::Tls(tls) => tls.chain.iter().map(|der| der.to_vec()).collect(),
        }
    }

    /// Returns the protection for a connection that this side dials now.
    pub(crate) fn for_dialing(&self) -> Loaded {
        match self.mixed() {
            Some(false) => Loaded::None,
            Some(true) | None => self.loaded(),
        }
    }

    /// Whether the other side may do without the key or TLS, as while these are introduced.
    pub fn accepts_plain(&self) -> bool {
        self.mixed().is_some()
    }

    /// Set if connections are accepted with the guard and without: whether this side dials with it.
    fn mixed(&self) -> Option<bool> {
        match self.loaded() {
            Loaded::Keys(keys) => keys.mixed,
            _ => self.secrets.as_ref()?.mixed,
        }
    }

    pub(crate) fn loaded(&self) -> Loaded {
        let Some(secrets) = &self.secrets else {
            return Loaded::None;
        };
        let loaded = secrets.loaded.read();
        loaded.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The guard with a password, which a [`Client`](crate::Client) shows if it has nothing better.
pub fn with_password(guard: &Guard, password: Password) -> Guard {
    Guard {
        secrets: guard.secrets.clone(),
        password: Some(Arc::new(password)),
    }
}

impl Source {
    fn load(&self) -> Result<Loaded, GuardError> {
        Ok(match self {
            Self::Open => Loaded::None,
            Self::Keys(file) => Loaded::Keys(Arc::new(Keys::read(file)?)),
            Self::Tls(files) => Loaded::Tls(Arc::new(tls::Tls::load(files)?)),
            #[cfg(feature = "tls")]
            Self::Program(Loader { files, load }) => {
                let configs = load().map_err(GuardError::without_file)?;
                let file = files.first().cloned().unwrap_or_default();
                Loaded::Tls(Arc::new(tls::Tls::of(configs, &file)))
            }
        })
    }
}

impl Loaded {
    fn check(&self, node: u64) -> Result<(), GuardError> {
        match self {
            Self::None | Self::Keys(_) => Ok(()),
            Self::Tls(tls) => tls.check(node),
        }
    }

    /// The kind of guard, as a hello names it.
    pub(crate) fn kind(&self) -> u16 {
        match self {
            Self::None => 0,
            Self::Keys(_) => 1,
            Self::Tls(_) => 2,
        }
    }
}

pub(crate) struct Keys {
    /// The current one first.
    keys: Vec<Vec<u8>>,
    /// Set if the file has the line [`NO_KEY`]: whether a key precedes it.
    mixed: Option<bool>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.keys.len())
    }
}

impl Keys {
    fn read(file: &Path) -> Result<Self, GuardError> {
        let text = secrets::read(file)?;
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let mut keys: Vec<Vec<u8>> = lines
            .filter(|line| !line.is_empty())
            .map(Vec::from)
            .collect();
        if !(1..=MAX_KEYS).contains(&keys.len()) {
            let problem = format!(
                "{} keys: it needs one on a line, or two while the key is replaced",
                keys.len()
            );
            return Err(GuardError::new(file, problem));
        }
        let no_key = keys.iter().position(|key| key == NO_KEY);
        let no_key = no_key.filter(|_| keys.len() == MAX_KEYS);
        let is_short = |at: &usize| keys[*at].len() < MIN_KEY_BYTES && Some(*at) != no_key;
        match (0..keys.len()).find(is_short) {
            None => {
                keys.retain(|key| key != NO_KEY);
                let mixed = no_key.map(|at| at > 0);
                Ok(Self { keys, mixed })
            }
            Some(at) => {
                let (line, bytes) = (at + 1, keys[at].len());
                let problem = format!(
                    "key {line} has {bytes} characters: it needs at least {MIN_KEY_BYTES}; \
                     `openssl rand -hex 32` makes one"
                );
                Err(GuardError::new(file, problem))
            }
        }
    }
}

/// The side of a connection that makes a proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Dialing,
    Accepting,
}

/// The handshake of one connection with a shared key.
#[derive(Debug)]
pub(crate) struct KeyExchange {
    keys: Arc<Keys>,
    /// The side of this node.
    side: Side,
    /// The hello of the dialing side.
    dialing: Vec<u8>,
    /// The kind of that hello.
    label: Option<Label>,
    challenge: [u8; PROOF_BYTES],
    /// The hello of the accepting side.
    accepting: Vec<u8>,
    /// The key that the dialing side has used, by its place.
    used: usize,
}

/// The next step after a frame of the handshake.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// More frames.
    Wait,
    /// Send this frame, and wait for more.
    Send(Label, [u8; PROOF_BYTES]),
    /// The other side has the key. This is its hello.
    Proven(Label, Vec<u8>),
}

impl KeyExchange {
    /// The exchange of the dialing side, which has sent this hello.
    pub(crate) fn dialing(keys: Arc<Keys>, hello: &[u8]) -> Self {
        Self {
            dialing: hello.to_vec(),
            ..Self::new(keys, Side::Dialing)
        }
    }

    /// The exchange of the accepting side.
    pub(crate) fn accepting(keys: Arc<Keys>) -> Self {
        Self::new(keys, Side::Accepting)
    }

    fn new(keys: Arc<Keys>, side: Side) -> Self {
        Self {
            keys,
            side,
            dialing: Vec::new(),
            label: None,
            challenge: [0; PROOF_BYTES],
            accepting: Vec::new(),
            used: 0,
        }
    }

    /// Whether the other side has answered, and not accepted yet.
    pub(crate) fn awaits_acceptance(&self) -> bool {
        self.side == Side::Dialing
            && self.challenge != [0; PROOF_BYTES]
            && self.accepting.is_empty()
    }

    /// Takes the next frame of the other side.
    pub(crate) fn take(&mut self, frame: &Frame<'_>) -> Result<Next, Reason> {
        let unexpected = Reason::Unexpected {
            kind: frame.label.kind,
        };
        match (self.side, frame.label) {
            (Side::Dialing, CHALLENGE) => {
                self.challenge = frame.head.try_into().map_err(|_| unexpected)?;
                Ok(Next::Send(PROOF, self.proof(Side::Dialing, 0)))
            }
            (_, PROOF) => {
                let other = match self.side {
                    Side::Dialing => Side::Accepting,
                    Side::Accepting => Side::Dialing,
                };
                let hello = match other {
                    Side::Dialing => &self.dialing,
                    Side::Accepting => &self.accepting,
                };
                let label = self.label.filter(|_| !hello.is_empty()).ok_or(unexpected)?;
                let hello = hello.clone();
                self.used = self.verify(other, frame.head).ok_or(Reason::WrongKey)?;
                Ok(Next::Proven(label, hello))
            }
            (Side::Dialing, label) => {
                self.label = Some(label);
                self.accepting = frame.head.to_vec();
                Ok(Next::Wait)
            }
            (Side::Accepting, label) if self.dialing.is_empty() => {
                self.label = Some(label);
                self.dialing = frame.head.to_vec();
                self.challenge = random();
                Ok(Next::Send(CHALLENGE, self.challenge))
            }
            (Side::Accepting, _) => Err(unexpected),
        }
    }

    /// The proof that the accepting side sends after its hello.
    pub(crate) fn answer(&mut self, hello: &[u8]) -> [u8; PROOF_BYTES] {
        self.accepting = hello.to_vec();
        self.proof(Side::Accepting, self.used)
    }

    fn proof(&self, of: Side, key: usize) -> [u8; PROOF_BYTES] {
        self.mac(of, key).finalize().into_bytes().into()
    }

    /// The key with which this proof was made.
    fn verify(&self, of: Side, proof: &[u8]) -> Option<usize> {
        (0..self.keys.keys.len()).find(|key| self.mac(of, *key).verify_slice(proof).is_ok())
    }

    fn mac(&self, of: Side, key: usize) -> Hmac<Sha256> {
        let key = &self.keys.keys[key];
        let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
        let (role, accepting): (&[u8], &[u8]) = match of {
            Side::Dialing => (b"ringraft dialing", &[]),
            Side::Accepting => (b"ringraft accepting", &self.accepting),
        };
        for part in [role, &self.dialing, &self.challenge, accepting] {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part);
        }
        mac
    }
}

/// A number that nobody can predict.
pub(crate) fn random() -> [u8; PROOF_BYTES] {
    let mut bytes = [0; PROOF_BYTES];
    getrandom::fill(&mut bytes).expect("the system has random numbers once it has started");
    bytes
}

/// Draws a number that nobody can predict. It is never 0.
pub fn draw_key() -> u64 {
    u64::from_le_bytes(*random().first_chunk().expect("a proof is longer")).max(1)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::hello::HELLO;

    fn keys(keys: &[&str]) -> Arc<Keys> {
        let keys = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        Arc::new(Keys { keys, mixed: None })
    }

    fn frame(label: Label, head: &[u8]) -> Frame<'_> {
        Frame {
            label,
            head,
            body: &[],
        }
    }

    /// Runs a handshake. The result of each side is the hello of the other one.
    fn shake(dialing: Arc<Keys>, accepting: Arc<Keys>) -> Result<(Vec<u8>, Vec<u8>), Reason> {
        let mut one = KeyExchange::dialing(dialing, b"hello of one");
        let mut two = KeyExchange::accepting(accepting);
        let mut next = two.take(&frame(HELLO, b"hello of one"))?;
        let Next::Send(CHALLENGE, challenge) = next else {
            panic!("{next:?}");
        };
        next = one.take(&frame(CHALLENGE, &challenge))?;
        let Next::Send(PROOF, proof) = next else {
            panic!("{next:?}");
        };
        let Next::Proven(HELLO, hello_of_one) = two.take(&frame(PROOF, &proof))? else {
            panic!("a valid proof was not accepted");
        };
        let answer = two.answer(b"hello of two");
        assert_eq!(one.take(&frame(HELLO, b"hello of two"))?, Next::Wait);
        match one.take(&frame(PROOF, &answer))? {
            Next::Proven(HELLO, hello_of_two) => Ok((hello_of_one, hello_of_two)),
            next => panic!("{next:?}"),
        }
    }

    #[test]
    fn two_sides_with_a_key_in_common_accept_each_other() {
        let both = Ok((b"hello of one".to_vec(), b"hello of two".to_vec()));
        assert_eq!(shake(keys(&["a"]), keys(&["a"])), both);
        // While the key is replaced.
        assert_eq!(shake(keys(&["a"]), keys(&["a", "b"])), both);
        assert_eq!(shake(keys(&["a", "b"]), keys(&["b", "a"])), both);
        assert_eq!(shake(keys(&["b", "a"]), keys(&["a", "b"])), both);
        assert_eq!(shake(keys(&["a"]), keys(&["b"])), Err(Reason::WrongKey));
    }

    #[test]
    fn a_proof_is_of_no_use_elsewhere() {
        let mut one = KeyExchange::dialing(keys(&["a"]), b"hello");
        let challenge = [7; PROOF_BYTES];
        let Ok(Next::Send(PROOF, proof)) = one.take(&frame(CHALLENGE, &challenge)) else {
            panic!("no proof");
        };
        // Reflected to its maker, as that of an accepting side with the same hello.
        one.take(&frame(HELLO, b"hello")).expect("not proven yet");
        assert_eq!(one.take(&frame(PROOF, &proof)), Err(Reason::WrongKey));
        // Replayed on another connection, which has another challenge.
        let mut two = KeyExchange::accepting(keys(&["a"]));
        two.take(&frame(HELLO, b"hello")).expect("a challenge");
        assert_eq!(two.take(&frame(PROOF, &proof)), Err(Reason::WrongKey));
        // Before any hello.
        let mut two = KeyExchange::accepting(keys(&["a"]));
        let error = two.take(&frame(PROOF, &proof)).expect_err("out of order");
        assert_eq!(error, Reason::Unexpected { kind: PROOF.kind });
    }

    #[test]
    fn a_key_file_has_one_or_two_long_lines() {
        let path = std::env::temp_dir().join(format!("ringraft-keys-{}", std::process::id()));
        let load = |text: &str| {
            fs::write(&path, text).expect("written");
            Guard::shared_key(&path)
        };
        let (long, other) = ("0123456789abcdef".repeat(2), "fedcba9876543210".repeat(2));
        let guard = load(&format!("{long}\n")).expect("one key");
        for (text, says) in [
            (String::new(), "0 keys"),
            ("short\n".into(), "key 1 has 5 characters"),
            ("none\n".into(), "key 1 has 4 characters"),
            ("none\nnone\n".into(), "key 2 has 4 characters"),
            (format!("{long}\n{other}\n{long}x\n"), "3 keys"),
        ] {
            let error = load(&text).expect_err("refused").to_string();
            assert!(error.contains(says), "{error}");
            guard.reload().expect_err("refused as well");
        }
        fs::write(&path, format!("\u{feff}{other}\r\n\n{long}")).expect("written");
        guard.reload().expect("two keys");
        match guard.loaded() {
            Loaded::Keys(keys) => assert_eq!(keys.keys, [other.as_bytes(), long.as_bytes()]),
            other => panic!("{other:?}"),
        }
        fs::remove_file(&path).expect("removed");
        guard.reload().expect_err("there is no file");
    }
}
