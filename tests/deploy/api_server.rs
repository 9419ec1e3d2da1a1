//! The API server of Kubernetes, as far as a pod uses it: over TLS, with a token, and only for the
//! path that its role allows.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use test_support::authority::Authority;
use test_support::network::HUB;

const TOKEN: &str = "token-of-the-test";

#[derive(Default)]
struct State {
    /// `None`: the server has an outage.
    replicas: Option<usize>,
    /// Since that was set.
    requests: usize,
    /// The next request gets no answer.
    stalls: bool,
}

pub struct ApiServer {
    pub port: u16,
    state: Arc<Mutex<State>>,
}

impl ApiServer {
    /// Writes the files of the service account to `account`. Runs until the program ends.
    pub fn start(allowed_path: String, account: &Path) -> Self {
        let authority = Authority::new();
        fs::write(account.join("ca.crt"), authority.certificate.pem()).expect("written");
        fs::write(account.join("token"), TOKEN).expect("written");
        let (certificate, key) = authority.certify(HUB, |_| {});
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions();
        let config = config.expect("TLS 1.3").with_no_client_auth();
        let config = config.with_single_cert(vec![certificate.der().clone()], key.into());
        let config = Arc::new(config.expect("a certificate"));
        let listener = TcpListener::bind((HUB, 0)).expect("a port");
        let server = Self {
            port: listener.local_addr().expect("bound").port(),
            state: Arc::default(),
        };
        let state = server.state.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let tls = ServerConnection::new(config.clone()).expect("a configuration");
                let (path, state) = (allowed_path.clone(), state.clone());
                thread::spawn(move || serve(StreamOwned::new(tls, stream), &path, &state));
            }
        });
        server
    }

    /// `None` begins an outage.
    pub fn set(&self, replicas: Option<usize>) {
        *self.state.lock().expect("no panic") = State {
            replicas,
            ..State::default()
        };
    }

    /// Leaves the next request without an answer.
    pub fn stall_once(&self) {
        self.state.lock().expect("no panic").stalls = true;
    }

    /// The allowed requests since the last [`set`](Self::set).
    pub fn requests(&self) -> usize {
        self.state.lock().expect("no panic").requests
    }
}

fn serve(
    stream: StreamOwned<ServerConnection, TcpStream>,
    allowed_path: &str,
    state: &Mutex<State>,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let lines = (&mut stream).lines();
        let lines = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let head: Vec<String> = lines.collect::<Result<_, _>>()?;
        let Some(request) = head.first() else {
            return Ok(());
        };
        let login = format!("authorization: Bearer {TOKEN}");
        let refusal = |code, message| (code, json!({ "kind": "Status", "message": message }));
        let (code, body) = if !head.iter().any(|line| line.eq_ignore_ascii_case(&login)) {
            refusal(401, "Unauthorized")
        } else if *request != format!("GET {allowed_path} HTTP/1.1") {
            refusal(403, "forbidden")
        } else {
            let mut state = state.lock().expect("no panic");
            if std::mem::take(&mut state.stalls) {
                continue;
            }
            state.requests += 1;
            match state.replicas {
                Some(count) => (
                    200,
                    json!({ "kind": "Scale", "spec": { "replicas": count } }),
                ),
                None => refusal(503, "the server is unavailable"),
            }
        };
        let body = body.to_string();
        let answer = format!(
            "HTTP/1.1 {code} Answer\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.get_mut().write_all(answer.as_bytes())?;
        stream.get_mut().flush()?;
    }
}
