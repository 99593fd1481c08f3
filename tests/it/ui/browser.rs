//! A headless Chromium with one tab, driven over its DevTools protocol.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use futures::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tests::{KeyPair, eventually, skipped};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

/// The names of the browser in Debian and in other distributions.
const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
/// The width of the screen in pixels.
const WIDTH: u32 = 400;

/// A browser. It ends when this is dropped.
pub struct Browser {
    _process: tokio::process::Child,
    socket: Mutex<WebSocketStream<TcpStream>>,
    /// The session of the tab.
    session: Value,
    _home: tempfile::TempDir,
}

fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .any(|folder| folder.join(program).exists())
}

impl Browser {
    /// Starts a browser that shows this certificate to each server. `None`: a program is missing, and the test is skipped.
    pub async fn start(certificate: Option<&KeyPair>) -> Result<Option<Self>> {
        let Some(program) = BROWSERS.into_iter().find(|program| is_installed(program)) else {
            skipped("/ui in a browser", "chromium is not installed");
            return Ok(None);
        };
        let home = tempfile::tempdir()?;
        let profile = home.path().join("profile");
        if let Some(certificate) = certificate {
            if !["pk12util", "certutil", "openssl"].into_iter().all(is_installed) {
                skipped("/ui with a certificate", "openssl or the tools of NSS are not installed");
                return Ok(None);
            }
            install(certificate, home.path(), &profile)?;
        }
        let mut command = tokio::process::Command::new(program);
        command.args(["--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-quic"]);
        command.args(["--disable-background-networking", "--disable-component-update", "--disable-sync"]);
        command
            .args(["--no-proxy-server", "--remote-debugging-port=0"])
            .arg(format!("--user-data-dir={}", profile.display()));
        let process = command.env("HOME", home.path()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
        let socket = eventually("the browser listens", || async {
            let address = std::fs::read_to_string(profile.join("DevToolsActivePort"))?;
            let (port, path) = address.trim().split_once('\n').context("a port and a path")?;
            connect(port.parse()?, path).await
        });
        let socket = Mutex::new(socket.await?);
        let mut browser = Self { _process: process, socket, session: Value::Null, _home: home };
        let tab = browser.call("Target.createTarget", json!({"url": "about:blank"})).await?;
        let attached = browser
            .call("Target.attachToTarget", json!({"targetId": tab["targetId"], "flatten": true}))
            .await?;
        browser.session = attached["sessionId"].clone();
        let screen = json!({"width": WIDTH, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        browser.call("Emulation.setDeviceMetricsOverride", screen).await?;
        Ok(Some(browser))
    }

    /// Loads a page.
    pub async fn open(&self, url: &str) -> Result<()> {
        self.call("Page.navigate", json!({"url": url})).await.map(drop)
    }

    /// The value of an expression in the page.
    pub async fn value(&self, expression: &str) -> Result<Value> {
        let mut result =
            self.call("Runtime.evaluate", json!({"expression": expression, "returnByValue": true})).await?;
        ensure!(result["exceptionDetails"].is_null(), "{expression}: {result}");
        Ok(result["result"]["value"].take())
    }

    /// Waits until the page shows all these texts. Returns its whole text. Nothing may run off the screen.
    pub async fn until_shown(&self, texts: &[&str]) -> Result<String> {
        let shown = eventually("the page shows the texts", || async {
            let shown = self.value("document.body.innerText").await?.as_str().context("text")?.to_owned();
            let missing = texts.iter().find(|text| !shown.contains(**text));
            ensure!(missing.is_none(), "{missing:?} is not in:\n{shown}");
            Ok(shown)
        });
        let shown = shown.await?;
        let width = self.value("document.documentElement.scrollWidth").await?;
        ensure!(width.as_u64().is_some_and(|width| width <= WIDTH.into()), "{width} pixels wide:\n{shown}");
        Ok(shown)
    }

    /// Returns true if the page has greyed its facts out.
    pub async fn is_grey(&self) -> Result<bool> {
        Ok(self.value("getComputedStyle(document.querySelector('main')).filter").await? != "none")
    }

    async fn call(&self, method: &str, params: Value) -> Result<Value> {
        let mut socket = self.socket.lock().await;
        let id = rand::random::<u16>();
        let mut request = json!({"id": id, "method": method, "params": params});
        if !self.session.is_null() {
            request["sessionId"] = self.session.clone();
        }
        socket.send(Message::text(request.to_string())).await?;
        loop {
            let message = socket.next().await.context("the browser has ended")??;
            let mut response: Value = serde_json::from_slice(&message.into_data())?;
            if response["id"] == id {
                ensure!(response["error"].is_null(), "{method}: {response}");
                return Ok(response["result"].take());
            }
        }
    }
}

async fn connect(port: u16, path: &str) -> Result<WebSocketStream<TcpStream>> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==";
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{upgrade}\r\n\r\n").as_bytes())
        .await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    ensure!(head.starts_with(b"HTTP/1.1 101"), "{}", head.escape_ascii());
    Ok(WebSocketStream::from_raw_socket(stream, Role::Client, None).await)
}

/// Lets the browser trust the CA, and use the certificate without a question.
fn install(KeyPair { cert, key, ca }: &KeyPair, home: &Path, profile: &Path) -> Result<()> {
    let script = r#"mkdir -p .pki/nssdb; store=sql:.pki/nssdb
        certutil -d $store -N --empty-password
        certutil -d $store -A -n ca -t C,, -i "$3"
        openssl pkcs12 -export -in "$1" -inkey "$2" -passout pass:p -out client.p12
        pk12util -d $store -i client.p12 -W p"#;
    let output = Command::new("sh")
        .args(["-ec", script, "install"])
        .args([cert, key, ca])
        .current_dir(home)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    let any = json!({"*,*": {"setting": {"filters": [{}]}}});
    let preferences =
        json!({"profile": {"content_settings": {"exceptions": {"auto_select_certificate": any}}}});
    std::fs::create_dir_all(profile.join("Default"))?;
    Ok(std::fs::write(profile.join("Default/Preferences"), preferences.to_string())?)
}
