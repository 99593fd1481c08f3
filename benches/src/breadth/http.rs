//! The operations of the JSON gateway, and the other HTTP paths of a member.

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

use super::check::{expect, expect_text, expect_values};
use super::leases::{TTL, grant};
use super::operation::Interface::{Http, Json};
use super::operation::{Operation, operation};
use super::probe::{Cost, Probe};
use super::users::add_users;

/// The fields for the range from `k/` to `k0`.
const ALL_KEYS: &str = r#""key":"ay8=","range_end":"azA=""#;

pub(super) fn operations() -> Vec<Operation> {
    let json = [
        operation!("Put of N bytes", 1_000, Grows, put),
        operation!("Range of one key beside N keys", 1_000, Stays, get),
        operation!("Range of N keys", 1_000, Grows, range).large_values(200),
        operation!("DeleteRange of N keys, with prev_kv", 1_000, Grows, delete).large_values(200),
        operation!("Txn with N puts", 10, Grows, txn).large_values(5),
        operation!("Watch of N past revisions", 200, Grows, watch).large_values(100),
        operation!("LeaseGrant, LeaseKeepAlive and LeaseRevoke beside N leases", 100, Stays, lease),
        operation!("Lock and Unlock beside N leases", 100, Stays, lock),
        operation!("UserList of N users", 30, Grows, users),
        operation!("Status and MemberList beside N keys", 1_000, Stays, status),
        operation!("Snapshot of N keys", 1_000, Grows, snapshot).large_values(200),
    ];
    let http = [
        operation!("/metrics beside N keys", 1_000, Stays, |p, n| page(
            p,
            n,
            "/metrics",
            "etcd_server_has_leader 1"
        )),
        operation!("/metrics with gzip, as Prometheus asks, beside N keys", 1_000, Stays, compressed_metrics),
        operation!("/health beside N keys", 1_000, Stays, |p, n| page(p, n, "/health", r#""health":"true""#)),
    ];
    let json = json.map(|operation| operation.through(Json));
    let http = http.map(|operation| operation.through(Http));
    json.into_iter().chain(http).collect()
}

/// An HTTP/1.1 client of a member, which keeps its connection.
struct Connection {
    client: Client<HttpConnector, String>,
    url: String,
}

impl Connection {
    fn to(probe: &Probe) -> Self {
        Self { client: Client::builder(TokioExecutor::new()).build_http(), url: probe.member.client_url() }
    }

    async fn get(&self, path: &str, encoding: &str) -> Result<Bytes> {
        let request = Request::get(format!("{}{path}", self.url)).header("accept-encoding", encoding);
        self.send(request.body(String::new())?).await
    }

    /// Calls a method with these JSON fields. Returns the response, which must contain the expected text.
    async fn call(&self, method: &str, fields: &str, expected: &str) -> Result<Bytes> {
        let response = self.send(self.post(method, fields)?).await?;
        expect_text(&response, expected)?;
        Ok(response)
    }

    fn post(&self, method: &str, fields: &str) -> Result<Request<String>> {
        Ok(Request::post(format!("{}/v3/{method}", self.url)).body(format!("{{{fields}}}"))?)
    }

    async fn send(&self, request: Request<String>) -> Result<Bytes> {
        let response = self.client.request(request).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        ensure!(status.is_success(), "{status}: {}", body.escape_ascii());
        Ok(body)
    }
}

/// Measures a call whose response contains the expected text, and this many values.
async fn repeat(probe: &Probe, method: &str, fields: &str, expected: &str, values: u64) -> Result<Cost> {
    let connection = Connection::to(probe);
    let call = async |_: &mut _| {
        let response = connection.call(method, fields, expected).await?;
        expect_values(response.len(), values, probe.draw.value_len)
    };
    probe.repeated(call).await
}

/// A field of bytes.
fn field(name: &str, bytes: &[u8]) -> String {
    format!(r#""{name}":"{}""#, BASE64_STANDARD.encode(bytes))
}

fn put_fields(probe: &Probe, number: u64, len: usize) -> String {
    format!("{},{}", field("key", &probe.key(number)), field("value", &probe.draw.value_of_len(number, len)))
}

async fn put(probe: &Probe, len: u64) -> Result<Cost> {
    let cost = repeat(probe, "kv/put", &put_fields(probe, 0, len as usize), r#""revision""#, 0).await?;
    probe.expect_keys(1).await?;
    Ok(cost)
}

async fn get(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    repeat(probe, "kv/range", &field("key", &probe.key(0)), &field("value", &probe.draw.value(0)), 1).await
}

async fn range(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    repeat(probe, "kv/range", ALL_KEYS, &format!(r#""count":"{keys}""#), keys).await
}

async fn delete(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let delete = async {
        let fields = format!(r#"{ALL_KEYS},"prev_kv":true"#);
        let last_key = field("key", &probe.key(keys - 1));
        let response = Connection::to(probe).call("kv/deleterange", &fields, &last_key).await?;
        expect_values(response.len(), keys, probe.draw.value_len)
    };
    let cost = probe.once(delete).await?;
    probe.expect_keys(0).await?;
    Ok(cost)
}

async fn txn(probe: &Probe, puts: u64) -> Result<Cost> {
    let put =
        |number| format!(r#"{{"request_put":{{{}}}}}"#, put_fields(probe, number, probe.draw.value_len));
    let success: Vec<String> = (0..puts).map(put).collect();
    let fields = format!(r#""success":[{}]"#, success.join(","));
    let cost = repeat(probe, "kv/txn", &fields, "response_put", 0).await?;
    probe.expect_keys(puts).await?;
    Ok(cost)
}

async fn watch(probe: &Probe, revisions: u64) -> Result<Cost> {
    probe.write_history(revisions, |number| number).await?;
    let connection = Connection::to(probe);
    let fields = format!(r#""create_request":{{{ALL_KEYS},"start_revision":1}}"#);
    let replay = async {
        let mut body = connection.client.request(connection.post("watch", &fields)?).await?.into_body();
        let mut line = Vec::new();
        let mut events = 0;
        while events < revisions {
            let frame = body.frame().await.context("the watch has ended")??;
            line.extend_from_slice(frame.data_ref().context("the watch has ended")?);
            if line.ends_with(b"\n") {
                events += str::from_utf8(&line)?.matches(r#""kv":"#).count() as u64;
                line.clear();
            }
        }
        expect("events", events, revisions)
    };
    probe.once(replay).await
}

async fn lease(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    let connection = Connection::to(probe);
    let id = format!(r#""ID":"{}""#, leases + 1);
    let ttl = format!(r#""TTL":"{TTL}""#);
    let all = async |_: &mut _| {
        connection.call("lease/grant", &format!("{id},{ttl}"), &id).await?;
        connection.call("lease/keepalive", &id, &ttl).await?;
        connection.call("lease/revoke", &id, "header").await.map(drop)
    };
    probe.repeated(all).await
}

async fn lock(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    let connection = Connection::to(probe);
    let lock = format!(r#"{},"lease":1"#, field("name", b"k"));
    let key = field("key", b"k/1");
    let both = async |_: &mut _| {
        connection.call("lock/lock", &lock, &key).await?;
        connection.call("lock/unlock", &key, "header").await.map(drop)
    };
    let cost = probe.repeated(both).await?;
    probe.expect_keys(0).await?;
    Ok(cost)
}

async fn users(probe: &Probe, users: u64) -> Result<Cost> {
    add_users(probe, users).await?;
    repeat(probe, "auth/user/list", "", &format!(r#"-{}""#, users - 1), 0).await
}

async fn status(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let connection = Connection::to(probe);
    let both = async |_: &mut _| {
        connection.call("maintenance/status", "", r#""leader""#).await?;
        connection.call("cluster/member/list", "", &connection.url).await.map(drop)
    };
    probe.repeated(both).await
}

async fn snapshot(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    repeat(probe, "maintenance/snapshot", "", r#""blob""#, keys).await
}

async fn page(probe: &Probe, keys: u64, path: &str, expected: &str) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let connection = Connection::to(probe);
    probe.repeated(async |_| expect_text(&connection.get(path, "identity").await?, expected)).await
}

/// A server may ignore the wish for gzip.
async fn compressed_metrics(probe: &Probe, keys: u64) -> Result<Cost> {
    /// The metrics of a member have more bytes than this.
    const TEXT_MIN: u32 = 10_000;
    probe.fill(0..keys).await?;
    let connection = Connection::to(probe);
    let scrape = async |_: &mut _| {
        match *connection.get("/metrics", "gzip").await? {
            // gzip begins with two fixed bytes, and ends with the length of the text.
            [0x1f, 0x8b, .., a, b, c, d] => {
                ensure!(u32::from_le_bytes([a, b, c, d]) > TEXT_MIN, "too few metrics")
            }
            ref text => expect_text(text, "etcd_server_has_leader 1")?,
        }
        Ok(())
    };
    probe.repeated(scrape).await
}
