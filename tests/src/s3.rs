//! An S3 server for tests of object stores: the program `moto_server` of the Python package moto.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::{FaultyProxy, free_port, http, http_with, skipped};

/// How long the start may take. It usually takes a second.
const START_MAX: Duration = Duration::from_secs(60);

/// A running S3 server without buckets. It accepts all keys until [`S3::refuse_all`]. Dropping it ends the process.
#[derive(Debug)]
pub struct S3 {
    process: Child,
    port: u16,
}

impl S3 {
    /// Starts the program `S3_SERVER_BIN`. Without this variable, reports that `what` is skipped, and returns `None`.
    pub fn start(what: &str) -> Result<Option<S3>> {
        let Some(program) = std::env::var_os("S3_SERVER_BIN").filter(|path| !path.is_empty()) else {
            skipped(what, "S3_SERVER_BIN is not set");
            return Ok(None);
        };
        let program = PathBuf::from(program);
        let port = free_port();
        let mut command = Command::new(&program);
        command.args(["--host", "127.0.0.1", "--port", &port.to_string()]);
        // The package may be in a folder of its own, with its programs in `bin`.
        if let Some(folder) =
            program.parent().and_then(Path::parent).filter(|folder| folder.join("moto").is_dir())
        {
            command.env("PYTHONPATH", folder);
        }
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let mut server = S3 { process, port };
        let start = Instant::now();
        while http(port, "GET", "/moto-api/").is_err() {
            if let Some(status) = server.process.try_wait()? {
                bail!("{} ended with {status}", program.display());
            }
            ensure!(start.elapsed() < START_MAX, "{} does not answer", program.display());
            sleep(Duration::from_millis(50));
        }
        Ok(Some(server))
    }

    /// The environment variables by which clients find the server.
    pub fn variables(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", self.port)),
            ("AWS_ACCESS_KEY_ID", "tests".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
            ("AWS_REGION", "us-east-1".to_owned()),
        ]
    }

    /// Starts a proxy before the server, and returns it with the variables by which clients use it.
    pub fn behind_proxy(&self) -> Result<(FaultyProxy, [(&'static str, String); 4])> {
        let proxy = FaultyProxy::start(self.port)?;
        let mut variables = self.variables();
        variables[0].1 = proxy.url();
        Ok((proxy, variables))
    }

    /// Creates an empty bucket.
    pub fn create_bucket(&self, name: &str) -> Result<()> {
        let (status, _, body) = http(self.port, "PUT", &format!("/{name}"))?;
        ensure!(status == 200, "{status} {body}");
        Ok(())
    }

    /// The number of objects in a bucket, and the number of unfinished uploads.
    pub fn count(&self, bucket: &str) -> Result<(usize, usize)> {
        let (_, _, objects) = http(self.port, "GET", &format!("/{bucket}?list-type=2"))?;
        let (_, _, uploads) = http(self.port, "GET", &format!("/{bucket}?uploads"))?;
        ensure!(
            objects.contains("<ListBucketResult") && uploads.contains("<ListMultipartUploadsResult"),
            "{uploads}"
        );
        Ok((objects.matches("<Contents>").count(), uploads.matches("<Upload>").count()))
    }

    /// The response head for an object, such as `bucket/name`.
    pub fn head(&self, object: &str) -> Result<String> {
        // The server requires a signature, but does not check it.
        let key = "Authorization: AWS4-HMAC-SHA256 Credential=tests/20260101/us-east-1/s3/aws4_request, \
                   SignedHeaders=host, Signature=0\r\n";
        let (status, head, _) = http_with(self.port, "HEAD", &format!("/{object}"), key)?;
        ensure!(status == 200, "{head}");
        Ok(head)
    }

    /// From now on the server refuses all requests, because it knows no keys.
    pub fn refuse_all(&self) -> Result<()> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.write_all(
            b"POST /moto-api/reset-auth HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nConnection: close\r\n\r\n0",
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        ensure!(answer.contains(" 200 "), "{answer}");
        Ok(())
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        // Ignores errors, so that they do not hide the error of a failed test.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
