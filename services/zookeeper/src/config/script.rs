//! Reads the variables from shell scripts such as `java.env`, without running them.
//!
//! Assignments, quotes, `$NAME`, `${NAME:-TEXT}`, `${NAME:+TEXT}` and `source` work as in a shell. The output of a command is [`UNKNOWN`].
//! A `-D` property under a condition, after a `return`, or in another command or its here-document, is *doubtful*: it has no effect, and
//! `unread.rs` logs or refuses it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::iter::{Peekable, from_fn};
use std::path::Path;
use std::str::Chars;

use common::{java, properties};

use super::options::Setting;

/// Stands for text that only a shell could compute.
pub(super) const UNKNOWN: &str = "\0";
const MAX_NESTED_FILES: usize = 8;
const MAX_NESTED_VARIABLES: usize = 32;
/// Linux passes no longer variable to a program.
const MAX_WORD_BYTES: usize = 128 << 10;

type Text<'a> = Peekable<Chars<'a>>;

#[derive(Debug, Default)]
pub(super) struct Shell {
    inherited: BTreeMap<String, String>,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) doubtful: Vec<Setting>,
    /// Conditions, loops and functions around the present command.
    open_blocks: usize,
    open_files: usize,
}

impl Shell {
    pub(super) fn new(variables: BTreeMap<String, String>) -> Self {
        Self {
            inherited: variables.clone(),
            variables,
            ..Self::default()
        }
    }

    /// Java's arguments in a variable, after those that the environment had in it: an assignment never drops a protection.
    pub(super) fn arguments(&self, name: &str) -> Result<Vec<String>, String> {
        let mut arguments = Vec::new();
        for text in [&self.inherited, &self.variables]
            .iter()
            .filter_map(|all| all.get(name))
        {
            arguments.extend(java::arguments(text)?);
        }
        let is_hidden = |argument: &String| {
            argument.starts_with(UNKNOWN)
                || java::property(argument).is_some_and(|(name, _)| name.contains(UNKNOWN))
        };
        match arguments.iter().any(is_hidden) {
            true => Err("a script such as java.env computes flags. Write them out there".into()),
            false => Ok(arguments),
        }
    }

