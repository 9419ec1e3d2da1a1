//! A driver for headless Chromium, which takes commands through a pipe (Chrome DevTools Protocol).

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_support::processes::DEADLINE;
use test_support::skip::skip;

/// An exit code of the shell.
const COMMAND_NOT_FOUND: i32 = 127;

pub(crate) struct Browser {
    process: Child,
    commands: Option<ChildStdin>,
    messages: Receiver<Value>,
    session: Option<String>,
    last: u64,
    /// Exceptions of the page, and what it was not allowed to do.
    pub(crate) errors: Vec<Value>,
    _profile: tempfile::TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        drop(self.commands.take()); // It ends with its pipe.
        let _ = self.process.wait();
    }
}

impl Browser {
    /// Opens a page. Where no Chromium starts, it skips the test and returns `None`.
    pub(crate) fn open(url: &str) -> Option<Self> {
        Self::open_in("en-US", url)
    }

    /// Like `open`, for a user with this language.
    pub(crate) fn open_in(language: &str, url: &str) -> Option<Self> {
        let profile = tempfile::tempdir().expect("a directory");
        // It reads commands from the descriptor 3 and writes messages to 4. Its sandbox does not
        // work for root.
        let script = "exec chromium --headless --disable-gpu --disable-quic --no-first-run \
                      $([ $(id -u) = 0 ] && echo --no-sandbox) \
                      --disable-background-networking --disable-component-update --disable-sync --no-proxy-server \
                      --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' \
                      --remote-debugging-pipe --user-data-dir=\"$0\" 3<&0 4>&1 </dev/null >/dev/null 2>&1";
        let mut process = Command::new("sh")
            .args(["-c", script])
            .arg(profile.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("a shell");
        let commands = process.stdin.take();
        let output = process.stdout.take().expect("it is piped");
        let (sender, messages) = channel();
        std::thread::spawn(move || {
            for message in BufReader::new(output).split(0) {
                let message = message.ok().map(|text| serde_json::from_slice(&text));
                let Some(Ok(message)) = message else { return };
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let mut browser = Self {
            process,
            commands,
            messages,
            session: None,
            last: 0,
            errors: Vec::new(),
            _profile: profile,
        };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let Some(target) = target else {
            drop(browser.commands.take());
            match browser.process.wait().expect("a child") {
                end if end.code() == Some(COMMAND_NOT_FOUND) => skip("there is no Chromium"),
                end => skip(format!("Chromium is installed, but does not start ({end})")),
            }
            return None;
        };
        browser.load(&target, language, url);
        Some(browser)
    }

    /// Loads a page in a new tab, and sends the later commands there.
    fn load(&mut self, target: &Value, language: &str, url: &str) {
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let session = self.must("Target.attachToTarget", attach);
        self.session = session["sessionId"].as_str().map(str::to_owned);
        let agent = json!({ "userAgent": "test", "acceptLanguage": language });
        self.must("Runtime.enable", json!({}));
        self.must("Log.enable", json!({}));
        self.must("Emulation.setUserAgentOverride", agent);
        self.must("Page.navigate", json!({ "url": url }));
    }

    /// Works on the same address in a second tab, in English, and returns to the first.
    pub(crate) fn in_another_tab(&mut self, work: impl FnOnce(&mut Self)) {
        let url = self.value("location.href");
        let first = self.session.take();
        let target = self.must("Target.createTarget", json!({ "url": "about:blank" }));
        self.load(&target, "en-US", url.as_str().expect("an address"));
        work(self);
        self.session = None;
        self.must("Target.closeTarget", target);
        self.session = first;
        self.must("Page.bringToFront", json!({}));
    }

    pub(crate) fn resize(&mut self, width: u32, height: u32) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.must("Emulation.setDeviceMetricsOverride", size);
    }

    fn must(&mut self, method: &str, parameters: Value) -> Value {
        self.call(method, parameters).expect("Chromium answers")
    }

    fn value(&mut self, expression: &str) -> Value {
        let script = json!({ "expression": expression, "returnByValue": true });
        self.must("Runtime.evaluate", script)["result"]["value"].take()
    }

    /// Sends a command and awaits its result. `None` if the browser has ended.
    fn call(&mut self, method: &str, parameters: Value) -> Option<Value> {
        self.last += 1;
        let mut command = json!({ "id": self.last, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            command["sessionId"] = json!(session);
        }
        let commands = self.commands.as_mut()?;
        commands.write_all(format!("{command}\0").as_bytes()).ok()?;
        loop {
            let mut message = self.messages.recv_timeout(DEADLINE).ok()?;
            match message["method"].as_str() {
                Some("Runtime.exceptionThrown" | "Log.entryAdded") => self.errors.push(message),
                _ if message["id"] == self.last => return Some(message["result"].take()),
                _ => {}
            }
        }
    }

    /// Whether an expression is true in the page now. One that throws is not.
    pub(crate) fn is_true(&mut self, expression: &str) -> bool {
        let script = json!({ "expression": format!("Boolean({expression})") });
        let outcome = self.call("Runtime.evaluate", script);
        outcome.is_some_and(|it| it["result"]["value"] == true)
    }

    /// Waits until an expression is true in the page. It is asked from here: a page that may run no
    /// script has no timers.
    pub(crate) fn until(&mut self, expression: &str) {
        let end = Instant::now() + DEADLINE / 2;
        while !self.is_true(expression) {
            if Instant::now() >= end {
                let page = json!({ "expression": "document.body.innerText" });
                let page = self.call("Runtime.evaluate", page);
                panic!("never true: {expression}\n{page:#?}\n{:#?}", self.errors);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Clicks on the link or button with this text, as soon as there is one.
    pub(crate) fn click(&mut self, text: &str) {
        self.until(&format!(
            "[...document.querySelectorAll('a, button:enabled')].some((it) => it.innerText.trim() === {} && (it.click(), true))",
            json!(text)
        ));
    }

    /// Clicks twice with the mouse on the button with this text. Returns the text of the element
    /// that the second click has hit.
    pub(crate) fn double_click(&mut self, text: &str) -> Value {
        let button = format!(
            "[...document.querySelectorAll('button:enabled')].find((it) => it.innerText === {})",
            json!(text)
        );
        self.until(&format!(
            "({button}.scrollIntoView({{ block: 'nearest' }}), true)"
        ));
        let middle = "(({ x, y, width, height }) => ({ x: x + width / 2, y: y + height / 2 }))";
        let mut event = self.value(&format!("{middle}({button}.getBoundingClientRect())"));
        let target = format!(
            "document.elementFromPoint({}, {}).innerText",
            event["x"], event["y"]
        );
        let mut hit = Value::Null;
        event["button"] = json!("left");
        for count in [1, 2] {
            hit = self.value(&target);
            event["clickCount"] = json!(count);
            for kind in ["mousePressed", "mouseReleased"] {
                event["type"] = json!(kind);
                self.must("Input.dispatchMouseEvent", event.clone());
            }
        }
        hit
    }

    /// Types into the field with this name, in place of what it has.
    pub(crate) fn fill(&mut self, name: &str, text: &str) {
        let field = json!(format!("[name={name}]"));
        self.until(&format!(
            "document.querySelector({field}).focus() || document.activeElement.select() || true"
        ));
        self.type_text(text);
    }

    /// Types into what has the focus.
    pub(crate) fn type_text(&mut self, text: &str) {
        self.call("Input.insertText", json!({ "text": text }));
    }
}
