//! Access control on the port for clients: passwords, TLS and protected mode, as Redis has them.
//!
//! A client is *trusted* if it is on this machine, or has to show a password or a certificate. In
//! *protected mode* only trusted clients are served. In any mode, only they change the cluster.

use std::env::{self, VarError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLockReadGuard, Weak};

use clap::Args;
use common::lock::RwLock;
use common::secrets::Secrets;
use common::text;
use net::{TlsServer, TlsServerOptions};
use ringraft::options::Guard;
use subtle::ConstantTimeEq;

/// The user that `AUTH <password>` means.
const DEFAULT_USER: &[u8] = b"default";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const PASSWORD_VARIABLE: &str = "RINGRAFT_PASSWORD";
const PROTECTED_MODE_VARIABLE: &str = "RINGRAFT_PROTECTED_MODE";
/// The reply to a client that protected mode keeps out. Clients recognise its first word.
pub const DENIED: &str = "DENIED This server is running in protected mode: it has no password, so it serves only clients on its own machine. \
    Restart it with a password (--users or RINGRAFT_PASSWORD) or with client certificates (--client-tls-ca). \
    To let everybody who reaches this port read and write all data, restart it with --protected-mode no or RINGRAFT_PROTECTED_MODE=no";
/// The reply to a `RAFT` command that changes the cluster, from a client that is not trusted.
pub const NOT_TRUSTED: &str = "NOPERM this RAFT command needs a login, or a client on the server's machine. \
    Send it from there, or restart the server with a password (--users or RINGRAFT_PASSWORD)";

#[derive(Args)]
pub struct AccessArgs {
    /// Clients have to send AUTH: a file with a line `USER PASSWORD` for each user. `AUTH PASSWORD`
    /// is for the user `default`. It is read again when it changes, and after SIGHUP. In its place,
    /// the variable RINGRAFT_PASSWORD may hold the password of `default`.
    #[arg(long, value_name = "FILE")]
    users: Option<PathBuf>,
    /// `no` serves clients on other machines without a password or a client certificate [default:
    /// RINGRAFT_PROTECTED_MODE, or yes]
    #[arg(long, value_name = "yes|no", value_parser = parse_yes_or_no)]
    protected_mode: Option<bool>,
    #[command(flatten)]
    tls: TlsServerOptions,
}

impl AccessArgs {
    pub fn load(&self) -> Result<Access, Box<dyn std::error::Error>> {
        let users = match (&self.users, variable(PASSWORD_VARIABLE)?) {
            (Some(_), Some(_)) => {
                let text = "--users and RINGRAFT_PASSWORD are both set: move the password into the file, as the line `default PASSWORD`";
                return Err(text.into());
            }
            (Some(path), None) => Some(UserList::load(path)?),
            (None, Some(password)) => Some(UserList::of_default_user(&password)?),
            (None, None) => None,
        };
        let mode = variable(PROTECTED_MODE_VARIABLE)?.map(|text| parse_yes_or_no(&text));
        let mode = mode.transpose();
        let mode = mode.map_err(|error| format!("{PROTECTED_MODE_VARIABLE}: {error}"))?;
        let tls = self.tls.load()?;
        Ok(Access {
            users: users.map(Arc::new),
            // The third file has their authorities.
            needs_certificate: tls.as_ref().is_some_and(|tls| tls.files().len() > 2),
            tls,
            is_open: self.protected_mode.or(mode) == Some(false),
        })
    }
}

fn variable(name: &str) -> Result<Option<String>, String> {
    match env::var(name) {
        Ok(text) => Ok(Some(text)),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(format!("{name} is not valid UTF-8. Convert it")),
    }
}

fn parse_yes_or_no(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err(format!("{text:?} is not understood. Write yes or no")),
    }
}

/// The access control of this server: passwords and TLS. Clones share users and certificate.
#[derive(Clone, Debug, Default)]
pub struct Access {
    users: Option<Arc<UserList>>,
    tls: Option<TlsServer>,
    /// TLS admits only clients with a certificate.
    needs_certificate: bool,
    /// Protected mode is off.
    is_open: bool,
}

