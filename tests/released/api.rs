//! The public API of the published crates, from rustdoc's JSON: `api.txt` of each release.
//!
//! It has every path with its signature or type, the traits that each type implements, what a
//! struct literal, a `match` or the implementation of a trait needs, and the features. A release
//! promises only what its documentation shows. A later build may hide such an item, and still has
//! to keep it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::promises::{self, DEMANDS, Lines};
use crate::release::{Release, from_script, root, run};
use crate::signature::{Printer, flag, items, text, variant};

/// The crates beneath `ringraft` and those of the servers, whose items are public mostly for the
/// sake of other crates of this workspace.
const INNER: [&str; 8] = [
    "ringbuf",
    "storage",
    "net",
    "common",
    "monitoring",
    "counter",
    "zookeeper",
    "nacos",
];
/// The first words after the path of an item.
const ITEMS: [&str; 10] = [
    "module", "struct", "enum", "trait", "fn", "async", "type", "const", "static", "macro",
];

/// Traits that stable Rust cannot name.
const UNSTABLE: [&str; 4] = [
    "Freeze",
    "UnsafeUnpin",
    "StructuralPartialEq",
    "TrivialClone",
];

#[test]
#[ignore = "tests/released/run api"]
fn is_kept() {
    let now = of_workspace(root(), "shown");
    // A type that only a hidden path names is "unnamed" in the first list, so both count.
    let usable = &now | &of_workspace(root(), "all");
    let mut ever = Lines::new();
    for release in Release::all().into_iter().filter(|one| one.is_whole) {
        let released = promises::read(release, "api.txt");
        promises::assert_kept(release, &released, &usable);
        println!("{}: all {} lines hold", release.commit, released.len());
        ever.extend(released);
    }
    let mut shown = newly_shown(&ever, &now);
    shown.retain(|path| !include_str!("for_users").lines().any(|line| line == *path));
    assert!(
        shown.is_empty(),
        "give these #[doc(hidden)], or list them in tests/released/for_users:\n{}",
        Vec::from_iter(shown).join("\n")
    );
}

/// The items of the [`INNER`] crates that the documentation shows now, and showed in no release.
/// What is inside such an item is left out, as are fields, variants and implementations of traits.
fn newly_shown<'a>(released: &Lines, now: &'a Lines) -> BTreeSet<&'a str> {
    fn path(line: &str) -> Option<&str> {
        let (path, what) = line.split_once(": ")?;
        let is_inner = INNER.contains(&path.split("::").next()?);
        let kind = what.split([' ', '(', '<']).next()?;
        (is_inner && ITEMS.contains(&kind) && !path.contains('.')).then_some(path)
    }
    let known: BTreeSet<&str> = released.iter().filter_map(|line| path(line)).collect();
    let paths = now.iter().filter_map(|line| path(line));
    let new: BTreeSet<&str> = paths.filter(|path| !known.contains(path)).collect();
    let is_inside = |path: &str| {
        let mut outer = path.match_indices([':', '<']);
        outer.any(|(at, _)| new.contains(&path[..at]))
    };
    new.iter().copied().filter(|it| !is_inside(it)).collect()
}

#[test]
fn a_new_item_of_an_inner_crate_is_noticed() {
    let lines = |text: &str| text.lines().map(|it| it.trim().to_owned()).collect();
    let released = lines("storage::Log: struct\nstorage::Log::old: fn()");
    let now = lines(
        "storage::Log: struct
         storage::Log: impl Clone for storage::Log
         storage::Log.field: fn()
         storage::Log::old: fn(u8)
         storage::Log::new: fn()
         net::Kind: enum<T>
         net::Kind<T>::of: fn()
         nacos::serve: fn()
         ringraft::Node::new: fn()",
    );
    let expected = BTreeSet::from(["nacos::serve", "net::Kind", "storage::Log::new"]);
    assert_eq!(newly_shown(&released, &now), expected);
}

#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let release = Release::chosen();
    if release.is_whole {
        let lines = of_workspace(Path::new(&from_script("RELEASED_SOURCE")), "shown");
        promises::record(release, "api.txt", &lines);
    }
}

