//! The executable of the counter server. The library has all of its code.

fn main() -> std::process::ExitCode {
    counter::run("ringraft-counter")
}