/// The proof of a successful `AUTH`. It ends when its user is removed from the file, also if the
/// name returns.
#[derive(Clone, Debug, Default)]
pub struct Login(Weak<()>);

impl Access {
    /// Lets users and certificate be reloaded.
    pub fn add_to(&self, secrets: &mut Secrets) {
        if let Some(tls) = &self.tls {
            secrets.add_tls(tls);
        }
        if let Some(users) = self.users.clone()
            && let Some(path) = users.path.clone()
        {
            secrets.add(vec![path.clone()], move || users.reload(&path));
        }
    }

    pub fn tls(&self) -> Option<&TlsServer> {
        self.tls.as_ref()
    }

    /// Whether a client may change the cluster, once it is [admitted](Self::admits).
    pub fn trusts(&self, is_local: bool) -> bool {
        is_local || self.users.is_some() || self.needs_certificate
    }

    /// Whether protected mode keeps a client out.
    pub fn denies(&self, is_local: bool) -> bool {
        !self.is_open && !self.trusts(is_local)
    }

    /// Whether a client has the login that its commands need.
    pub fn admits(&self, login: &Login) -> bool {
        self.users.is_none() || login.0.strong_count() > 0
    }

    /// Says in one line what is protected. `guard` protects the connections between the servers.
    pub fn describe(&self, guard: &Guard) -> String {
        let login = self
            .users
            .as_ref()
            .map_or("off".into(), |file| format!("on ({:?})", file.get()));
        let tls = match &self.tls {
            None => "off",
            Some(_) if self.needs_certificate => "on, with client certificates",
            Some(_) => "on",
        };
        let remote = if self.trusts(false) {
            "need a secret"
        } else if self.is_open {
            "need no secret"
        } else {
            "are denied (protected mode)"
        };
        let peers = match (guard.has_secret(), guard.certificates().is_empty()) {
            (false, _) => "no key",
            (true, true) => "shared key",
            (true, false) => "TLS",
        };
        let open_ports = std::env::var("RINGRAFT_OPEN_PORTS").unwrap_or_default();
        let is_open = open_ports.split(',').any(|port| port.trim() == "raft");
        let strangers = match (guard.has_secret(), guard.accepts_plain(), is_open) {
            (true, false, _) | (false, _, false) => "",
            (false, _, true) => ", open to anybody",
            (true, true, false) => ", which the machines of members do not need",
            (true, true, true) => ", which nobody needs",
        };
        format!(
            "login {login}; TLS for clients {tls}; servers and administrators: {peers}{strangers}; clients on other machines {remote}"
        )
    }

    /// Checks the arguments of `AUTH [<user>] <password>`. The error is the reply.
    pub fn check(&self, args: &[&[u8]]) -> Result<Login, &'static str> {
        let (user, password) = match *args {
            [password] => (DEFAULT_USER, password),
            [user, password] => (user, password),
            _ => return Err("ERR syntax error"),
        };
        let Some(users) = &self.users else {
            // As in Redis, where the default user then accepts every password.
            return match (args.len(), user == DEFAULT_USER) {
                (1, _) => Err(
                    "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
                ),
                (_, true) => Ok(Login::default()),
                (_, false) => Err(WRONG_PASSWORD),
            };
        };
        users.get().log_in(user, password).ok_or(WRONG_PASSWORD)
    }
}

/// The effective users.
#[derive(Debug)]
struct UserList {
    /// Their file; `None` for the password in the environment.
    path: Option<PathBuf>,
    users: RwLock<Users>,
}

impl UserList {
    fn load(path: &Path) -> Result<Self, String> {
        Ok(Self {
            path: Some(path.to_owned()),
            users: RwLock::new(Users::read(path)?),
        })
    }

    /// As in a file, white space around the password is dropped: a secret often ends with a line
    /// break.
    fn of_default_user(password: &str) -> Result<Self, String> {
        let password = password.trim_ascii();
        if password.is_empty() {
            return Err(format!(
                "{PASSWORD_VARIABLE} is empty. Give it a password, or unset it"
            ));
        }
        let user = User {
            name: DEFAULT_USER.to_vec(),
            passwords: vec![password.into()],
            logins: Arc::default(),
        };
        Ok(Self {
            path: None,
            users: RwLock::new(Users(vec![user])),
        })
    }