/// `view` is a folder that the script has filled: `shown`, or `all` with the hidden items too.
fn of_workspace(source: &Path, view: &str) -> Lines {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&run(cargo.current_dir(source))).expect("JSON");
    let mut lines = Lines::new();
    let packages = items(&metadata["packages"]).iter();
    for package in packages.filter(|package| package["publish"].is_null()) {
        let name = text(&package["name"]);
        for (feature, enables) in package["features"].as_object().expect("the features") {
            lines.insert(format!("{name}: feature {feature}"));
            for default in items(enables).iter().filter(|_| feature == "default") {
                lines.insert(format!("{name}: default feature {}", text(default)));
            }
        }
        let targets = items(&package["targets"]).iter();
        for library in targets.filter(|target| target["kind"][0] == "lib") {
            let library = text(&library["name"]);
            lines.insert(format!("{name}: library {library}"));
            let json = format!("{}/{view}/{library}.json", from_script("RELEASED_RUSTDOC"));
            lines.extend(of_crate(Path::new(&json)));
        }
    }
    lines
}

fn of_crate(json: &Path) -> Lines {
    let bytes = fs::read(json).unwrap_or_else(|error| panic!("{}: {error}", json.display()));
    let json: Value = serde_json::from_slice(&bytes).expect("JSON");
    let mut walk = Walk {
        json: &json,
        lines: Lines::new(),
        seen: BTreeSet::new(),
    };
    let top = walk.get(&json["root"]);
    walk.add(top, text(&top["name"]), &[]);
    // Types without a public path, which a user gets from functions.
    for item in json["index"].as_object().expect("the items").values() {
        let is_type = ["struct", "enum", "trait"].contains(&variant(&item["inner"]).0);
        if is_type && item["crate_id"] == 0 && !walk.seen.contains(&item["id"].to_string()) {
            let name = walk.printer("").name(&item["id"]).expect("a path");
            walk.add(item, &format!("(unnamed) {name}"), &[]);
        }
    }
    walk.lines
}

struct Walk<'a> {
    json: &'a Value,
    lines: Lines,
    seen: BTreeSet<String>,
}

