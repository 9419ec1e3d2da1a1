//! The version and the commit that ringraft's programs print.
//!
//! This is a macro, so that only the file that calls it depends on the commit. With a build script,
//! Cargo would build the library of the same package again after each commit, and all that depends
//! on it.

mod origin;

use std::env;
use std::path::Path;

use proc_macro::TokenStream;

use crate::origin::Origin;

/// The version of the calling package with its commit, as a `&'static str`. Call it in a program,
/// never in a library.
///
/// | built from | example |
/// |---|---|
/// | a clone, a checkout of Cargo, or a published package | `0.1.1 (0123abcd)` |
/// | a clone with changed files | `0.1.1 (0123abcd, modified)` |
/// | a copy without git's files | `0.1.1 (commit unknown)`, unless the variable `RINGRAFT_COMMIT` names it |
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let package = variable("CARGO_MANIFEST_DIR");
    let origin = package.map_or_else(Origin::default, |dir| Origin::of(Path::new(&dir)));
    let commit = variable("RINGRAFT_COMMIT").or(origin.commit);
    let text = format!(
        "{} ({})",
        variable("CARGO_PKG_VERSION").unwrap_or_default(),
        commit.as_deref().unwrap_or("commit unknown")
    );
    // The compiler tells Cargo which files and variables it has read.
    let mut code = String::from(r#"const _: Option<&str> = option_env!("RINGRAFT_COMMIT");"#);
    for file in origin.files.iter().filter_map(|file| file.to_str()) {
        code += &format!("const _: &[u8] = include_bytes!({file:?});");
    }
    let code = format!("{{ {code} {text:?} }}");
    code.parse().expect("a block")
}
