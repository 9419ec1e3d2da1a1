//! Options by name, as text, and the forms of their values. Letter case does not count in a name.

use std::collections::BTreeMap;
use std::path::Path;

use common::properties::{self, Property};
use strsim::osa_distance;

/// A setting, and where the operator has written it.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub(super) source: String,
    pub(super) name: String,
    pub(super) value: String,
}

impl Setting {
    pub(super) fn new(source: &str, name: &str, value: &str) -> Self {
        Self {
            source: source.into(),
            name: name.into(),
            value: value.into(),
        }
    }
}

/// The options that were not taken yet, by their name in lower case. Each has its name as it was
/// written, and its value.
#[derive(Clone, Debug, Default)]
pub(super) struct Options(BTreeMap<String, (String, String)>);

impl Options {
    pub(super) fn read(file: &Path) -> Result<Self, String> {
        let mut options = Self::default();
        for Property {
            line, key, value, ..
        } in properties::read(file)?
        {
            let added = options.add_line(&key, &value.unwrap_or_default());
            added.map_err(|why| format!("{}, line {line}: {why}", file.display()))?;
        }
        Ok(options)
    }

    /// As in Java, the last line counts. But a server that is left out would be removed.
    pub(super) fn add_line(&mut self, key: &str, value: &str) -> Result<(), String> {
        let is_server = key.to_ascii_lowercase().starts_with("server.");
        if let Some(first) = self.get(key).filter(|first| is_server && *first != value) {
            return Err(format!(
                "\"{key}={first}\" and \"{key}={value}\" have the same id; correct one of the lines"
            ));
        }
        self.set(key, value);
        Ok(())
    }

    pub(super) fn set(&mut self, key: &str, value: &str) {
        (self.0).insert(key.to_ascii_lowercase(), (key.into(), value.trim().into()));
    }

    /// The options of `other` replace these.
    pub(super) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        (self.0.get(&key.to_ascii_lowercase())).map(|(_, value)| &**value)
    }

    /// Each name as it was written, with its value.
    pub(super) fn iter(&self) -> impl Iterator<Item = &(String, String)> {
        self.0.values()
    }

    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        (self.0.remove(&key.to_ascii_lowercase())).map(|(_, value)| value)
    }

    pub(super) fn take_or(&mut self, key: &str, default: &str) -> String {
        self.take(key).unwrap_or_else(|| default.into())
    }

    /// Takes an option if it has such a value, and returns whether it had.
    pub(super) fn take_if(&mut self, key: &str, is_such: impl FnOnce(&str) -> bool) -> bool {
        self.get(key).is_some_and(is_such) && self.take(key).is_some()
    }

    /// Takes all whose name begins like this.
    pub(super) fn take_prefixed(&mut self, prefix: &str) -> Vec<(String, String)> {
        let prefix = prefix.to_ascii_lowercase();
        let all = std::mem::take(&mut self.0).into_iter();
        let (taken, rest): (BTreeMap<_, _>, _) = all.partition(|(key, _)| key.starts_with(&prefix));
        self.0 = rest;
        taken.into_values().collect()
    }

    /// Words between commas.
    pub(super) fn list(&mut self, key: &str) -> Option<Vec<String>> {
        let text = self.take(key)?;
        let words = text
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty());
        Some(words.map(Into::into).collect())
    }

    /// A switch that protects nothing. With another value than `true` or `false` it stays, and is
    /// logged as ignored.
    pub(super) fn flag(&mut self, key: &str, default: bool) -> bool {
        let value = self
            .get(key)
            .and_then(|it| it.to_ascii_lowercase().parse().ok());
        value.inspect(|_| drop(self.take(key))).unwrap_or(default)
    }

    /// As [`flag`](Self::flag), for a number.
    pub(super) fn lenient_number(&mut self, key: &str) -> Option<u64> {
        let value = self.get(key)?.to_owned();
        self.number(key)
            .inspect_err(|_| self.set(key, &value))
            .ok()?
    }

    /// The switch of a protection: `true`, or a word for "off". Another value is refused, and so
    /// is another spelling of the name unless it is off: neither may pass for "off".
    pub(super) fn switch(&mut self, key: &str) -> Result<Option<bool>, String> {
        let value = self.take(key).map(|value| {
            if is_off(&value) {
                return Ok(false);
            }
            let word = value.to_ascii_lowercase();
            word.parse()
                .map_err(|_| format!("{key}: {value:?} is neither true nor false"))
        });
        // A space in a name moves the rest of the name into the value.
        let lines = self
            .0
            .values()
            .map(|(other, value)| match value.split_once('=') {
                Some((rest, value)) => (format!("{other} {rest}"), value.trim()),
                None => (other.clone(), value.as_str()),
            });
        let mut on = lines.filter(|(_, value)| !is_off(value));
        match on.find(|(other, _)| osa_distance(&letters(other), &letters(key)) <= 1) {
            Some((other, _)) if value.is_none() => {
                Err(format!("{other:?} is no option; write {key}"))
            }
            _ => value.transpose(),
        }
    }

    pub(super) fn is_on(&mut self, key: &str) -> Result<bool, String> {
        Ok(self.switch(key)? == Some(true))
    }

    /// Decimal, or hexadecimal after `0x` as in Java's properties.
    pub(super) fn number<T: TryFrom<i64>>(&mut self, key: &str) -> Result<Option<T>, String> {
        let Some(value) = self.take(key) else {
            return Ok(None);
        };
        let number = match value.to_ascii_lowercase().strip_prefix("0x") {
            Some(digits) => i64::from_str_radix(digits, 16),
            None => value.parse(),
        };
        let number = number.map_err(|_| format!("{key}: {value:?} is no number"))?;
        (number.try_into().map(Some)).map_err(|_| format!("{key}: {value} is out of range"))
    }

    pub(super) fn addr(
        &mut self,
        port: &str,
        host: &str,
        default: Option<i32>,
    ) -> Result<Option<String>, String> {
        // A host without a port stays, and is reported.
        let Some(number) = self.number::<i32>(port)?.or(default) else {
            return Ok(None);
        };
        let host = self.take_or(host, "0.0.0.0");
        match number {
            -1 => Ok(None),
            0..=0xffff if host.contains(':') && !host.starts_with('[') => {
                Ok(Some(format!("[{host}]:{number}")))
            }
            0..=0xffff => Ok(Some(format!("{host}:{number}"))),
            _ => Err(format!("{port}: {number} is no port; -1 turns it off")),
        }
    }
}

/// The letters and digits of a name, in lower case and without the prefix `zookeeper.`.
pub(super) fn letters(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let name = name.strip_prefix("zookeeper.").unwrap_or(&name);
    name.replace(|char: char| !char.is_ascii_alphanumeric(), "")
}

pub(super) fn is_off(value: &str) -> bool {
    let words = ["false", "no", "off", "0"];
    words.iter().any(|word| word.eq_ignore_ascii_case(value))
}
