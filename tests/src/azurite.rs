//! Microsoft's emulator of Azure Blob Storage: the program `azurite-blob`. It checks signatures.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use crate::{free_port, http_with};

/// How long the start may take. It usually takes a few seconds.
const START_MAX: Duration = Duration::from_secs(120);
/// The key of the only account, `tests`.
const KEY: &str = "c2VjcmV0";

/// A running server with the container `bucket`. Dropping it ends the process.
#[derive(Debug)]
pub struct Azurite {
    process: Child,
    port: u16,
    dir: TempDir,
}

impl Azurite {
    /// A shared access signature for the whole account.
    pub const SAS: &str = "sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2999-01-01T00%3A00%3A00Z&\
        sig=6ajzlgusVLPQ8fvSgA6y5faZcI6T7WXO%2BETSTFP%2BKMk%3D";
    /// The same with an expiry in the past.
    pub const EXPIRED_SAS: &str = "sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2020-01-01T00%3A00%3A00Z&\
        sig=fp155p5C7E0%2B2AgHP6efpofvQF0hizmc7TnivzZcoIs%3D";

    /// Starts the program `AZURITE_BIN`.
    pub fn start() -> Result<Self> {
        let program = std::env::var_os("AZURITE_BIN").context("AZURITE_BIN is not set")?;
        let dir = tempfile::tempdir()?;
        let port = free_port();
        let log = File::create(dir.path().join("log"))?;
        // The kernel kills the server when the thread that started it ends, even if the test crashes.
        let process = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .arg(program)
            .args(["--blobHost", "127.0.0.1", "--blobPort", &port.to_string()])
            .args(["--disableTelemetry", "--inMemoryPersistence", "--silent"])
            .env("AZURITE_ACCOUNTS", format!("tests:{KEY}"))
            .current_dir(&dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let mut server = Self { process, port, dir };
        let start = Instant::now();
        while let Err(error) = server.put("?restype=container&") {
            let has_ended = server.process.try_wait()?.is_some();
            let log = fs::read_to_string(server.dir.path().join("log"))?;
            ensure!(!has_ended && start.elapsed() < START_MAX, "Azurite does not start: {error}\n{log}");
            sleep(Duration::from_millis(100));
        }
        Ok(server)
    }

    /// The endpoint, with the account as its path.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}/tests", self.port)
    }

    /// The environment variables by which clients use the server, with the key of the account.
    pub fn variables(&self) -> [(&'static str, String); 3] {
        [
            ("AZURE_STORAGE_ENDPOINT", self.endpoint()),
            ("AZURE_STORAGE_ACCOUNT_NAME", "tests".to_owned()),
            ("AZURE_STORAGE_ACCOUNT_KEY", KEY.to_owned()),
        ]
    }

    /// Creates an empty object, as another program would. The name is written as in a URL.
    pub fn create_foreign(&self, name: &str) -> Result<()> {
        self.put(&format!("/{name}?"))
    }

    /// `target` stands between the container and the signature.
    fn put(&self, target: &str) -> Result<()> {
        let path = format!("/tests/bucket{target}{}", Self::SAS);
        let headers = "Content-Length: 0\r\nx-ms-blob-type: BlockBlob\r\n";
        let (status, _, body) = http_with(self.port, "PUT", &path, headers)?;
        ensure!(status == 201, "{target}: {status} {body}");
        Ok(())
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        // Ignores errors, so that they do not hide the error of a failed test.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
