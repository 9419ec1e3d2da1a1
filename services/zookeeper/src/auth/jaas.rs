//! Java's file for logins (JAAS):
//!
//! ```text
//! Server {
//!     org.apache.zookeeper.server.auth.DigestLoginModule required
//!     user_kafka="secret";  // A comment.
//! };
//! ```

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// An entry of a section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Module {
    pub(super) class: String,
    pub(super) options: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Sign(char),
    End,
}

/// The sections by name. `${NAME}` in a value stands for one of the `properties`.
///
/// # Errors
/// Names the line, and none of its text: that may be a password.
pub(crate) fn parse(
    text: &str,
    properties: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, Vec<Module>>, String> {
    let mut reader = Reader {
        chars: text.chars().peekable(),
        line: 1,
        properties,
    };
    (reader.sections()).map_err(|why| format!("line {}: {why}", reader.line))
}

struct Reader<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
    properties: &'a BTreeMap<String, String>,
}

impl Reader<'_> {
    fn sections(&mut self) -> Result<BTreeMap<String, Vec<Module>>, String> {
        let mut sections = BTreeMap::new();
        loop {
            let name = match self.token()? {
                Token::Word(name) => name,
                Token::Sign(';') => continue,
                Token::Sign(_) => return Err("the name of a section is missing".into()),
                Token::End => return Ok(sections),
            };
            self.expect('{')?;
            let mut modules = Vec::new();
            loop {
                match self.token()? {
                    Token::Word(class) => modules.push(self.module(class)?),
                    Token::Sign('}') => break,
                    _ => return Err("a `}` is missing".into()),
                }
            }
            if sections.insert(name.clone(), modules).is_some() {
                return Err(format!("there is a second section {name}"));
            }
        }
    }

    fn module(&mut self, class: String) -> Result<Module, String> {
        if !matches!(self.token()?, Token::Word(flag) if FLAGS.contains(&&*flag.to_ascii_lowercase()))
        {
            return Err(
                "`required` is missing after the class, or a `;` stands before the last option"
                    .into(),
            );
        }
        let mut options = BTreeMap::new();
        loop {
            let key = match self.token()? {
                Token::Word(key) => key,
                Token::Sign(';') => return Ok(Module { class, options }),
                _ => {
                    return Err(
                        "a `;` is missing after the last option, or a value needs quotes".into(),
                    );
                }
            };
            self.expect('=')?;
            let Token::Word(value) = self.token()? else {
                return Err("a value is missing, or needs quotes".into());
            };
            options.insert(key, self.expand(&value)?);
        }
    }

    fn expand(&self, mut text: &str) -> Result<String, String> {
        let mut expanded = String::new();
        while let Some((before, rest)) = text.split_once("${")
            && let Some((name, after)) = rest.split_once('}')
        {
            let value = if name == "/" {
                Some("/")
            } else {
                self.properties.get(name).map(String::as_str)
            };
            expanded += before;
            expanded += value.ok_or("a value has ${NAME}, and there is no -DNAME=VALUE")?;
            text = after;
        }
        Ok(expanded + text)
    }

    fn expect(&mut self, sign: char) -> Result<(), String> {
        let is_there = self.token()? == Token::Sign(sign);
        is_there
            .then_some(())
            .ok_or(format!("a `{sign}` is missing"))
    }

    fn token(&mut self) -> Result<Token, String> {
        let is_in_word = |char: &char| char.is_alphanumeric() || "$_-*.".contains(*char);
        while let Some(char) = self.next_char() {
            match char {
                char if char.is_whitespace() => {}
                '/' if self.chars.next_if_eq(&'/').is_some() => {
                    while self.chars.next_if(|char| *char != '\n').is_some() {}
                }
                '/' if self.chars.next_if_eq(&'*').is_some() => {
                    while self.next_char().ok_or("a comment does not end")? != '*'
                        || self.chars.next_if_eq(&'/').is_none()
                    {}
                }
                '"' | '\'' => return self.quoted(char).map(Token::Word),
                char if is_in_word(&char) => {
                    let rest = std::iter::from_fn(|| self.chars.next_if(is_in_word));
                    return Ok(Token::Word([char].into_iter().chain(rest).collect()));
                }
                sign => return Ok(Token::Sign(sign)),
            }
        }
        Ok(Token::End)
    }

    /// With the escapes of Java's `StreamTokenizer`.
    fn quoted(&mut self, quote: char) -> Result<String, String> {
        let mut text = String::new();
        let mut next = || {
            self.chars
                .next_if(|char| *char != '\n')
                .ok_or("a closing quote is missing")
        };
        loop {
            text.push(match next()? {
                char if char == quote => return Ok(text),
                '\\' => match next()? {
                    'a' => '\x07',
                    'b' => '\x08',
                    'f' => '\x0c',
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    'v' => '\x0b',
                    '0'..='7' => return Err("write \\\\ for a backslash before a digit".into()),
                    other => other,
                },
                char => char,
            });
        }
    }

    fn next_char(&mut self) -> Option<char> {
        let char = self.chars.next()?;
        self.line += usize::from(char == '\n');
        Some(char)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_have_modules_with_options() {
        let text = "/* One\n * two */ Client { a.B optional; };\nServer{\n  org.Digest REQUIRED // user_no=\"x\"\n  user_a-b=\"p;\\\"q\\\\ //\"\n  \
                    useKeyTab = true keyTab='${dir}${/}key' \"user_c/d\"=\"é\";\n};";
        let sections = parse(text, &[("dir".into(), "/etc".into())].into()).expect("valid");
        let options = sections["Server"][0].options.iter();
        let options: Vec<String> = options
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        assert_eq!(
            options,
            [
                "keyTab=/etc/key",
                "useKeyTab=true",
                "user_a-b=p;\"q\\ //",
                "user_c/d=é"
            ]
        );
        assert_eq!(sections["Client"][0].class, "a.B");
    }

    #[test]
    fn an_error_names_the_line_and_no_password() {
        for (text, says) in [
            (
                "S {\na required\nuser_a=\"secret\"\n};",
                "line 4: a `;` is missing",
            ),
            (
                "S {\na required\nuser_a=\"secret\";\nuser_b=\"secret\";\n};",
                "line 4: `required` is missing",
            ),
            (
                "S {\na required user_a=\"secret\n;};",
                "line 2: a closing quote",
            ),
            ("S { a required user_a=\"${secret}\"; };", "-DNAME=VALUE"),
            ("S { a required user_a=secret!; };", "needs quotes"),
            ("S { a required; }; S { a required; };", "second section S"),
            ("S { a required;", "a `}` is missing"),
            ("/* S", "does not end"),
        ] {
            let error = parse(text, &BTreeMap::new()).expect_err(text);
            assert!(error.contains(says) && !error.contains("secret"), "{error}");
        }
    }
}
