//! Replicated 64-bit counters: a server for any Redis client. Its code is in `services/counter`.
//!
//! `counter serve` runs one node of a cluster; see `--help`. Without arguments the program runs a
//! demonstration: three nodes in this process under load, whose leader is killed halfway.

fn main() -> std::process::ExitCode {
    counter::run_with_version("counter", ringraft_version::version!())
}
