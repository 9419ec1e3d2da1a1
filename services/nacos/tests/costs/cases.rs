//! Reads `cases.txt`, which explains its form, and makes the inputs of a case.

use test_support::rng::Rng;

use crate::inputs::{generate, text};

const FORM: &str = "application/x-www-form-urlencoded";

#[derive(Clone, Default)]
pub(crate) struct Case {
    /// A method of HTTP, or `GRPC`.
    pub(crate) method: String,
    /// A path with its query string, or a type.
    pub(crate) target: String,
    pub(crate) is_for_every_user: bool,
    usual: String,
    varied: String,
}

pub(crate) struct Input {
    pub(crate) name: String,
    pub(crate) content_type: &'static str,
    pub(crate) body: Vec<u8>,
    /// The server has no reason to parse what was generated.
    pub(crate) is_text: bool,
}

pub(crate) fn read() -> Vec<Case> {
    let file = std::fs::read_to_string("tests/costs/cases.txt").expect("the cases");
    let (mut cases, mut group) = (Vec::new(), Case::default());
    for line in file.lines().filter(|line| !line.starts_with('#')) {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("", _) => group = Case::default(),
            ("usual", usual) => group.usual = usual.into(),
            ("vary", varied) => group.varied = varied.into(),
            ("for", "every user") => group.is_for_every_user = true,
            (methods, targets) => {
                for method in methods.split(',') {
                    cases.extend(targets.split(' ').map(|target| Case {
                        method: method.into(),
                        target: target.into(),
                        ..group.clone()
                    }));
                }
            }
        }
    }
    cases
}

impl Case {
    pub(crate) fn name(&self) -> String {
        let path = self.target.split('?').next().unwrap_or_default();
        format!("{} {path}", self.method)
    }

    /// Each varied parameter gets both sizes. Of the plain texts only one gets the second, which is
    /// beyond their common limit.
    pub(crate) fn inputs(&self, sizes: [usize; 2], rng: &mut Rng) -> Vec<Input> {
        let mut varied: Vec<_> = self.varied.split_whitespace().chain(["unknown"]).collect();
        rng.shuffle(&mut varied);
        let long_text = varied.iter().position(|it| !it.contains(':'));
        let mut inputs = Vec::new();
        for (at, varied) in varied.into_iter().enumerate() {
            let count = 1 + usize::from(varied.contains(':') || long_text == Some(at));
            inputs.extend(
                sizes[..count]
                    .iter()
                    .map(|size| self.input(varied, *size, rng)),
            );
        }
        inputs
    }

    fn input(&self, varied: &str, size: usize, rng: &mut Rng) -> Input {
        let (name, shape) = varied.split_once(':').unwrap_or((varied, "text"));
        let (is_text, is_grpc) = (shape == "text", self.method == "GRPC");
        let value = match (is_text, is_grpc) {
            (true, true) => serde_json::to_vec(&text(size, rng)).expect("a text"),
            (true, false) => text(size, rng).into(),
            (false, _) => generate(shape, size, rng),
        };
        let (content_type, body) = match name {
            "BODY" => ("application/octet-stream", value),
            "PARTS" => ("multipart/form-data; boundary=b", value),
            _ if is_grpc => ("", self.json(name, &value)),
            _ => (FORM, self.form(name, &value)),
        };
        Input {
            name: varied.into(),
            content_type,
            body,
            is_text,
        }
    }

    /// Only what has to be is escaped, so that the request is short.
    fn form(&self, name: &str, value: &[u8]) -> Vec<u8> {
        let others = self
            .usual
            .split('&')
            .filter(|it| it.split('=').next() != Some(name));
        let others: String = others.flat_map(|pair| [pair, "&"]).collect();
        let value = String::from_utf8_lossy(value)
            .replace('%', "%25")
            .replace('&', "%26");
        format!("{others}{name}={value}").into()
    }

    fn json(&self, path: &str, value: &[u8]) -> Vec<u8> {
        let mut json: serde_json::Value = self.usual.parse().expect("JSON");
        *path
            .split('.')
            .fold(&mut json, |json, name| &mut json[name]) = "VARIED".into();
        json.to_string()
            .replace("\"VARIED\"", &String::from_utf8_lossy(value))
            .into()
    }
}
