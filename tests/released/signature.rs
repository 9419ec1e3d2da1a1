//! Prints the types and signatures in rustdoc's JSON, much as Rust writes them.
//!
//! A type is its crate and its name, so it may move between private modules. Parameters have no
//! names.

use serde_json::Value;

/// The variant of an enum in JSON: its name and its content.
pub(crate) fn variant(value: &Value) -> (&str, &Value) {
    let tagged = value.as_object().and_then(|fields| fields.iter().next());
    tagged.map_or((text(value), &Value::Null), |(name, inner)| (name, inner))
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The items of an array. A field that a later rustdoc has renamed must not pass for an empty one.
pub(crate) fn items(value: &Value) -> &[Value] {
    let items = value.as_array();
    items.unwrap_or_else(|| panic!("rustdoc's JSON has changed: {value} is no array"))
}

pub(crate) fn flag(value: &Value) -> bool {
    let flag = value.as_bool();
    flag.unwrap_or_else(|| panic!("rustdoc's JSON has changed: {value} is no boolean"))
}

fn join(list: &Value, separator: &str, print: impl Fn(&Value) -> String) -> String {
    let printed = items(list).iter().map(print);
    let printed: Vec<String> = printed.filter(|it| !it.is_empty()).collect();
    printed.join(separator)
}

/// `inner` between two texts, or nothing if it is empty.
fn around(before: &str, inner: String, after: &str) -> String {
    if inner.is_empty() {
        inner
    } else {
        format!("{before}{inner}{after}")
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Printer<'a> {
    /// rustdoc's table of the paths of all items.
    pub(crate) paths: &'a Value,
    /// The type that `Self` stands for.
    pub(crate) own: &'a str,
}

impl Printer<'_> {
    pub(crate) fn name(self, id: &Value) -> Option<String> {
        let path = self.paths[id.to_string()]["path"].as_array()?;
        let (of, name) = (text(path.first()?), text(path.last()?));
        Some(match of {
            "core" | "alloc" | "std" if name != "Error" && name != "Result" => name.into(),
            "core" | "alloc" | "std" => format!("{}::{name}", text(&path[1])),
            _ => format!("{of}::{name}"),
        })
    }

    pub(crate) fn path(self, path: &Value) -> String {
        let name = self.name(&path["id"]);
        name.unwrap_or_else(|| text(&path["path"]).into()) + &self.arguments(&path["args"])
    }

    pub(crate) fn of_type(self, value: &Value) -> String {
        let (kind, it) = variant(value);
        let mutable = || if flag(&it["is_mutable"]) { "mut " } else { "" };
        let inner = || self.of_type(&it["type"]);
        match kind {
            "generic" if it == "Self" => self.own.into(),
            "generic" | "primitive" => text(it).into(),
            "resolved_path" => self.path(it),
            "tuple" => format!("({})", join(it, ", ", |it| self.of_type(it))),
            "slice" => format!("[{}]", self.of_type(it)),
            "array" => format!("[{}; {}]", inner(), text(&it["len"])),
            "raw_pointer" => format!("*{}{}", mutable(), inner()),
            "borrowed_ref" => {
                let lifetime = text(&it["lifetime"]).replace("'_", "");
                format!("&{}{}{}", around("", lifetime, " "), mutable(), inner())
            }
            "impl_trait" => format!("impl {}", self.bounds(it)),
            "dyn_trait" => {
                let traits = join(&it["traits"], " + ", |it| self.path(&it["trait"]));
                let lifetime = around(" + ", text(&it["lifetime"]).into(), "");
                format!("dyn {traits}{lifetime}")
            }
            "function_pointer" => format!("fn{}", self.signature(&it["sig"])),
            "qualified_path" => {
                let (of, arguments) = (self.of_type(&it["self_type"]), self.arguments(&it["args"]));
                format!("{of}::{}{arguments}", text(&it["name"]))
            }
            _ => panic!("unknown kind of type: {value}"),
        }
    }

    fn arguments(self, arguments: &Value) -> String {
        let argument = |argument: &Value| match variant(argument) {
            ("type", it) => self.of_type(it),
            ("lifetime", it) => text(it).replace("'_", ""),
            (_, it) => text(&it["expr"]).into(),
        };
        let constraint = |it: &Value| match variant(&it["binding"]) {
            ("equality", term) => format!("{} = {}", text(&it["name"]), argument(term)),
            (_, bounds) => format!("{}: {}", text(&it["name"]), self.bounds(bounds)),
        };
        match variant(arguments) {
            ("angle_bracketed", it) => {
                let both = [
                    join(&it["args"], ", ", argument),
                    join(&it["constraints"], ", ", constraint),
                ];
                let both: Vec<String> = both.into_iter().filter(|it| !it.is_empty()).collect();
                around("<", both.join(", "), ">")
            }
            ("parenthesized", it) => {
                let inputs = join(&it["inputs"], ", ", |it| self.of_type(it));
                format!("({inputs}){}", self.output(&it["output"]))
            }
            _ if arguments.is_null() => String::new(),
            _ => panic!("unknown kind of arguments: {arguments}"),
        }
    }

    pub(crate) fn bounds(self, bounds: &Value) -> String {
        join(bounds, " + ", |bound| match variant(bound) {
            ("trait_bound", it) if it["modifier"] == "maybe" => {
                format!("?{}", self.path(&it["trait"]))
            }
            ("trait_bound", it) => self.path(&it["trait"]),
            ("outlives", it) => text(it).into(),
            ("use", it) => format!("use<{}>", join(it, ", ", |it| text(variant(it).1).into())),
            _ => panic!("unknown kind of bound: {bound}"),
        })
    }

    /// The parameters with their bounds, and the `where` clause.
    pub(crate) fn generics(self, generics: &Value) -> String {
        let parameters = join(&generics["params"], ", ", |parameter| {
            let name = text(&parameter["name"]);
            match variant(&parameter["kind"]) {
                ("type", it) if flag(&it["is_synthetic"]) => String::new(),
                ("type", it) => {
                    let default = it["default"].is_null();
                    let default = (!default).then(|| self.of_type(&it["default"]));
                    let bounds = around(": ", self.bounds(&it["bounds"]), "");
                    let default = around(" = ", default.unwrap_or_default(), "");
                    format!("{name}{bounds}{default}")
                }
                _ => name.into(),
            }
        });
        let clauses = join(
            &generics["where_predicates"],
            ", ",
            |clause| match variant(clause) {
                ("bound_predicate", it) => {
                    let bounds = self.bounds(&it["bounds"]);
                    format!("{}: {bounds}", self.of_type(&it["type"]))
                }
                (_, it) => it.to_string(),
            },
        );
        around("<", parameters, ">") + &around(" where ", clauses, " ")
    }

    pub(crate) fn signature(self, signature: &Value) -> String {
        let inputs = join(&signature["inputs"], ", ", |input| {
            let receiver = if input[0] == "self" { "self: " } else { "" };
            format!("{receiver}{}", self.of_type(&input[1]))
        });
        format!("({inputs}){}", self.output(&signature["output"]))
    }

    fn output(self, output: &Value) -> String {
        if output.is_null() {
            String::new()
        } else {
            format!(" -> {}", self.of_type(output))
        }
    }
}
