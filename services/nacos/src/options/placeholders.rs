//! Spring's placeholders in values: `${NAME}` and `${NAME:default}`.

/// The most placeholders that one value may lead to. Options that refer to each other lead to more.
const MAX_PLACEHOLDERS: usize = 100;

/// Finds the value of a variable or an option.
type Find<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Replaces each placeholder with the value of its name, or else with its default.
///
/// # Errors
/// The rest of a sentence that begins with the name of the option.
pub(super) fn resolve(value: &str, find: Find<'_>) -> Result<String, String> {
    Resolver { find, count: 0 }.resolve(value)
}

struct Resolver<'a> {
    find: Find<'a>,
    count: usize,
}

impl Resolver<'_> {
    fn resolve(&mut self, mut rest: &str) -> Result<String, String> {
        let mut resolved = String::new();
        while let Some((before, after)) = rest.split_once("${") {
            self.count += 1;
            if self.count > MAX_PLACEHOLDERS {
                return Err("has placeholders that refer to each other. Write its value".into());
            }
            let end = closing_brace(after).ok_or("has a placeholder that has no }. Add it")?;
            resolved.push_str(before);
            resolved.push_str(&self.value_of(&after[..end])?);
            rest = &after[end + 1..];
        }
        Ok(resolved + rest)
    }

    fn value_of(&mut self, placeholder: &str) -> Result<String, String> {
        let (name, default) = match placeholder.split_once(':') {
            Some((name, default)) => (name, Some(default)),
            None => (placeholder, None),
        };
        match (self.find)(name).as_deref().or(default) {
            Some(value) => self.resolve(value),
            None => Err(format!(
                "needs {name}, which is not set. Set that variable, or write ${{{name}:default}}"
            )),
        }
    }
}

/// The position of the brace that ends the placeholder with which the text begins.
fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1_usize;
    text.find(|char| {
        depth = match char {
            '{' => depth + 1,
            '}' => depth - 1,
            _ => depth,
        };
        depth == 0
    })
}
