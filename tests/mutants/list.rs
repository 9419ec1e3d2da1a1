//! Planted bugs: texts in source files and their replacements. Each bug is a file in `list`.
//!
//! ```text
//! A description of the bug, and why it matters.
//!
//! lesson: the known bug of another project, or `own`
//! catcher: simulate
//!
//! --- product src/raft/follower.rs
//!         a text that occurs exactly once in that file
//! --- mutant
//!         its replacement
//! ```
//!
//! A bug may replace several texts. The catcher must find it:
//!
//! | catcher | runs |
//! |---|---|
//! | `simulate …` | `examples/simulate`, with these options and the seeds of the run |
//! | `loom` | the models in `tests/loom` |
//! | `test [-p PACKAGE] --lib …`, or `--test NAME …` | these tests, with the filters of `cargo test`, for bugs that the simulator cannot find; the description says why |

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, fs};

/// The program that must find a bug.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Catcher {
    Simulate(Vec<String>),
    Loom,
    Test(Tests),
}

/// Some tests of one program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tests {
    pub package: String,
    /// The name of an integration test; `None`: the tests of the library.
    pub target: Option<String>,
    /// Filters and options of the program.
    pub arguments: Vec<String>,
}

impl Tests {
    /// Parses arguments of `cargo test`.
    fn parse<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<Self> {
        let (mut package, mut target, mut arguments) = (None, None, Vec::new());
        while let Some(word) = words.next() {
            match word {
                "-p" | "--package" => package = Some(words.next()?),
                "--lib" if target.is_none() => target = Some(None),
                "--test" if target.is_none() => target = Some(Some(words.next()?.to_owned())),
                "--" => arguments.extend(words.by_ref().map(str::to_owned)),
                option if option.starts_with('-') => return None,
                filter => arguments.push(filter.to_owned()),
            }
        }
        let target = target?;
        let default = target.as_ref().map_or("ringraft", |_| "ringraft-tests");
        Some(Self {
            package: package.unwrap_or(default).to_owned(),
            target,
            arguments,
        })
    }
}

impl fmt::Display for Catcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simulate(options) => {
                f.write_str("simulate")?;
                options.iter().try_for_each(|option| write!(f, " {option}"))
            }
            Self::Loom => f.write_str("loom"),
            Self::Test(tests) => {
                write!(f, "test -p {}", tests.package)?;
                match &tests.target {
                    Some(name) => write!(f, " --test {name}")?,
                    None => f.write_str(" --lib")?,
                }
                match &*tests.arguments {
                    [] => Ok(()),
                    arguments => write!(f, " -- {}", arguments.join(" ")),
                }
            }
        }
    }
}

impl FromStr for Catcher {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split_whitespace();
        match words.next() {
            Some("simulate") => Ok(Self::Simulate(words.map(str::to_owned).collect())),
            Some("loom") => Ok(Self::Loom),
            Some("test") => Tests::parse(words).map(Self::Test).ok_or_else(|| {
                format!("the catcher `{text}` is not `test [-p PACKAGE] --lib|--test NAME [FILTER] [-- OPTION …]`")
            }),
            _ => Err(format!(
                "unknown catcher `{text}`; use simulate, loom or test …"
            )),
        }
    }
}

/// One replacement.
#[derive(Clone, Debug)]
pub struct Edit {
    pub file: PathBuf,
    pub product: String,
    pub mutant: String,
}

/// A planted bug.
#[derive(Clone, Debug)]
pub struct Mutant {
    pub name: String,
    pub why: String,
    pub lesson: String,
    pub catcher: Catcher,
    pub edits: Vec<Edit>,
}

/// Reads all planted bugs, ordered by name.
pub fn read(root: &Path) -> Result<Vec<Mutant>, String> {
    let folder = root.join("tests/mutants/list");
    let shown = folder.display();
    let entries = fs::read_dir(&folder).map_err(|e| format!("{shown}: {e}"))?;
    let mut mutants = Vec::new();
    for entry in entries {
        let path = entry.map_err(|e| format!("{shown}: {e}"))?.path();
        let text = fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let mutant = parse(&name, &text).map_err(|e| format!("{}: {e}", path.display()))?;
        mutants.push(mutant);
    }
    mutants.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(mutants)
}

fn parse(name: &str, text: &str) -> Result<Mutant, String> {
    let mut parts = text.split("\n--- product ");
    let head = parts.next().unwrap_or_default();
    let field = |key: &str| {
        let line = head.lines().find_map(|line| line.strip_prefix(key));
        let value = line.map(|value| value.trim().to_owned());
        value.ok_or_else(|| format!("the line `{key} …` is missing"))
    };
    let catcher = field("catcher:")?.parse()?;
    let why = head.split("\n\n").next().unwrap_or_default();
    let mut edits = Vec::new();
    for part in parts {
        let (file, rest) = part.split_once('\n').ok_or("a `product` part is empty")?;
        let (product, mutant) = rest
            .split_once("\n--- mutant\n")
            .ok_or("a `product` part has no `mutant` part")?;
        edits.push(Edit {
            file: PathBuf::from(file.trim()),
            product: product.to_owned(),
            mutant: mutant.trim_end_matches('\n').to_owned(),
        });
    }
    if edits.is_empty() || why.is_empty() {
        return Err("the description or the replacement is missing".to_owned());
    }
    Ok(Mutant {
        name: name.to_owned(),
        why: why.replace('\n', " "),
        lesson: field("lesson:")?,
        catcher,
        edits,
    })
}

impl Mutant {
    /// The changed files, as paths and contents.
    pub fn apply(&self, root: &Path) -> Result<Vec<(PathBuf, String)>, String> {
        let mut changed: Vec<(PathBuf, String)> = Vec::new();
        for edit in &self.edits {
            let path = root.join(&edit.file);
            let at = match changed.iter().position(|(of, _)| *of == path) {
                Some(at) => at,
                None => {
                    let text = fs::read_to_string(&path);
                    let text = text.map_err(|e| format!("{}: {e}", edit.file.display()))?;
                    changed.push((path, text));
                    changed.len() - 1
                }
            };
            let text = &mut changed[at].1;
            match text.matches(&edit.product).count() {
                1 => *text = text.replacen(&edit.product, &edit.mutant, 1),
                count => {
                    let (name, file) = (&self.name, edit.file.display());
                    return Err(format!(
                        "{name}: its text occurs {count} times in {file} instead of once. The code has changed; \
                         adapt the planted bug"
                    ));
                }
            }
            if edit.product == edit.mutant {
                return Err(format!("{}: the replacement equals the text", self.name));
            }
        }
        Ok(changed)
    }
}
