//! The page for people: `/ui` on the ports of `--listen-metrics-urls`.
//!
//! It shows the members, their load and latencies, the largest key prefixes, the last events, and the findings of the
//! crate `diagnosis`. The page is one file without external resources. It reads its data every few seconds from
//! `/ui/data`. Nothing on it changes the cluster.
//!
//! ```text
//!   access    checks logins
//!   data      asks all members over the peer connections, and makes JSON
//!   events    records elections, changes of the members, and alarms
//!   page.html the page, with its style and its script
//! ```

mod access;
mod data;
mod events;

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, OnceLock};

use base::shutdown::stopped;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use config::Config;
use http::header::{AUTHORIZATION, CACHE_CONTROL, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::{Response, StatusCode};
use http_body_util::Full;
use net::http::{Page, PageRequest, plain_error, respond};
use node::{Credentials, Node};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use self::access::{ClientPort, Logins, Refused};
use self::data::Collector;

const PAGE: &str = include_str!("ui/page.html");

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
    node: OnceLock<Node>,
    logins: Logins,
    collector: Collector,
    client_port: ClientPort,
}

impl Ui {
    /// The page of a member that has not started yet.
    pub fn new(config: &Config) -> Self {
        Self {
            node: OnceLock::new(),
            logins: Logins::new(),
            collector: Collector::default(),
            client_port: ClientPort::of(config),
        }
    }

    /// Sets the node, once it exists.
    pub fn set(&self, node: Node) {
        self.node.get_or_init(|| node);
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
        let has_state = |node: &&Node| !node.raft().fence().is_stuck() || !node.reader().members().is_empty();
        let node = self.node.get().filter(has_state).map(|node| node.for_client(credentials));
        // Otherwise this port would test passwords for a client that the client port never asks for one.
        if !is_admitted && node.as_ref().is_some_and(Node::auth_enabled) {
            return refusal(Refused::NotAdmitted);
        }
        if let Some(node) = &node
            && let Err(refused) =
                self.logins.check(node, visitor.common_name.as_deref(), headers.get(AUTHORIZATION)).await
        {
            return refusal(refused);
        }
        match (path, &node) {
            ("/ui", _) => respond(StatusCode::OK, "text/html; charset=utf-8", PAGE),
            ("/ui/data", None) => respond(StatusCode::OK, "application/json", r#"{"starting":true}"#),
            ("/ui/data", Some(node)) => {
                let shows_keys = is_admitted && visitor.may_see_names(headers);
                respond(StatusCode::OK, "application/json", self.collector.json(node, shows_keys).await)
            }
            _ => plain_error(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }
}

fn refusal(refused: Refused) -> Response<Full<Bytes>> {
    let status = match refused {
        Refused::NoRoot => StatusCode::UNAUTHORIZED,
        Refused::NotAdmitted => StatusCode::FORBIDDEN,
        Refused::Busy => StatusCode::SERVICE_UNAVAILABLE,
    };
    let mut response = plain_error(status, &refused.to_string());
    if refused == Refused::NoRoot {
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
