//! The id that a principal, `name/host@REALM`, has in the scheme `sasl`.
//!
//! The first rule that fits makes a short name, and the host and the realm follow it unless they
//! are removed. If no rule fits, the principal stays whole: so `bob@OTHER` never becomes the `bob`
//! of the default realm.

use regex_lite::Regex;

#[derive(Debug)]
pub(crate) struct Names {
    rules: Vec<Rule>,
    default_realm: String,
    removes_host: bool,
    removes_realm: bool,
}

/// A rule of `security.auth_to_local`.
#[derive(Debug)]
enum Rule {
    /// `DEFAULT`: the name of a principal of the default realm.
    Default,
    /// `RULE:[COUNT:FORMAT](FILTER)s/FROM/TO/g`.
    Mapping {
        /// Parts of the principal before its realm.
        count: usize,
        /// `$0` is the realm, `$1` the name and `$2` the host.
        format: String,
        filter: Option<Regex>,
        /// With the number of replacements; 0 for all.
        replacement: Option<(Regex, String, usize)>,
    },
}

impl Names {
    pub(crate) fn new(text: &str, default_realm: String) -> Result<Self, String> {
        let (mut rules, mut rest) = (Vec::new(), text.trim());
        while !rest.is_empty() {
            let (rule, after) = Rule::read(rest).ok_or_else(|| {
                format!("security.auth_to_local: {rest:?} begins with neither DEFAULT nor RULE:[COUNT:FORMAT](FILTER)s/FROM/TO/")
            })?;
            rules.push(rule);
            rest = after.trim_start();
        }
        Ok(Self {
            rules,
            default_realm,
            removes_host: false,
            removes_realm: false,
        })
    }

    pub(super) fn removing(self, removes_host: bool, removes_realm: bool) -> Self {
        Self {
            removes_host,
            removes_realm,
            ..self
        }
    }

    pub(crate) fn of(&self, principal: &str) -> String {
        let short = || {
            let (name, realm) = principal.split_once('@')?;
            let parts: Vec<&str> = [realm].into_iter().chain(name.split('/')).collect();
            if parts.len() > 3 || realm.contains(['@', '/']) {
                return None;
            }
            let short = self
                .rules
                .iter()
                .find_map(|rule| rule.apply(&parts, &self.default_realm));
            let short = short.filter(|short| !short.contains(['@', '/']))?;
            let host = parts
                .get(2)
                .filter(|_| !self.removes_host)
                .map(|host| format!("/{host}"));
            let realm = (!self.removes_realm).then(|| format!("@{realm}"));
            Some(short + &host.unwrap_or_default() + &realm.unwrap_or_default())
        };
        short().unwrap_or_else(|| principal.into())
    }
}

impl Rule {
    /// Returns the text after it too.
    fn read(text: &str) -> Option<(Self, &str)> {
        if let Some(rest) = text.strip_prefix("DEFAULT") {
            return Some((Self::Default, rest));
        }
        let (count, rest) = text.strip_prefix("RULE:[")?.split_once(':')?;
        let (format, mut rest) = rest.split_once(']')?;
        let (mut filter, mut replacement) = (None, None);
        if let Some(inner) = rest.strip_prefix('(') {
            let pattern;
            (pattern, rest) = inner.split_once(')')?;
            filter = Some(Regex::new(&format!("^(?:{pattern})$")).ok()?);
        }
        if let Some(inner) = rest.strip_prefix("s/") {
            let (from, inner) = inner.split_once('/')?;
            let (to, after) = inner.split_once('/')?;
            rest = after.strip_prefix('g').unwrap_or(after);
            // Java ends the number of a group at its last digit.
            let to = Regex::new(r"\$(\d)")
                .ok()?
                .replace_all(to, "$${$1}")
                .into_owned();
            replacement = Some((
                Regex::new(from).ok()?,
                to,
                usize::from(rest.len() == after.len()),
            ));
        }
        let (count, format) = (count.parse().ok()?, format.into());
        Some((
            Self::Mapping {
                count,
                format,
                filter,
                replacement,
            },
            rest,
        ))
    }

    /// `parts`: the realm, the name, and the host if there is one.
    fn apply(&self, parts: &[&str], default_realm: &str) -> Option<String> {
        let Self::Mapping {
            count,
            format,
            filter,
            replacement,
        } = self
        else {
            return (parts[0] == default_realm).then(|| parts[1].into());
        };
        let mut pieces = format.split('$');
        let mut name = pieces
            .next()
            .filter(|_| *count == parts.len() - 1)?
            .to_owned();
        for piece in pieces {
            let (digit, rest) = piece.split_at_checked(1)?;
            name = name + parts.get(digit.parse::<usize>().ok()?)? + rest;
        }
        if filter
            .as_ref()
            .is_some_and(|filter| !filter.is_match(&name))
        {
            return None;
        }
        Some(match replacement {
            Some((from, to, limit)) => from.replacen(&name, *limit, &**to).into_owned(),
            None => name,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(rules: &str, removed: (bool, bool), principal: &str) -> String {
        let names = Names::new(rules, "HOME".into()).expect(rules);
        names.removing(removed.0, removed.1).of(principal)
    }

    #[test]
    fn host_and_realm_are_removed_only_in_the_default_realm() {
        for (removed, principal, expected) in [
            ((false, false), "bob/h@HOME", "bob/h@HOME"),
            ((true, false), "bob/h@HOME", "bob@HOME"),
            ((false, true), "bob/h@HOME", "bob/h"),
            ((true, true), "bob/h@HOME", "bob"),
            ((true, true), "bob/h@OTHER", "bob/h@OTHER"),
            ((true, true), "bob/h/x@HOME", "bob/h/x@HOME"),
            ((true, true), "bob/h", "bob/h"),
        ] {
            assert_eq!(id("DEFAULT", removed, principal), expected);
        }
    }

    #[test]
    fn the_first_rule_that_fits_makes_the_name() {
        let rules = r"RULE:[2:$1@$0](nn@OTHER)s/.*/hdfs/ RULE:[1:$1@$0](.*@OTHER)s/(.*)@.*/$1_x/RULE:[1:$1](a.a)s/a/b/gDEFAULT";
        for (principal, expected) in [
            ("nn/h@OTHER", "hdfs"),
            ("xnn/h@OTHER", "xnn/h@OTHER"),
            ("nn@OTHER", "nn_x"),
            ("ana@HOME", "bnb"),
            ("bob@HOME", "bob"),
        ] {
            assert_eq!(id(rules, (true, true), principal), expected);
        }
        assert!(Names::new("RULE:[1:$1](*)", String::new()).is_err());
    }
}
