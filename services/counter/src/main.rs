//! The executable of the counter server. The library has all of its code.

fn main() -> std::process::ExitCode {
    counter::run_with_version("ringraft-counter", ringraft_version::version!())
}
