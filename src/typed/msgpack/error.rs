//! The error of the codec, which names the place in the value.

use std::fmt::{self, Display};

use serde::de::{Expected, Unexpected};
use serde::{de, ser};

use crate::typed::msgpack::hints::{self, Hint};

/// A deep value shows only its outermost steps and its innermost ones.
const SHOWN_STEPS: usize = 6;
/// A key of a map may be as long as the value.
const MAX_KEY_BYTES: usize = 40;

pub(in crate::typed) type Result<T> = std::result::Result<T, Error>;

/// It is one word, so that a `Result` fits into registers.
#[derive(Debug)]
pub(in crate::typed) struct Error(Box<Details>);

#[derive(Debug)]
struct Details {
    cause: Cause,
    /// The steps from the outermost value to the place, such as `.jobs` and `[3]`, in reverse.
    path: Vec<String>,
}

#[derive(Debug)]
enum Cause {
    TooDeep(usize),
    MissingField(&'static str),
    Other(String),
}

impl Error {
    #[cold]
    pub(in crate::typed) fn new(what: impl Display) -> Self {
        Self::of(Cause::Other(what.to_string()))
    }

    #[cold]
    pub(super) fn too_deep(max_depth: usize) -> Self {
        Self::of(Cause::TooDeep(max_depth))
    }

    #[cold]
    pub(super) fn cut_off() -> Self {
        Self::new("the bytes are cut off")
    }

    fn of(cause: Cause) -> Self {
        let path = Vec::new();
        Self(Box::new(Details { cause, path }))
    }

    /// The place is inside this field or variant.
    #[cold]
    pub(in crate::typed) fn in_field(self, name: &str) -> Self {
        let name = &name[..name.floor_char_boundary(MAX_KEY_BYTES)];
        self.inside(format!(".{}", name.escape_debug()))
    }

    /// The place is inside this element of a sequence.
    #[cold]
    pub(in crate::typed) fn in_element(self, index: impl Display) -> Self {
        self.inside(format!("[{index}]"))
    }

    /// The same place, with another cause.
    pub(in crate::typed) fn saying(mut self, what: &str) -> Self {
        self.0.cause = Cause::Other(what.into());
        self
    }

    /// The same place and cause, with advice.
    pub(in crate::typed) fn adding(mut self, advice: &str) -> Self {
        if let Cause::Other(what) = &mut self.0.cause {
            *what = format!("{what}; {advice}");
        }
        self
    }

    fn inside(mut self, step: String) -> Self {
        let path = &mut self.0.path;
        if path.len() > 2 * SHOWN_STEPS {
            path.remove(SHOWN_STEPS);
            path[SHOWN_STEPS] = "…".into();
        }
        path.push(step);
        self
    }

    pub(in crate::typed) fn is_too_deep(&self) -> bool {
        matches!(self.0.cause, Cause::TooDeep(_))
    }

    /// The field without a default that a struct lacks.
    pub(in crate::typed) fn lacking_field(&self) -> Option<&'static str> {
        match self.0.cause {
            Cause::MissingField(name) => Some(name),
            _ => None,
        }
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = String::from_iter(self.0.path.iter().rev().map(String::as_str));
        if !path.is_empty() {
            write!(f, "at `{}`: ", path.strip_prefix('.').unwrap_or(&path))?;
        }
        match &self.0.cause {
            Cause::TooDeep(levels) => write!(f, "it nests more than {levels} levels deep"),
            Cause::MissingField(name) => {
                write!(
                    f,
                    "the field `{name}` is missing, and has no #[serde(default)]"
                )
            }
            Cause::Other(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for Error {}

impl ser::Error for Error {
    fn custom<T: Display>(what: T) -> Self {
        Self::new(what)
    }
}

impl de::Error for Error {
    fn custom<T: Display>(what: T) -> Self {
        Self::new(what)
    }

    fn missing_field(name: &'static str) -> Self {
        hints::note(|| Hint::MissingField(name));
        Self::of(Cause::MissingField(name))
    }

    fn unknown_variant(name: &str, variants: &'static [&'static str]) -> Self {
        hints::note(|| Hint::Variants(variants));
        Self::new(de::value::Error::unknown_variant(name, variants))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        hints::note(|| match found {
            Unexpected::Option => Hint::Expected(expected.to_string()),
            _ => Hint::WrongKind,
        });
        Self::new(de::value::Error::invalid_type(found, expected))
    }

    fn invalid_length(len: usize, expected: &dyn Expected) -> Self {
        hints::note(|| Hint::WrongLength(len));
        Self::new(de::value::Error::invalid_length(len, expected))
    }
}
