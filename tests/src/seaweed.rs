//! A real S3 server: the program `weed` of SeaweedFS. Unlike moto, it checks signatures and checksums.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tempfile::TempDir;

use crate::{Authority, free_port, http_with, skipped};

/// How long the start may take. It usually takes a few seconds.
const START_MAX: Duration = Duration::from_secs(120);
/// The only user.
const USERS: &str = r#"{"identities": [{"name": "tests", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "tests", "secretKey": "secret"}]}]}"#;

/// A running server with the bucket `bucket`, behind TLS with an authority of its own. Dropping it ends the process.
#[derive(Debug)]
pub struct Seaweed {
    process: Child,
    port: u16,
    filer: u16,
    ca: PathBuf,
    dir: TempDir,
}

impl Seaweed {
    /// Starts the program `SEAWEEDFS_BIN`. Without this variable, reports that `what` is skipped, and returns `None`.
    pub fn start(what: &str) -> Result<Option<Self>> {
        let Some(program) = std::env::var_os("SEAWEEDFS_BIN").filter(|path| !path.is_empty()) else {
            skipped(what, "SEAWEEDFS_BIN is not set");
            return Ok(None);
        };
        let dir = tempfile::tempdir()?;
        let tls = Authority::new(dir.path())?.issue("s3")?;
        fs::write(dir.path().join("users.json"), USERS)?;
        // The kernel kills the server when the thread that started it ends, even if the test crashes.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program).current_dir(&dir).env("TMPDIR", dir.path());
        command.args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
        command.args(["-master.peers=none", "-master.volumeSizeLimitMB=64", "-volume.minFreeSpace=0"]);
        command.args(["-volume.max=500", "-s3", "-s3.config=users.json", "-s3.port.iceberg=0"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        command.arg("-s3.cert.file").arg(&tls.cert).arg("-s3.key.file").arg(&tls.key);
        let [.., filer, port] = ["master", "volume", "filer", "s3"].map(|part| {
            let port = free_port();
            command.arg(format!("-{part}.port={port}")).arg(format!("-{part}.port.grpc={}", free_port()));
            port
        });
        let log = File::create(dir.path().join("log"))?;
        let process = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let mut server = Self { process, port, filer, ca: tls.ca, dir };
        let start = Instant::now();
        // A bucket is a folder of the filer, which needs no signature.
        let has_bucket = || {
            let answer = http_with(filer, "POST", "/buckets/bucket/", "Content-Length: 0\r\n");
            answer.is_ok_and(|(status, ..)| status == 201)
        };
        while TcpStream::connect(("127.0.0.1", port)).is_err() || !has_bucket() {
            let runs = server.process.try_wait()?.is_none() && start.elapsed() < START_MAX;
            ensure!(
                runs,
                "SeaweedFS does not start:\n{}",
                fs::read_to_string(server.dir.path().join("log"))?
            );
            sleep(Duration::from_millis(100));
        }
        Ok(Some(server))
    }

    /// The port of the interface of S3.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Creates an empty object, as another program would. The name is written as in a URL.
    pub fn create_foreign(&self, name: &str) -> Result<()> {
        let path = format!("/buckets/bucket/{name}");
        let (status, _, body) = http_with(self.filer, "PUT", &path, "Content-Length: 0\r\n")?;
        ensure!(status == 201, "{name}: {status} {body}");
        Ok(())
    }

    /// The environment variables by which clients use the server.
    pub fn variables(&self) -> [(&'static str, String); 5] {
        [
            ("AWS_ENDPOINT_URL", format!("https://localhost:{}", self.port)),
            ("AWS_ACCESS_KEY_ID", "tests".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
            ("AWS_REGION", "us-east-1".to_owned()),
            ("AWS_CA_BUNDLE", self.ca.display().to_string()),
        ]
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        // Ignores errors, so that they do not hide the error of a failed test.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