    fn get(&self) -> RwLockReadGuard<'_, Users> {
        self.users.read()
    }

    fn reload(&self, path: &Path) -> Result<(), String> {
        let mut users = Users::read(path)?;
        for user in &mut users.0 {
            if let Some(known) = self.get().0.iter().find(|known| known.name == user.name) {
                user.logins = known.logins.clone();
            }
        }
        *self.users.write() = users;
        Ok(())
    }
}

/// Users with their passwords.
struct Users(Vec<User>);

struct User {
    name: Vec<u8>,
    /// A name on several lines has several passwords.
    passwords: Vec<Vec<u8>>,
    /// Keeps each [`Login`] of the user valid.
    logins: Arc<()>,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} users", self.0.len())
    }
}

impl Users {
    fn read(path: &Path) -> Result<Self, String> {
        let text = text::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Self::parse(&text).map_err(|problem| format!("{}: {problem}", path.display()))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut users: Vec<User> = Vec::new();
        for (at, line) in (1..).zip(text.lines()) {
            // Files that were concatenated have a byte order mark each.
            let text = line.trim_start_matches('\u{feff}').trim_ascii();
            let line = text.as_bytes();
            if matches!(line, [] | [b'#', ..]) {
                continue;
            }
            // As a user, such a line would have a password that is easy to guess.
            if has_foreign_comment_mark(line) {
                tracing::warn!("line {at} of --users is skipped as a comment. Begin it with #");
                continue;
            }
            text::check_line(at, text)?;
            if line.contains(&0) {
                return Err(format!(
                    "line {at} has zero bytes, as UTF-16 without a byte order mark has: save the file in UTF-8"
                ));
            }
            let space = line.iter().position(u8::is_ascii_whitespace);
            let (name, password) =
                line.split_at(space.ok_or_else(|| format!("line {at} is not `USER PASSWORD`"))?);
            if looks_like_comment(password) {
                tracing::warn!(
                    "line {at} of --users seems to end with a comment, which counts as part of the password. Give a comment a line of its own"
                );
            }
            let password = password.trim_ascii().to_vec();
            let is_rule = |word: &[u8]| matches!(word, b"on" | b"off");
            if name == b"user"
                && password
                    .split(u8::is_ascii_whitespace)
                    .nth(1)
                    .is_some_and(is_rule)
            {
                return Err(format!(
                    "line {at} is an ACL rule of Redis, which this server does not have: write `USER PASSWORD`"
                ));
            }
            match users.iter_mut().find(|user| user.name == name) {
                Some(user) => user.passwords.push(password),
                None => users.push(User {
                    name: name.to_vec(),
                    passwords: vec![password],
                    logins: Arc::default(),
                }),
            }
        }
        if users.is_empty() {
            return Err("it names no user, so nobody could connect".into());
        }
        Ok(Self(users))
    }

    /// Compares with all names and passwords in constant time.
    fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Login> {
        let mut login = None;
        for user in &self.0 {
            for right in &user.passwords {
                if (user.name.ct_eq(name) & right.ct_eq(password)).into() {
                    login = Some(Login(Arc::downgrade(&user.logins)));
                }
            }
        }
        login
    }
}

/// Whether the text begins like a comment of another file format.
fn has_foreign_comment_mark(text: &[u8]) -> bool {
    [&b"//"[..], b";", b"--"]
        .iter()
        .any(|mark| text.starts_with(mark))
}