    /// Reads a script, if it exists.
    pub(super) fn read(&mut self, file: &Path) -> Result<(), String> {
        let name = file.display().to_string();
        let read = match properties::read_text(file) {
            Ok(text) => self.run(&text, &name),
            Err(error) if error.kind() == ErrorKind::NotFound || file.is_dir() => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        read.map_err(|why| format!("{name}: {why}"))
    }

    fn run(&mut self, script: &str, file: &str) -> Result<(), String> {
        let script = script.replace("\r\n", "\n").replace('\r', "\n");
        let (text, mut is_chained) = (&mut script.chars().peekable(), false);
        let (mut command, mut delimiter, outer_blocks) = (None, None, self.open_blocks);
        while let Some(&next) = text.peek() {
            if next == '#' {
                while text.next_if(|char| *char != '\n').is_some() {}
            } else if text.next_if(|char| ends_word(*char)).is_none() {
                let unquoted = text
                    .clone()
                    .take_while(|char| !ends_word(*char) && !"\"'$".contains(*char));
                let redirects = unquoted.filter(|char| *char == '<').count() == 2;
                let word = self.word(text)?;
                if redirects || delimiter.as_deref() == Some("") {
                    let name = word.rsplit("<<").next().unwrap_or_default();
                    delimiter = Some(name.trim_start_matches('-').to_owned());
                }
                self.open_blocks += usize::from(is_chained);
                self.take(word, &mut command, file)?;
                self.open_blocks = self.open_blocks.saturating_sub(is_chained.into());
            } else if "\n;&|".contains(next) {
                // A command may follow its `&&` on the next line.
                is_chained = "&|".contains(next) || is_chained && command.is_none();
                command = None;
                if let Some(delimiter) = delimiter.take_if(|_| next == '\n') {
                    self.doubt(&here_document(text, &delimiter), file)?;
                }
            }
        }
        self.open_blocks = outer_blocks;
        Ok(())
    }

    /// Takes the next word. `command` is the first one of its command, and empty for assignments.
    fn take(
        &mut self,
        word: String,
        command: &mut Option<String>,
        file: &str,
    ) -> Result<(), String> {
        let is_first = command.is_none();
        let assignment = word
            .split_once('=')
            .filter(|(name, _)| name.trim_end_matches('+').chars().all(is_in_name));
        match (command.as_deref().unwrap_or_default(), &*word, assignment) {
            ("." | "source", path, _) => self.include(path)?,
            ("eval", text, _) if text.contains(UNKNOWN) => {
                return Err("`eval` runs computed text. Write its assignments out".into());
            }
            (_, "", _) => {}
            (_, "{", _) | ("", "if" | "case" | "for" | "while" | "until", _) => {
                self.open_blocks += 1
            }
            // The rest of the script may not run.
            ("", "return", _) => self.open_blocks += 1,
            ("", "}" | "fi" | "esac" | "done", _) => {
                self.open_blocks = self.open_blocks.saturating_sub(1)
            }
            ("", "then" | "else" | "do" | "export" | "readonly" | "declare" | "-x", _) => {}
            ("", _, Some((name, value))) => {
                *command = Some(String::new());
                self.assign(name, value, file)?;
            }
            ("unset", name, _) if self.open_blocks == 0 => drop(self.variables.remove(name)),
            _ => {
                self.doubt(&word, file)?;
                // The head of a function, or a pattern of `case`, is followed by a command.
                self.open_blocks += usize::from(word.ends_with("(){"));
                if is_first && !word.ends_with([')', '{']) {
                    *command = Some(word);
                }
            }
        }
        Ok(())
    }

    fn assign(&mut self, name: &str, value: &str, file: &str) -> Result<(), String> {
        let (appends, name) = (name.ends_with('+'), name.trim_end_matches('+'));
        let before = self.variables.get(name).cloned().unwrap_or_default();
        let begins_word = |sign: &str| value.split_whitespace().any(|word| word.starts_with(sign));
        let value = match self.open_blocks {
            0 if appends => before + value,
            0 => value.into(),
            _ if value.is_empty() => before,
            _ if (begins_word("-") || begins_word("@")) && !begins_word(UNKNOWN) => {
                return self.doubt(value, file);
            }
            _ => UNKNOWN.into(),
        };
        self.variables.insert(name.into(), value);
        Ok(())
    }

    fn doubt(&mut self, text: &str, file: &str) -> Result<(), String> {
        let source = format!("{file}, under a condition, after `return` or in a command");
        for argument in java::arguments(text)? {
            if let Some((name, value)) = argument
                .find("-D")
                .and_then(|at| java::property(&argument[at..]))
            {
                self.doubtful.push(Setting::new(&source, name, value));
            }
        }
        Ok(())
    }

    fn include(&mut self, path: &str) -> Result<(), String> {
        let is_missing = path.is_empty() || self.open_blocks == 0 && !Path::new(path).exists();
        if path.contains(UNKNOWN) || is_missing {
            return Err(format!(
                "the script {:?} is not found. Write its path out",
                path.replace(UNKNOWN, "$(...)")
            ));
        }
        if self.open_files == MAX_NESTED_FILES {
            return Err("scripts are nested too deeply".into());
        }
        self.open_files += 1;
        self.read(path.as_ref())?;
        self.open_files -= 1;
        Ok(())
    }

    fn word(&self, text: &mut Text<'_>) -> Result<String, String> {
        let (mut word, mut quote) = (String::new(), None);
        while let Some(char) = text.next_if(|char| quote.is_some() || !ends_word(*char)) {
            match (char, quote) {
                _ if quote == Some(char) => quote = None,
                (_, Some('\'')) => word.push(char),
                ('"' | '\'', None) => quote = Some(char),
                ('\\', _) => {
                    let escaped =
                        text.next_if(|char| quote.is_none() || "$`\"\\\n".contains(*char));
                    word.extend(escaped.or(Some(char)).filter(|char| *char != '\n'));
                }
                ('$', _) => word += &self.substitute(text),
                // The second is an array.
                ('`', _) | ('(', None) if char == '`' || word.ends_with('=') => {
                    enclosed(text, char, if char == '(' { ')' } else { char });
                    word += UNKNOWN;
                }
                _ => word.push(char),
            }
            if word.len() > MAX_WORD_BYTES {
                return Err(format!("a value has more than {MAX_WORD_BYTES} bytes"));
            }
        }
        quote.map_or(Ok(word), |quote| {
            Err(format!("a closing {quote} is missing"))
        })
    }

    /// The value of the text after a `$`.
    fn substitute(&self, text: &mut Text<'_>) -> String {
        let inner = match text.next_if(|char| "{(".contains(*char)) {
            Some('{') => enclosed(text, '{', '}'),
            Some(_) => format!("({}", enclosed(text, '(', ')')),
            None => from_fn(|| text.next_if(|char| is_in_name(*char))).collect(),
        };
        if inner.is_empty() {
            return "$".into();
        }
        // The text stays, so that a property in it is noticed.
        let unknown = || [UNKNOWN, inner.find("-D").map_or("", |at| &inner[at..])].concat();
        let (name, rest) =
            inner.split_at(inner.find(|char| !is_in_name(char)).unwrap_or(inner.len()));
        let value = self
            .variables
            .get(name)
            .filter(|value| !value.is_empty() || !rest.starts_with(':'));
        match (rest.trim_start_matches(':').split_at_checked(1), value) {
            _ if rest.is_empty() => value.cloned().unwrap_or_default(),
            (Some(("-", _)), Some(value)) => value.clone(),
            (_, Some(value)) if value.contains(UNKNOWN) => unknown(),
            (Some(("+", _)), None) => String::new(),
            (Some(("-", text)), None) | (Some(("+", text)), Some(_))
                if text.matches('$').count() <= MAX_NESTED_VARIABLES =>
            {
                let quoted = format!("\"{}\"", text.replace('"', ""));
                self.word(&mut quoted.chars().peekable())
                    .unwrap_or_else(|_| unknown())
            }
            _ => unknown(),
        }
    }
}

/// The lines before the one with the delimiter.
fn here_document(text: &mut Text<'_>, delimiter: &str) -> String {
    let lines = from_fn(|| {
        text.peek()?;
        Some(String::from_iter(text.take_while(|char| *char != '\n')) + "\n")
    });
    lines.take_while(|line| line.trim() != delimiter).collect()
}

/// The text up to the bracket that closes an open one.
fn enclosed(text: &mut Text<'_>, open: char, close: char) -> String {
    let mut depth = 1;
    let is_inside = |char: &char| {
        depth += if *char == close {
            -1
        } else {
            i32::from(*char == open)
        };
        depth > 0
    };
    text.take_while(is_inside).collect()
}

fn ends_word(char: char) -> bool {
    char.is_whitespace() || ";&|".contains(char)
}

fn is_in_name(char: char) -> bool {
    char.is_ascii_alphanumeric() || char == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_property_is_set_or_doubtful() {
        for (script, value, doubtful) in [
            (
                "A=-Da # it's\nexport A=\"$A \\\n${B:--Db}\"; A+=' $c'",
                "-Da -Db $c",
                "",
            ),
            ("B=-Db A=${B}`date`$(a $(b))", "-Db\0\0", ""),
            ("if [ -n \"$B\" ]; then A=-Db; fi\nA=\"$A-Da\"", "-Da", "b"),
            ("true &&\n  export A=-Db\nA+=-Da", "-Da", "b"),
            (
                "f(){ A=-Db; }\ncase $B in\nx) A=-Dc;;\nesac; A+=-Da",
                "-Da",
                "bc",
            ),
            ("A=; eval A=-Db; : ${A:=-Dc}", "", "bc"),
            ("if true; then B=x; fi; A=-Da=$B", "-Da=\0", ""),
            (
                "A=-Da\n: <<'E'\nit's off:\nA=-Db\nE\nA+='<<'\nA+=c",
                "-Da<<c",
                "b",
            ),
            ("cat <<- E >file\nA=-Db\n\tE\nA+=-Da", "-Da", "b"),
            ("A=-Da\ntest -f file || return 0\nA=-Db", "-Da", "b"),
            (
                "B=b; A=\"${A:+$A }${C-}${B:+-D$B }${C:--Dc=${B}}\"",
                "-Db -Dc=b",
                "",
            ),
        ] {
            let mut shell = Shell::default();
            shell.run(script, "").expect(script);
            let names: String = shell.doubtful.iter().map(|it| &*it.name).collect();
            assert_eq!(
                (&*shell.variables["A"], &*names),
                (value, doubtful),
                "{script}"
            );
        }
    }
}
