//! Who may use the port for clients: passwords, and TLS as Redis has it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use clap::Args;
use common::secrets::Secrets;
use net::{TlsServer, TlsServerOptions};
use subtle::ConstantTimeEq;

/// The user that `AUTH <password>` means.
const DEFAULT_USER: &[u8] = b"default";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

#[derive(Args)]
pub struct AccessArgs {
    /// Clients have to send AUTH: a file with a line `USER PASSWORD` for each user. `AUTH PASSWORD` is for the user `default`. It is
    /// read again when it changes, and after SIGHUP.
    #[arg(long, value_name = "FILE")]
    users: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsServerOptions,
}

impl AccessArgs {
    pub fn load(&self) -> Result<Access, Box<dyn std::error::Error>> {
        let users = self.users.as_deref().map(UsersFile::load).transpose()?;
        let users = users.map(Arc::new);
        let tls = self.tls.load()?;
        Ok(Access { users, tls })
    }
}

/// What a client needs to use this server. Clones share users and certificate.
#[derive(Clone, Debug, Default)]
pub struct Access {
    users: Option<Arc<UsersFile>>,
    tls: Option<TlsServer>,
}

impl Access {
    /// Lets users and certificate be reloaded.
    pub fn add_to(&self, secrets: &mut Secrets) {
        if let Some(tls) = &self.tls {
            secrets.add_tls(tls);
        }
        if let Some(users) = self.users.clone() {
            secrets.add(vec![users.path.clone()], move || users.reload());
        }
    }

    pub fn tls(&self) -> Option<&TlsServer> {
        self.tls.as_ref()
    }

    pub fn needs_password(&self) -> bool {
        self.users.is_some()
    }

    /// Checks the arguments of `AUTH [<user>] <password>`. The error is the reply.
    pub fn check(&self, args: &[&[u8]]) -> Result<(), &'static str> {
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
                (_, true) => Ok(()),
                (_, false) => Err(WRONG_PASSWORD),
            };
        };
        match users.get().contain(user, password) {
            true => Ok(()),
            false => Err(WRONG_PASSWORD),
        }
    }
}

/// The users in a file.
#[derive(Debug)]
struct UsersFile {
    path: PathBuf,
    users: RwLock<Users>,
}

impl UsersFile {
    fn load(path: &Path) -> Result<Self, String> {
        Ok(Self {
            path: path.to_owned(),
            users: RwLock::new(Users::read(path)?),
        })
    }

    fn get(&self) -> RwLockReadGuard<'_, Users> {
        self.users.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn reload(&self) -> Result<(), String> {
        let users = Users::read(&self.path)?;
        *self.users.write().unwrap_or_else(PoisonError::into_inner) = users;
        Ok(())
    }
}

/// Users with their passwords.
#[derive(Clone)]
struct Users(Vec<(Vec<u8>, Vec<u8>)>);

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} users", self.0.len())
    }
}

impl Users {
    fn read(path: &Path) -> Result<Self, String> {
        let text = fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Self::parse(&text).map_err(|problem| format!("{}: {problem}", path.display()))
    }

    fn parse(text: &[u8]) -> Result<Self, String> {
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let users = (1..).zip(lines).filter(|(_, line)| !line.is_empty());
        let users = users.map(|(at, line)| {
            let space = line.iter().position(|byte| *byte == b' ');
            let space = space.ok_or_else(|| format!("line {at} is not `USER PASSWORD`"))?;
            Ok((line[..space].to_vec(), line[space..].trim_ascii().to_vec()))
        });
        let users = users.collect::<Result<Vec<_>, String>>()?;
        match users.is_empty() {
            true => Err("it names no user, so nobody could connect".into()),
            false => Ok(Self(users)),
        }
    }

    /// Takes as long for a wrong password as for the right one.
    fn contain(&self, user: &[u8], password: &[u8]) -> bool {
        let fits = |(name, right): &(Vec<u8>, Vec<u8>)| name.ct_eq(user) & right.ct_eq(password);
        let found = self.0.iter().map(fits);
        found
            .fold(0.into(), |any: subtle::Choice, one| any | one)
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_needs_the_right_password() {
        let users = Users::parse(b"default secret\n\nann  two words \r\n").expect("valid");
        let users = UsersFile {
            path: PathBuf::new(),
            users: RwLock::new(users),
        };
        let access = Access {
            users: Some(Arc::new(users)),
            tls: None,
        };
        for right in [
            &[&b"secret"[..]][..],
            &[b"default", b"secret"],
            &[b"ann", b"two words"],
        ] {
            assert_eq!(access.check(right), Ok(()));
        }
        for wrong in [
            &[&b"two words"[..]][..],
            &[b"ann", b"secret"],
            &[b"bob", b""],
            &[b""],
        ] {
            let error = access.check(wrong).expect_err("wrong");
            assert!(error.starts_with("WRONGPASS"), "{error}");
        }
        // Without a list, clients that are configured with a password connect too, as in Redis.
        let open = Access::default();
        assert_eq!(open.check(&[b"default", b"any"]), Ok(()));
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
    fn a_file_without_users_is_refused() {
        for (text, says) in [
            ("", "no user"),
            ("default", "line 1"),
            ("a b\nc\n", "line 2"),
        ] {
            let error = Users::parse(text.as_bytes()).expect_err("refused");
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
        let users = UsersFile::load(&write("users", "ann a\nbob b\n")).expect("valid");
        let access = Access {
            users: Some(Arc::new(users)),
            tls: Some(TlsServer::load(&pem, &pem, None).expect("valid")),
        };
        write("pem", "");
        write("users", "ann a\n");
        let mut secrets = Secrets::new(&ringraft::Guard::default());
        access.add_to(&mut secrets);
        assert!(!secrets.reload_all(), "there is no certificate");
        assert_eq!(access.check(&[b"bob", b"b"]), Err(WRONG_PASSWORD));
    }
}
