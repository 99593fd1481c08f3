//! The page for people: `/ui` on the ports of `--listen-metrics-urls`.
//!
//! It shows the members, their load and latencies, the largest key prefixes, the last events, and the findings of the
//! crate `diagnosis`. The page is one file without external resources. It reads its data every few seconds from
//! `/ui/data`. Nothing on it changes the cluster.
//!
//! ```text
//!   access    says who may log in
//!   data      makes JSON from an examination of the cluster
//!   plots     the last ten minutes of a member
//!   events    records elections, changes of the members, their silence, and alarms
//!   page.html the page, with its style and its script
//! ```

mod access;
mod data;
mod events;
mod plots;

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, OnceLock};

use base::shutdown::stopped;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use config::Config;
use http::header::{AUTHORIZATION, CACHE_CONTROL, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::Full;
use net::http::{Page, PageRequest, plain_error, respond};
use node::{Credentials, Node};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use self::access::ClientPort;
use self::data::Collector;
use crate::examination::Examiner;
use crate::logins::{Logins, Refused};

const PAGE: &str = include_str!("ui/page.html");
/// The script sends this header once it has had a response. A refusal then opens no dialog of the browser, which would hold the
/// request, and make the member look silent. The page asks for a new login itself.
const NO_DIALOG: &str = "x-no-login-dialog";

/// Allows only the script and the style of the page, which are identified by their hashes, and requests to this member.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let hash = |tag: &str| {
        let open = format!("<{tag}>");
        let close = format!("</{tag}>");
        let inside = PAGE.split_once(&open).and_then(|(_, rest)| rest.split_once(&close));
        let (inside, _) = inside.expect("the page has one script and one style");
        format!("'sha256-{}'", BASE64_STANDARD.encode(Sha256::digest(inside)))
    };
    let policy = format!(
        "default-src 'none'; script-src {}; style-src {}; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash("script"),
        hash("style")
    );
    HeaderValue::try_from(policy).expect("plain ASCII")
});

/// The page of a member.
pub struct Ui {
    examiner: OnceLock<Examiner>,
    logins: Logins,
    collector: Collector,
    client_port: ClientPort,
}

impl Ui {
    /// The page of a member that has not started yet.
    pub fn new(config: &Config) -> Self {
        Self {
            examiner: OnceLock::new(),
            logins: Logins::new("/ui"),
            collector: Collector::default(),
            client_port: ClientPort::of(config),
        }
    }

    /// Sets the examiner, once the node exists.
    pub fn set(&self, examiner: Examiner) {
        self.examiner.get_or_init(|| examiner);
    }

    /// Records the events of the member until `stop` is true.
    pub async fn record_events(self: Arc<Self>, node: Node, mut stop: watch::Receiver<bool>) {
        tokio::select! {
            () = stopped(&mut stop) => {}
            never = self.collector.events.observe(&node) => match never {},
        }
    }

    async fn respond(&self, request: PageRequest<'_>) -> Response<Full<Bytes>> {
        let PageRequest { path, headers, visitor } = request;
        let is_admitted = self.client_port.admits(visitor, headers);
        let credentials = Credentials { address: visitor.address, ..Credentials::default() };
        // An empty state that stands in for a damaged one knows no users, and would let everybody in.
        let has_state = |node: &Node| !node.raft().fence().is_stuck() || !node.reader().members().is_empty();
        let examiner = self.examiner.get().filter(|examiner| has_state(examiner.node()));
        let node = examiner.map(|examiner| examiner.node().for_client(credentials));
        // Otherwise this port would test passwords for a client that the client port never asks for one.
        if !is_admitted && node.as_ref().is_some_and(Node::auth_enabled) {
            return refusal(Refused::NotAdmitted, headers);
        }
        if let Some(node) = &node
            && let Err(refused) =
                self.logins.check(node, visitor.common_name.as_deref(), headers.get(AUTHORIZATION)).await
        {
            return refusal(refused, headers);
        }
        match (path, examiner) {
            ("/ui", _) => respond(StatusCode::OK, "text/html; charset=utf-8", PAGE),
            ("/ui/data", None) => respond(StatusCode::OK, "application/json", data::STARTING),
            ("/ui/data", Some(examiner)) => {
                let shows_keys = is_admitted && visitor.may_see_names(headers);
                respond(StatusCode::OK, "application/json", self.collector.json(examiner, shows_keys).await)
            }
            _ => plain_error(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }
}

fn refusal(refused: Refused, request: &HeaderMap) -> Response<Full<Bytes>> {
    let mut response = plain_error(refused.status(), &refused.to_string());
    if refused == Refused::NoRoot && !request.contains_key(NO_DIALOG) {
        let basic = HeaderValue::from_static("Basic realm=\"etcd\", charset=\"UTF-8\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, basic);
    }
    response
}

impl Page for Ui {
    fn render<'a>(
        &'a self,
        request: PageRequest<'a>,
    ) -> Pin<Box<dyn Future<Output = Response<Full<Bytes>>> + Send + 'a>> {
        Box::pin(async move {
            let mut response = self.respond(request).await;
            let fixed = HeaderValue::from_static;
            let headers = response.headers_mut();
            headers.insert(CACHE_CONTROL, fixed("no-store"));
            for (name, value) in [
                ("content-security-policy", POLICY.clone()),
                ("cross-origin-opener-policy", fixed("same-origin")),
                ("cross-origin-resource-policy", fixed("same-origin")),
                ("referrer-policy", fixed("no-referrer")),
                ("x-content-type-options", fixed("nosniff")),
                ("x-frame-options", fixed("DENY")),
            ] {
                headers.insert(HeaderName::from_static(name), value);
            }
            response
        })
    }
}

#[cfg(test)]
mod tests;