/// Whether a word of a password begins like a comment.
fn looks_like_comment(password: &[u8]) -> bool {
    let mut words = password.split(u8::is_ascii_whitespace);
    words.any(|word| word.starts_with(b"#") || has_foreign_comment_mark(word))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Users, String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, bytes).expect("written");
        Users::read(file.path())
    }

    #[test]
    fn only_a_comment_may_hold_any_bytes() {
        let units = "\u{feff}ann sécret\r\n".encode_utf16();
        let utf16 = Vec::from_iter(units.flat_map(u16::to_le_bytes));
        for bytes in [&b"# \xe9\rann s\xc3\xa9cret\nbob b"[..], &utf16] {
            let users = read(bytes).expect("valid");
            assert!(users.log_in(b"ann", "sécret".as_bytes()).is_some());
        }
        let error = read(b"# \xe9\nann s\xe9cret").expect_err("undecodable");
        assert!(
            error.contains("line 2") && error.contains("UTF-8"),
            "{error}"
        );
    }

    #[test]
    fn a_user_needs_the_right_password() {
        let users =
            read(b"\xef\xbb\xbfdefault secret\n\n# USER PASSWORD\n #bob old\nann\ttwo words \r\n")
                .expect("valid");
        let users = UserList {
            path: None,
            users: RwLock::new(users),
        };
        let access = Access {
            users: Some(Arc::new(users)),
            ..Access::default()
        };
        for right in [
            &[&b"secret"[..]][..],
            &[b"default", b"secret"],
            &[b"ann", b"two words"],
        ] {
            assert!(access.admits(&access.check(right).expect("right")));
        }
        for wrong in [
            &[&b"two words"[..]][..],
            &[b"ann", b"secret"],
            &[b"bob", b""],
            &[b"#bob", b"old"],
            &[b"#", b"USER PASSWORD"],
            &[b""],
        ] {
            let error = access.check(wrong).expect_err("wrong");
            assert!(error.starts_with("WRONGPASS"), "{error}");
        }
        // Without a list, clients that are configured with a password connect too, as in Redis.
        let open = Access::default();
        assert!(open.check(&[b"default", b"any"]).is_ok());
        for (args, says) in [
            (&[&b"secret"[..]][..], "ERR AUTH"),
            (&[b"ann", b"any"], "WRONGPASS"),
            (&[b"a", b"b", b"c"], "ERR syntax"),
        ] {
            let error = open.check(args).expect_err("refused");
            assert!(error.starts_with(says), "{error}");
        }
    }

    #[test]
    fn only_a_secret_makes_a_client_on_another_machine_trusted() {
        let users = UserList::of_default_user("secret\n").expect("valid");
        let users = Some(Arc::new(users));
        for (users, needs_certificate, is_open, is_served, is_trusted) in [
            (None, false, false, false, false),
            (None, false, true, true, false),
            (None, true, false, true, true),
            (users, false, false, true, true),
        ] {
            let access = Access {
                users,
                tls: None,
                needs_certificate,
                is_open,
            };
            assert_eq!(!access.denies(false), is_served, "{access:?}");
            assert_eq!(access.trusts(false), is_trusted, "{access:?}");
            assert!(access.trusts(true) && !access.denies(true), "{access:?}");
            assert!(access.check(&[b"default", b"secret"]).is_ok());
        }
    }

    #[test]
    fn a_file_that_is_not_understood_is_refused() {
        for (text, says) in [
            ("", "no user"),
            ("default", "line 1"),
            ("# a b", "no user"),
            ("a\0 \0b\0", "UTF-16"),
            ("// user password\n;a b\n--", "no user"),
            ("user default off", "ACL rule"),
            ("a b\nc\n", "line 2"),
        ] {
            let error = read(text.as_bytes()).expect_err("refused");
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn a_bad_certificate_keeps_no_removed_user_in() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("a writable directory");
            path
        };
        let own =
            rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
        let pem = write("pem", &(own.cert.pem() + &own.signing_key.serialize_pem()));
        let users = UserList::load(&write("users", "ann a\nbob b\n")).expect("valid");
        let access = Access {
            users: Some(Arc::new(users)),
            tls: Some(TlsServer::load(&pem, &pem, None).expect("valid")),
            ..Access::default()
        };
        let [ann, bob] =
            [b"ann", b"bob"].map(|name| access.check(&[name, &name[..1]]).expect("right"));
        write("pem", "");
        write("users", "ann a\n");
        let mut secrets = Secrets::new(&ringraft::options::Guard::default());
        access.add_to(&mut secrets);
        assert!(!secrets.reload_all(), "there is no certificate");
        assert_eq!(access.check(&[b"bob", b"b"]).err(), Some(WRONG_PASSWORD));
        write("users", "ann new\nbob b\n");
        secrets.reload_all();
        assert!(
            access.admits(&ann) && !access.admits(&bob),
            "the name has returned"
        );
    }
}
