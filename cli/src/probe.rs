//! `probe`: asks a server whether it is ready, for health checks in an image that has no other HTTP
//! client.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use ureq::Agent;

use crate::CliError;
use crate::out::Output;

const MAX_ANSWER_BYTES: u64 = 16 << 10;

#[derive(Debug, Args)]
pub(crate) struct ProbeArgs {
    /// The address that the server has in --metrics
    #[arg(value_name = "HOST:PORT")]
    addr: String,
    /// Ask only whether the process lives (/healthz), and not whether it serves clients (/readyz)
    #[arg(long)]
    live: bool,
    /// Give up after this long
    #[arg(long, value_name = "SECONDS", default_value_t = 3)]
    timeout: u16,
}

/// Every failure has the exit code 1, because Docker reserves the others.
pub(crate) fn run(args: &ProbeArgs, out: &mut Output) -> Result<ExitCode, CliError> {
    if !is_host_and_port(&args.addr) {
        out.line(format_args!(
            "{:?} is not HOST:PORT. Give the address that the server has in --metrics, such as 127.0.0.1:9101",
            args.addr
        ))?;
        return Ok(ExitCode::FAILURE);
    }
    let path = if args.live { "healthz" } else { "readyz" };
    let url = format!("http://{}/{path}", args.addr);
    let (is_well, text) = ask(&url, Duration::from_secs(args.timeout.into()))
        .unwrap_or_else(|error| (false, format!("no answer from {url}: {error}")));
    out.line(text.trim_end())?;
    Ok(ExitCode::from(u8::from(!is_well)))
}

/// Anything else would give the URL another meaning.
fn is_host_and_port(addr: &str) -> bool {
    let Some((host, port)) = addr.rsplit_once(':') else {
        return false;
    };
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || "-._".contains(char);
    let is_name = !host.is_empty() && host.chars().all(is_allowed);
    let is_port = !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port > 0);
    is_port && (is_name || addr.parse::<SocketAddr>().is_ok())
}

fn ask(url: &str, timeout: Duration) -> Result<(bool, String), ureq::Error> {
    // A proxy in the container's environment is not meant for this.
    let config = Agent::config_builder().proxy(None).max_redirects(0);
    let config = config.http_status_as_error(false);
    let agent = Agent::from(config.timeout_global(Some(timeout)).build());
    let mut answer = agent.get(url).call()?;
    let body = answer.body_mut().with_config().limit(MAX_ANSWER_BYTES);
    let text = body.read_to_string()?;
    Ok((answer.status() == 200, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_with_a_port_is_an_address() {
        for addr in ["127.0.0.1:9101", "[::1]:9101", "zk_a-0.peers.:65535"] {
            assert!(is_host_and_port(addr), "{addr}");
        }
        let wrong =
            "9101 :9101 zk zk: zk:0 zk:+1 zk:65536 ::1:9101 [::1] a@zk:1 zk:1/readyz http://zk:1";
        for addr in wrong.split(' ').chain([""]) {
            assert!(!is_host_and_port(addr), "{addr}");
        }
    }
}
