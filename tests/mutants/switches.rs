//! Plants many bugs in one build. Each is behind a switch, a variable of the environment, and has
//! no effect without it.
//!
//! A function that a bug changes gets a second body:
//! `if the switch is on { changed body } else { body }`. A bug that changes anything else, such as
//! a constant or a signature, needs a build of its own.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::list::Mutant;

/// The variable that turns a bug on. Its value is empty, so reading it allocates nothing, which
/// some tests would count.
pub fn variable(bug: &str) -> String {
    format!("PLANTED_{bug}")
}

/// The changed bodies of the functions of one file: by the place of the original, the bug and its
/// body.
type Bodies<'a> = BTreeMap<(usize, usize), Vec<(&'a str, String)>>;

/// The source with the bugs that can have a switch.
pub struct Switched<'a> {
    /// The changed files, as paths and contents.
    pub files: Vec<(PathBuf, String)>,
    pub bugs: Vec<&'a Mutant>,
    /// The bugs that cannot have one.
    pub others: Vec<&'a Mutant>,
}

pub fn switch<'a>(root: &Path, mutants: &'a [Mutant]) -> Result<Switched<'a>, String> {
    let mut files: BTreeMap<PathBuf, (String, Bodies<'a>)> = BTreeMap::new();
    let (mut bugs, mut others) = (Vec::new(), Vec::new());
    for mutant in mutants {
        // This checks that each text occurs once.
        for (path, _) in mutant.apply(root)? {
            let text = fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
            files.entry(path).or_insert((text, Bodies::new()));
        }
        let mut changed: BTreeMap<(PathBuf, (usize, usize)), String> = BTreeMap::new();
        let fits = mutant.edits.iter().all(|edit| {
            let path = root.join(&edit.file);
            let text = &files[&path].0;
            let is_rust = path.extension().is_some_and(|it| it == "rs");
            let Some(body) = body_around(text, &edit.product).filter(|_| is_rust) else {
                return false;
            };
            let key = (path, (body.start, body.end));
            let body = changed.entry(key).or_insert_with(|| text[body].to_owned());
            *body = body.replacen(&edit.product, &edit.mutant, 1);
            true
        });
        if !fits {
            others.push(mutant);
            continue;
        }
        bugs.push(mutant);
        for ((path, place), body) in changed {
            let (_, bodies) = files.get_mut(&path).expect("it was read");
            bodies.entry(place).or_default().push((&mutant.name, body));
        }
    }
    files.retain(|_, (_, bodies)| !bodies.is_empty());
    let files = files.into_iter();
    let files = files.map(|(path, (text, bodies))| (path, with_switches(text, &bodies)));
    Ok(Switched {
        files: files.collect(),
        bugs,
        others,
    })
}

fn with_switches(mut text: String, bodies: &Bodies<'_>) -> String {
    for (&(start, end), changed) in bodies.iter().rev() {
        let mut all = String::new();
        for (bug, body) in changed {
            let is_on = format!("::std::env::var_os({:?}).is_some()", variable(bug));
            all += &format!(
                "if {{ static ON: ::std::sync::OnceLock<bool> = ::std::sync::OnceLock::new(); *ON.get_or_init(|| {is_on}) }} \
                 {{\n{body}}} else "
            );
        }
        all += &format!("{{\n{}}}\n", &text[start..end]);
        text.replace_range(start..end, &all);
    }
    text
}

/// The lines between the braces of the outermost function that has `part` in them, if it can have a
/// second body. The text must be formatted by rustfmt, which ends a function with a brace at the
/// indentation of its first line.
fn body_around(text: &str, part: &str) -> Option<Range<usize>> {
    let begin = text.find(part)?;
    let mut at = 0;
    for line in text[..begin].split_inclusive('\n') {
        let start = at;
        at += line.len();
        let words = line.trim_start();
        let Some((qualifiers, _)) = words.split_once("fn ") else {
            continue;
        };
        let is_qualifier =
            |word: &str| word.starts_with("pub") || ["const", "async", "unsafe"].contains(&word);
        if !qualifiers.split_whitespace().all(is_qualifier) {
            continue;
        }
        let open = start + text[start..].find("{\n")? + 2;
        let signature = &text[start..open];
        // A declaration without a body, or a function on one line.
        if signature.contains(";\n") || signature.contains("}\n") {
            continue;
        }
        let indent = &line[..line.len() - words.len()];
        let close = open + text[open - 1..].find(&format!("\n{indent}}}\n"))?;
        if close <= begin {
            continue;
        }
        let is_inside = open <= begin && begin + part.len() <= close;
        // Two bodies would have two types, or be no constant.
        let has_one_body = signature.contains("-> impl") || qualifiers.contains("const");
        return (is_inside && !has_one_body).then_some(open..close);
    }
    None
}
