//! Controls a headless Chromium browser over a pipe, with the Chrome DevTools Protocol. This module
//! knows nothing of the web pages under test.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::fault::process::signal;

/// A browser with one page.
pub struct Browser {
    process: Child,
    commands: ChildStdin,
    responses: BufReader<ChildStdout>,
    sent: u64,
    page: String,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Starts the browser with an empty page.
    ///
    /// # Errors
    /// If this machine has no `chromium`.
    pub fn start() -> Result<Browser> {
        let profile = tempfile::tempdir()?;
        // Chromium reads commands from file descriptor 3 and writes responses to descriptor 4; the
        // shell connects both to pipes of this process. `timeout` ends Chromium after five minutes,
        // so that a hanging page cannot block the test for ever.
        let mut command = Command::new("sh");
        command.args([
            "-c",
            "exec timeout 300 chromium \"$@\" 3<&0 4>&1 </dev/null >/dev/null",
            "chromium",
        ]);
        command.args(["--headless", "--remote-debugging-pipe", "--disable-gpu", "--no-first-run"]);
        command.args([
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
        ]);
        // Ignore certificate errors, because the browser does not know the certificate authority of
        // a test cluster.
        command.args(["--hide-scrollbars", "--ignore-certificate-errors"]);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        // The browser refuses to run as root with its sandbox.
        if std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0) {
            command.arg("--no-sandbox");
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn()?;
        let (commands, responses) = (process.stdin.take(), process.stdout.take());
        let (commands, responses) = commands.zip(responses).context("the pipes")?;
        let responses = BufReader::new(responses);
        let mut browser = Browser {
            process,
            commands,
            responses,
            sent: 0,
            page: String::new(),
            _profile: profile,
        };
        let target = browser.call("Target.createTarget", &json!({"url": "about:blank"}))?;
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let session = browser.call("Target.attachToTarget", &attach)?;
        browser.page = session["sessionId"].as_str().context("a session")?.to_owned();
        browser.size(1200, 860)?;
        Ok(browser)
    }

    /// Sends a command and returns its result.
    fn call(&mut self, method: &str, parameters: &Value) -> Result<Value> {
        self.sent += 1;
        let mut command = json!({"id": self.sent, "method": method, "params": parameters});
        if !self.page.is_empty() {
            command["sessionId"] = json!(self.page);
        }
        self.commands.write_all(format!("{command}\0").as_bytes())?;
        loop {
            let mut response = Vec::new();
            self.responses.read_until(0, &mut response)?;
            ensure!(response.pop() == Some(0), "the browser has ended");
            let response: Value = serde_json::from_slice(&response)?;
            if response["id"] == self.sent {
                ensure!(response["error"].is_null(), "{method}: {}", response["error"]);
                return Ok(response["result"].clone());
            }
        }
    }

    /// Navigates to a URL. Does not wait until the page has loaded.
    ///
    /// # Errors
    /// If the browser has ended.
    pub fn open(&mut self, address: &str) -> Result<()> {
        // Does not wait for a load event: if only the fragment of the URL changes, the browser
        // loads nothing.
        self.call("Page.navigate", &json!({"url": address})).map(drop)
    }

    /// Evaluates a JavaScript expression in the page.
    ///
    /// # Errors
    /// If the expression throws an exception.
    pub fn value(&mut self, expression: &str) -> Result<Value> {
        let parameters =
            json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let result = self.call("Runtime.evaluate", &parameters)?;
        ensure!(
            result["exceptionDetails"].is_null(),
            "{expression}: {}",
            result["exceptionDetails"]
        );
        Ok(result["result"]["value"].clone())
    }

    /// Waits until an expression in the page is true, and returns its value.
    ///
    /// # Errors
    /// If the expression is not true within [`TIMEOUT`]. The error has the text of the page.
    pub fn wait(&mut self, expression: &str) -> Result<Value> {
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            // While a page loads, it may have no elements yet.
            let value = self.value(expression).unwrap_or_default();
            if !matches!(value, Value::Null | Value::Bool(false)) && value != "" {
                return Ok(value);
            }
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        let text = self.value("document.body.innerText")?;
        bail!("never true: {expression}\n{}", text.as_str().unwrap_or_default())
    }

    /// Waits for an element that is shown, and clicks on it as a user does.
    ///
    /// # Errors
    /// If no such element appears, or another element covers it.
    pub fn click(&mut self, selector: &str) -> Result<()> {
        let found = format!("document.querySelector({})", json!(selector));
        self.wait(&format!("{found}?.checkVisibility() ?? false"))?;
        let place = self.value(&format!(
            "(() => {{ const one = {found}; one.scrollIntoView({{block: 'center'}}); const box = one.getBoundingClientRect();\
             const [x, y] = [box.x + box.width / 2, box.y + box.height / 2]; return one.contains(document.elementFromPoint(x, y)) && [x, y]; }})()"
        ))?;
        ensure!(place.is_array(), "{selector} is covered by another element");
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({"type": kind, "x": place[0], "y": place[1], "button": "left", "clickCount": 1});
            self.call("Input.dispatchMouseEvent", &event)?;
        }
        Ok(())
    }

    /// Types a text into the element with the focus.
    ///
    /// # Errors
    /// If the browser has ended.
    pub fn type_text(&mut self, text: &str) -> Result<()> {
        self.call("Input.insertText", &json!({"text": text})).map(drop)
    }

    /// Presses and releases Enter.
    ///
    /// # Errors
    /// If the browser has ended.
    pub fn press_enter(&mut self) -> Result<()> {
        for kind in ["keyDown", "keyUp"] {
            let event = json!({"type": kind, "key": "Enter", "code": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"});
            self.call("Input.dispatchKeyEvent", &event)?;
        }
        Ok(())
    }

    /// Sets the size of the window.
    ///
    /// # Errors
    /// If the browser has ended.
    pub fn size(&mut self, width: u32, height: u32) -> Result<()> {
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", &size).map(drop)
    }

    /// Chooses dark or light colours, as the settings of a user's system do.
    ///
    /// # Errors
    /// If the browser has ended.
    pub fn colours(&mut self, scheme: &str) -> Result<()> {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.call("Emulation.setEmulatedMedia", &features).map(drop)
    }

    /// Writes a screenshot of the page to a PNG file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn picture(&mut self, file: &Path) -> Result<()> {
        let result = self.call("Page.captureScreenshot", &json!({"format": "png"}))?;
        let text = result["data"].as_str().context("a picture")?;
        Ok(std::fs::write(file, BASE64_STANDARD.decode(text)?)?)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The child process is the `timeout` command, which forwards SIGTERM to the browser. Ignore
        // errors: the browser may have exited already.
        let _ = signal(self.process.id(), "TERM");
        let _ = self.process.wait();
    }
}
