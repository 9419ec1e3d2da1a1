//! Spring's profiles: the conditions under which a file, or a document within it, is effective.

/// Whether a condition such as `prod`, `a, b` or `cloud & !test` holds. One with parentheses is not
/// evaluated, and holds.
pub(super) fn holds(condition: &str, active: &[String]) -> bool {
    let is_active = |name: &str| active.iter().any(|it| it == name.trim());
    let is_met = |term: &str| match term.trim().strip_prefix('!') {
        Some(name) => !is_active(name),
        None => is_active(term),
    };
    condition.contains('(')
        || condition
            .split([',', '|'])
            .any(|all| all.split('&').all(is_met))
}
