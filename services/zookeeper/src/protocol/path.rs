//! The paths of nodes, and the order in which the tree keeps them.

use crate::protocol::records::Code;

/// Checks the syntax of a path: absolute, without empty or relative parts, and without characters
/// that ZooKeeper does not allow.
pub(crate) fn validate(path: &str) -> Result<(), Code> {
    if path == "/" {
        return Ok(());
    }
    let parts = path.strip_prefix('/').ok_or(Code::BAD_ARGUMENTS)?;
    let is_bad_part = |part: &str| ["", ".", ".."].contains(&part);
    // ZooKeeper sees characters beyond U+FFFF as two surrogates, which it refuses.
    let is_bad = |char| matches!(char, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    if parts.split('/').any(is_bad_part) || parts.contains(is_bad) {
        Err(Code::BAD_ARGUMENTS)
    } else {
        Ok(())
    }
}

/// The path of the parent; that of the root is empty.
pub(crate) fn parent(path: &str) -> Option<&str> {
    path.rfind('/').map(|at| match at {
        0 => "/",
        at => &path[..at],
    })
}

/// The key of a node: its path with a zero in place of the last slash, and nothing for the root. So
/// the children of a node are consecutive, without their own children.
pub(crate) fn key(path: &str) -> String {
    match path.rfind('/') {
        _ if path == "/" => String::new(),
        Some(at) => [&path[..at], "\0", &path[at + 1..]].concat(),
        None => path.to_owned(),
    }
}

/// The path of the node with this key.
pub(crate) fn path_of(key: &str) -> String {
    match key {
        "" => "/".to_owned(),
        key => key.replacen('\0', "/", 1),
    }
}

/// Returns the common prefix of the keys of all children.
pub(crate) fn prefix_of_children(path: &str) -> String {
    match path {
        "/" => "\0".to_owned(),
        path => [path, "\0"].concat(),
    }
}

/// Returns the common prefix of the keys of all deeper descendants.
pub(crate) fn prefix_of_descendants(path: &str) -> String {
    match path {
        "/" => "/".to_owned(),
        path => [path, "/"].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_checked() {
        for path in ["/", "/a", "/a/b", "/a.b/..c", "/ä"] {
            assert_eq!(validate(path), Ok(()), "{path}");
        }
        for path in [
            "",
            "a",
            "/a/",
            "//a",
            "/a//b",
            "/.",
            "/a/../b",
            "/a\u{1}",
            "/\u{1F600}",
        ] {
            assert_eq!(validate(path), Err(Code::BAD_ARGUMENTS), "{path}");
        }
    }

    #[test]
    fn a_key_has_the_path() {
        for path in ["/", "/a", "/a/b/c"] {
            assert_eq!(path_of(&key(path)), path);
        }
        assert_eq!(parent("/a/b"), Some("/a"));
        assert_eq!(parent("/a"), Some("/"));
        assert!(key("/a/b").starts_with(&prefix_of_children("/a")));
        assert!(key("/a/b/c").starts_with(&prefix_of_descendants("/a")));
        assert!(key("/a").starts_with(&prefix_of_children("/")));
        assert!(key("/a/b").starts_with(&prefix_of_descendants("/")));
    }
}