/// The features that an item needs, besides those of the items around it.
fn features<'a>(item: &'a Value, outer: &[&'a str]) -> Vec<&'a str> {
    let conditions = items(&item["attrs"]).iter().map(|it| text(&it["other"]));
    let named = conditions.flat_map(|it| it.split("\"feature\", value: Some(\"").skip(1));
    let named = named.filter_map(|rest| rest.split('"').next());
    outer.iter().copied().chain(named).collect()
}

fn is_exhaustive(item: &Value) -> bool {
    !items(&item["attrs"]).contains(&"non_exhaustive".into())
}

impl<'a> Walk<'a> {
    fn get(&self, id: &Value) -> &'a Value {
        &self.json["index"][id.to_string()]
    }

    fn all(&self, ids: &Value) -> Vec<&'a Value> {
        items(ids).iter().map(|id| self.get(id)).collect()
    }

    fn printer<'b>(&self, own: &'b str) -> Printer<'b>
    where
        'a: 'b,
    {
        let paths = &self.json["paths"];
        Printer { paths, own }
    }

    fn offer<T: AsRef<str>>(&mut self, offer: String, demands: impl IntoIterator<Item = T>) {
        let demands = demands.into_iter();
        let demands = demands.map(|demand| format!("{offer}{DEMANDS}{}", demand.as_ref()));
        self.lines.extend(demands);
        self.lines.insert(offer);
    }

    fn add(&mut self, item: &'a Value, path: &str, outer: &[&'a str]) {
        self.seen.insert(item["id"].to_string());
        let (features, print) = (features(item, outer), self.printer("Self"));
        let (kind, it) = variant(&item["inner"]);
        let what = match kind {
            "module" => {
                self.add_module(it, path, &features);
                kind.to_owned()
            }
            "struct" => {
                self.add_fields(item, &it["kind"], path);
                self.add_impls(&it["impls"], path, &features);
                format!("struct{}", print.generics(&it["generics"]))
            }
            "enum" => {
                self.add_variants(item, it, path);
                self.add_impls(&it["impls"], path, &features);
                format!("enum{}", print.generics(&it["generics"]))
            }
            "trait" => {
                self.add_trait(it, path, &features);
                let bounds = print.bounds(&it["bounds"]);
                format!("trait{} [{bounds}]", print.generics(&it["generics"]))
            }
            _ => return self.add_leaf(item, path, print, outer),
        };
        self.offer(format!("{path}: {what}"), needs(&features));
    }

    fn add_module(&mut self, module: &Value, path: &str, outer: &[&'a str]) {
        for item in self.all(&module["items"]) {
            let ("use", import) = variant(&item["inner"]) else {
                self.add(item, &format!("{path}::{}", text(&item["name"])), outer);
                continue;
            };
            let (target, features) = (self.get(&import["id"]), features(item, outer));
            let named = format!("{path}::{}", text(&import["name"]));
            if target["crate_id"] != 0 {
                let source = self.printer("").name(&import["id"]);
                let source = source.unwrap_or_else(|| text(&import["source"]).into());
                self.offer(format!("{named}: is {source}"), needs(&features));
            } else if flag(&import["is_glob"]) {
                self.add_module(&target["inner"]["module"], path, &features);
            } else {
                self.add(target, &named, &features);
            }
        }
    }

    /// Adds an item that has no others in it.
    fn add_leaf(&mut self, item: &'a Value, path: &str, print: Printer<'_>, outer: &[&'a str]) {
        let (kind, it) = variant(&item["inner"]);
        let mut demands = needs(&features(item, outer));
        let what = match kind {
            "function" => {
                let header = &it["header"];
                if flag(&header["is_const"]) {
                    self.lines.insert(format!("{path}: is const"));
                }
                demands.extend(flag(&header["is_unsafe"]).then(|| "unsafe".into()));
                let kind = if flag(&header["is_async"]) {
                    "async fn"
                } else {
                    "fn"
                };
                let generics = print.generics(&it["generics"]);
                format!("{kind}{generics}{}", print.signature(&it["sig"]))
            }
            "assoc_type" if it["type"].is_null() => format!("type {}", print.bounds(&it["bounds"])),
            "type_alias" | "assoc_type" => {
                let generics = print.generics(&it["generics"]);
                format!("type{generics} = {}", print.of_type(&it["type"]))
            }
            "constant" | "assoc_const" => format!("const {}", print.of_type(&it["type"])),
            "static" => format!("static {}", print.of_type(&it["type"])),
            "macro" => kind.into(),
            _ => panic!("{path}: unknown kind of item, {kind}"),
        };
        self.offer(format!("{path}: {what}"), demands);
    }

    /// Adds the fields of a struct or a variant.
    fn add_fields(&mut self, item: &Value, shape: &Value, path: &str) {
        let (fields, is_whole, shape) = match variant(shape) {
            ("tuple", ids) => {
                let is_whole = !items(ids).contains(&Value::Null);
                (self.all(ids), is_whole, "tuple")
            }
            (unit, Value::Null) if ["unit", "plain"].contains(&unit) => (Vec::new(), true, "unit"),
            (_, it) => {
                let is_whole = !flag(&it["has_stripped_fields"]);
                (self.all(&it["fields"]), is_whole, "struct")
            }
        };
        for field in fields.iter().filter(|field| !field.is_null()) {
            let of_type = self
                .printer("Self")
                .of_type(&field["inner"]["struct_field"]);
            let name = text(&field["name"]);
            self.lines.insert(format!("{path}.{name}: {of_type}"));
        }
        if is_whole && is_exhaustive(item) {
            let names = fields.iter().map(|field| text(&field["name"]));
            self.offer(format!("{path}: {shape} literal"), names);
        }
    }

    fn add_variants(&mut self, item: &Value, inner: &Value, path: &str) {
        let variants = self.all(&inner["variants"]);
        let is_plain = |it: &&Value| it["inner"]["variant"]["kind"] == "plain";
        let (is_number, mut number) = (variants.iter().all(is_plain), 0);
        for one in &variants {
            let it = &one["inner"]["variant"];
            let path = format!("{path}::{}", text(&one["name"]));
            self.add_fields(one, &it["kind"], &path);
            self.offer(format!("{path}: variant"), needs(&features(one, &[])));
            if is_number {
                number = text(&it["discriminant"]["value"]).parse().unwrap_or(number);
                self.lines.insert(format!("{path}: casts to {number}"));
                number += 1_i128;
            }
        }
        if is_exhaustive(item) && !flag(&inner["has_stripped_variants"]) {
            let names = variants.iter().map(|one| text(&one["name"]));
            self.offer(format!("{path}: exhaustive match"), names);
        }
    }

    fn add_trait(&mut self, inner: &Value, path: &str, features: &[&'a str]) {
        let mut required = Vec::from_iter(flag(&inner["is_unsafe"]).then_some("unsafe"));
        for item in self.all(&inner["items"]) {
            let name = text(&item["name"]);
            self.add(item, &format!("{path}::{name}"), features);
            let has_default = match variant(&item["inner"]) {
                ("function", it) => flag(&it["has_body"]),
                ("assoc_const", it) => !it["value"].is_null(),
                (_, it) => !it["type"].is_null(),
            };
            required.extend((!has_default).then_some(name));
        }
        self.offer(format!("{path}: can be implemented"), required);
        if flag(&inner["is_dyn_compatible"]) {
            self.lines.insert(format!("{path}: is dyn compatible"));
        }
        self.add_impls(&inner["implementations"], path, features);
    }

    fn add_impls(&mut self, ids: &Value, path: &str, outer: &[&'a str]) {
        for item in self.all(ids) {
            let it = &item["inner"]["impl"];
            if !it["blanket_impl"].is_null() || flag(&it["is_negative"]) {
                continue;
            }
            let (own, features) = (self.printer("").of_type(&it["for"]), features(item, outer));
            let print = self.printer(&own);
            let generics = print.generics(&it["generics"]);
            let members = self.all(&it["items"]).into_iter();
            if it["trait"].is_null() {
                for member in members {
                    let path = format!("{path}{}::{}", generics.trim_end(), text(&member["name"]));
                    self.add_leaf(member, &path, print, &features);
                }
                continue;
            }
            let name = print.path(&it["trait"]);
            if UNSTABLE.contains(&name.as_str()) {
                continue;
            }
            // The conditions of an auto trait name the types of private fields.
            let generics = if flag(&it["is_synthetic"]) {
                ""
            } else {
                &generics
            };
            let header = format!("{path}: impl{generics} {name} for {own}");
            for member in members.filter(|it| variant(&it["inner"]).0 == "assoc_type") {
                let path = format!("{header}: {}", text(&member["name"]));
                self.add_leaf(member, &path, print, &features);
            }
            self.offer(header, needs(&features));
        }
    }
}

fn needs(features: &[&str]) -> Vec<String> {
    features.iter().map(|it| format!("feature {it}")).collect()
}

/// An item of a release, what it becomes, and the beginning of the finding; empty if the change is
/// compatible.
#[rustfmt::skip]
const CHANGES: &[(&str, &str, &str)] = &[
    ("pub fn a() {}", "", "gone: x::a: fn"),
    ("pub fn b(_: u32) {}", "pub fn b(_: u64) {}", "gone: x::b: fn(u32)"),
    ("pub fn c() -> Option<u8> { None }", "pub fn c() -> Option<i8> { None }", "gone: x::c"),
    ("pub fn d<T>() {}", "pub fn d<T: Send>() {}", "gone: x::d"),
    ("pub const fn e() {}", "pub fn e() {}", "gone: x::e: is const"),
    ("pub fn f() {}", "pub unsafe fn f() {}", "new demand: x::f"),
    ("pub fn g() {}", "#[cfg(feature = \"on\")] pub fn g() {}", "new demand: x::g"),
    ("pub fn h() {}", "#[doc(hidden)] pub fn h(_: u8) {}", "gone: x::h"),
    ("pub fn i() {}", "pub mod n { pub fn i() {} }", "gone: x::i"),
    ("pub trait N {}", "pub trait N { #[doc(hidden)] fn a(&self); }", "new demand: x::N"),
    ("pub struct A { pub a: u8 }", "pub struct A { pub a: u8, pub b: u8 }", "new demand: x::A"),
    ("pub struct B { pub a: u8 }", "pub struct B { pub a: u8, b: u8 }", "gone: x::B: struct literal"),
    ("pub struct C(pub u8);", "pub struct C(pub u16);", "gone: x::C.0"),
    ("pub struct D(u8);", "pub struct D(std::cell::Cell<u8>);", "gone: x::D: impl Sync"),
    ("#[derive(Clone)] pub struct E;", "pub struct E;", "gone: x::E: impl Clone"),
    ("pub struct F; impl F { pub fn a(&self) {} }", "pub struct F; impl F { pub fn a(&mut self) {} }", "gone: x::F::a"),
    ("pub enum G { A }", "pub enum G { A, B }", "new demand: x::G"),
    ("pub enum H { A }", "#[non_exhaustive] pub enum H { A }", "gone: x::H: exhaustive"),
    ("#[non_exhaustive] pub enum I { A { a: u8 } }", "#[non_exhaustive] pub enum I { A { a: u8, b: u8 } }", "new demand: x::I::A"),
    ("pub trait J {}", "pub trait J { fn a(&self); }", "new demand: x::J"),
    ("pub trait K {}", "pub trait K { fn a() {} }", "gone: x::K: is dyn"),
    ("pub trait L {}", "pub trait L: Send {}", "gone: x::L: trait"),
    ("pub struct M; pub fn m(_: M) {}", "mod m { pub struct M; } pub fn m(_: m::M) {}", "gone: x::M: struct"),
    ("pub use std::fs::File;", "", "gone: x::File"),
    ("#[doc(hidden)] pub fn t() {}", "", ""),
    ("pub struct U; impl U { pub fn a() {} }", "pub struct U; #[doc(hidden)] impl U { pub fn a() {} }", ""),
    ("pub struct V;", "pub mod v { pub struct V; } #[doc(hidden)] pub use v::V;", ""),
    ("", "pub fn z(_: u8) {}", ""),
    ("pub fn y(a: u8) {}", "pub const fn y(b: u8) {}", ""),
    ("#[non_exhaustive] pub enum Z { A }", "#[non_exhaustive] pub enum Z { A, B }", ""),
    ("pub struct Y { a: u8 }", "pub struct Y { a: u16, pub b: u8 }", ""),
    ("pub trait X { fn a(&self); }", "pub trait X { fn a(&self) {} fn b(&self) {} }", ""),
    ("pub struct W; pub fn w(_: W) {}", "mod w { pub struct W; } pub use w::W; pub fn w(_: W) {}", ""),
];

#[test]
fn the_comparison_finds_breaking_changes_and_no_others() {
    let view = |source: &[&str], flags: &[&str]| {
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::write(dir.path().join("x.rs"), source.join("\n")).expect("written");
        run(Command::new(root().join("tests/released/rustdoc"))
            .args(["x.rs", "--edition=2024", "--cfg=feature=\"on\"", "-o."])
            .args(["-Zunstable-options", "--output-format=json"])
            .args(flags)
            .current_dir(&dir));
        of_crate(&dir.path().join("x.json"))
    };
    let api =
        |source: Vec<&str>| &view(&source, &[]) | &view(&source, &["--document-hidden-items"]);
    let released = view(&Vec::from_iter(CHANGES.iter().map(|change| change.0)), &[]);
    let all_changed = api(CHANGES.iter().map(|change| change.1).collect());
    let broken = promises::broken(&released, &all_changed);
    for (_, _, finding) in CHANGES {
        let is_found = broken.iter().any(|line| line.starts_with(finding));
        assert!(is_found, "{finding} is not in {broken:#?}");
    }
    let compatible = CHANGES
        .iter()
        .map(|it| if it.2.is_empty() { it.1 } else { it.0 });
    let broken = promises::broken(&released, &api(compatible.collect()));
    assert!(broken.is_empty(), "{broken:#?}");
}
