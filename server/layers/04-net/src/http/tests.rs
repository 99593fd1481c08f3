//! Bodies, headers and status codes, as observed on etcd 3.7.

use std::collections::BTreeMap;
use std::sync::Mutex;

use http_body_util::BodyExt;

use super::*;

#[derive(Default)]
struct Member {
    leaderless: bool,
    learner: bool,
    alarms: Mutex<Vec<pb::AlarmMember>>,
    unreadable: bool,
    before_scrape: Option<Box<dyn Fn() + Send + Sync>>,
}

impl Health for Member {
    fn leader(&self) -> u64 {
        u64::from(!self.leaderless)
    }
    fn alarms(&self) -> Vec<pb::AlarmMember> {
        self.alarms.lock().unwrap().clone()
    }
    fn serializable_read(&self) -> Checked<'_> {
        Box::pin(async { Ok(()) })
    }
    fn linearizable_read(&self) -> Checked<'_> {
        Box::pin(async {
            if self.unreadable { Err("etcdserver: request timed out".to_owned()) } else { Ok(()) }
        })
    }
    fn is_learner(&self) -> bool {
        self.learner
    }
    fn cluster_version(&self) -> Option<String> {
        (!self.leaderless).then(|| "3.7.0".to_owned())
    }
    fn storage_version(&self) -> Option<String> {
        (!self.leaderless).then(|| "3.6.0".to_owned())
    }
    fn before_scrape(&self) {
        self.before_scrape.iter().for_each(|before_scrape| before_scrape());
    }
}

fn context(port: Port, flags: &[&str], member: Member) -> HttpContext {
    let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let config = config::load(&flags, &BTreeMap::new()).unwrap();
    HttpContext::new(&config, port, Arc::new(member))
}

async fn ask(method: &str, target: &str, context: &HttpContext) -> (u16, Response<()>, String) {
    let request = Request::builder().method(method).uri(target).header("host", "h:1").body(()).unwrap();
    let (parts, body) = handle(request, context, &Visitor::default()).await.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (parts.status.as_u16(), Response::from_parts(parts, ()), String::from_utf8(body.to_vec()).unwrap())
}

fn alarm(alarm: pb::AlarmType) -> Mutex<Vec<pb::AlarmMember>> {
    Mutex::new(vec![pb::AlarmMember { member_id: 1, alarm: alarm as i32 }])
}

#[tokio::test]
async fn healthy() {
    let context = context(Port::Metrics, &[], Member::default());
    for (target, body) in [
        ("/health", "{\"health\":\"true\",\"reason\":\"\"}"),
        ("/livez", "ok\n"),
        ("/readyz", "ok\n"),
        ("/livez?verbose", "[+]serializable_read ok\nok\n"),
        ("/readyz/linearizable_read", "ok\n"),
        (
            "/readyz?verbose&exclude=linearizable_read&exclude=nonsense",
            "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read excluded: ok\n[+]non_learner ok\nok\n",
        ),
    ] {
        let (status, response, text) = ask("GET", target, &context).await;
        assert_eq!((status, text.as_str()), (200, body), "{target}");
        assert_eq!(response.headers()["content-type"], "text/plain; charset=utf-8");
    }
}

#[tokio::test]
async fn refused_paths_and_methods() {
    let context = context(Port::Metrics, &[], Member::default());
    for target in
        ["/version", "/nope", "/livez/linearizable_read", "/readyz/read_index", "/livezz", "/debug/vars"]
    {
        let (status, response, text) = ask("GET", target, &context).await;
        assert_eq!((status, text.as_str()), (404, "404 page not found\n"), "{target}");
        assert_eq!(response.headers()["x-content-type-options"], "nosniff");
    }
    let (status, response, text) = ask("POST", "/health", &context).await;
    assert_eq!((status, text.as_str()), (405, "Method Not Allowed\n"));
    assert_eq!(response.headers()["allow"], "GET");
}

#[tokio::test]
async fn unhealthy() {
    let full =
        context(Port::Metrics, &[], Member { alarms: alarm(pb::AlarmType::Nospace), ..Member::default() });
    let (status, _, text) = ask("GET", "/health", &full).await;
    assert_eq!((status, text.as_str()), (503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n"));
    assert_eq!(ask("GET", "/health?exclude=NOSPACE&serializable=true", &full).await.0, 200);
    assert_eq!(ask("GET", "/readyz", &full).await.0, 200);

    let corrupt =
        context(Port::Metrics, &[], Member { alarms: alarm(pb::AlarmType::Corrupt), ..Member::default() });
    let (status, _, text) = ask("GET", "/readyz", &corrupt).await;
    assert_eq!(status, 503);
    assert_eq!(
        text,
        "[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n\n"
    );
    assert_eq!(ask("GET", "/livez", &corrupt).await.0, 200);

    let lost =
        context(Port::Metrics, &[], Member { leaderless: true, unreadable: true, ..Member::default() });
    assert_eq!(
        ask("GET", "/health", &lost).await.2,
        "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n"
    );
    assert_eq!(ask("GET", "/health?serializable=true", &lost).await.0, 200);

    let stuck = context(Port::Metrics, &[], Member { unreadable: true, learner: true, ..Member::default() });
    assert_eq!(
        ask("GET", "/health", &stuck).await.2,
        "{\"health\":\"false\",\"reason\":\"RANGE ERROR:etcdserver: request timed out\"}\n"
    );
    let (_, _, text) = ask("GET", "/readyz", &stuck).await;
    assert!(text.contains("[-]linearizable_read failed: etcdserver: request timed out\n"), "{text}");
    assert!(text.contains("[-]non_learner failed: not supported for learner\n"), "{text}");
}

#[tokio::test]
async fn version_and_cors_on_the_client_port() {
    let open = context(Port::Client, &[], Member::default());
    let (status, response, text) = ask("GET", "/version", &open).await;
    assert_eq!(status, 200);
    assert_eq!(
        text,
        format!("{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"3.7.0\",\"storage\":\"3.6.0\"}}")
    );
    assert_eq!(response.headers()["content-type"], "application/json");
    assert_eq!(response.headers()["access-control-allow-origin"], "*");
    assert_eq!(ask("OPTIONS", "/anything", &open).await.0, 200);

    let undecided = context(Port::Client, &[], Member { leaderless: true, ..Member::default() });
    assert!(ask("GET", "/version", &undecided).await.2.contains("\"not_decided\",\"storage\":\"unknown\""));

    let named = context(Port::Client, &["--host-whitelist=good.example"], Member::default());
    assert_eq!(ask("GET", "/version", &named).await.0, 421);
    let named = context(Port::Client, &["--host-whitelist=h"], Member::default());
    assert_eq!(ask("GET", "/version", &named).await.0, 200);

    let listed = context(Port::Client, &["--cors=http://good.example"], Member::default());
    assert!(!ask("GET", "/version", &listed).await.1.headers().contains_key("access-control-allow-origin"));
}

#[tokio::test]
async fn metrics_are_on_both_ports() {
    for port in [Port::Client, Port::Metrics] {
        let (status, response, text) = ask("GET", "/metrics", &context(port, &[], Member::default())).await;
        assert_eq!(status, 200);
        assert!(
            response.headers()["content-type"].to_str().unwrap().starts_with("text/plain; version=0.0.4")
        );
        assert!(text.contains("# TYPE etcd_server_has_leader gauge"));
    }
}

#[tokio::test]
async fn metrics_are_compressed_if_the_scraper_accepts_that() {
    let context = context(Port::Metrics, &[], Member::default());
    for (accepted, is_compressed) in
        [("gzip", true), ("br, gzip;q=0.5", true), ("gzip; q=0", false), ("br", false)]
    {
        let request =
            Request::builder().uri("/metrics").header("accept-encoding", accepted).body(()).unwrap();
        let response = handle(request, &context, &Visitor::default()).await;
        assert_eq!(response.headers().contains_key("content-encoding"), is_compressed, "{accepted}");
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body.starts_with(b"\x1f\x8b"), is_compressed, "{accepted}");
    }
}

#[tokio::test]
async fn variables_are_on_the_client_port() {
    let context = context(Port::Client, &[], Member::default());
    let (_, _, text) = ask("GET", "/debug/vars", &context).await;
    let variables: BTreeMap<String, serde_json::Value> = serde_json::from_str(&text).unwrap();
    assert!(variables["file_descriptor_limit"].is_number());
    let names: Vec<&str> = variables.keys().map(String::as_str).collect();
    assert_eq!(names, ["cmdline", "file_descriptor_limit", "memstats", "raft.status"]);
    assert_eq!(ask("POST", "/debug/vars", &context).await.0, 405);
}

/// Regression: scrapes blocked a thread that serves clients for milliseconds. After a first fix, each scraper that gave
/// up left a running thread behind.
#[tokio::test]
async fn scrapes_run_one_at_a_time_on_their_own_thread() {
    let (begins, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = Mutex::new(released);
    let before_scrape = move || {
        begins.send(std::thread::current().id()).unwrap();
        released.lock().unwrap().recv().unwrap_err();
    };
    let member = Member { before_scrape: Some(Box::new(before_scrape)), ..Member::default() };
    let context = context(Port::Metrics, &[], member);
    let scrape = || {
        let context = context.clone();
        tokio::spawn(async move { ask("GET", "/metrics", &context).await.0 })
    };
    let given_up = scrape();
    assert_ne!(begun.recv().await, Some(std::thread::current().id()));
    given_up.abort();
    let next = scrape();
    let too_early = tokio::time::timeout(std::time::Duration::from_millis(200), begun.recv()).await;
    assert!(too_early.is_err());
    drop(release);
    assert_eq!(next.await.unwrap(), 200);
}

#[tokio::test]
async fn without_tls_the_page_is_only_for_addresses_and_listed_names() {
    let port = |flags: &[&str]| context(Port::Metrics, flags, Member::default());
    for (host, flags, allowed) in [
        ("127.0.0.1:2381", &[][..], true),
        ("[::1]:2381", &[], true),
        ("localhost:2381", &[], true),
        ("website.example:2381", &[], false),
        ("member.example", &["--host-whitelist=member.example"], true),
        ("website.example", &["--host-whitelist=member.example"], false),
    ] {
        assert_eq!(port(flags).allows_page(Some(host)), allowed, "{host}");
    }
}

#[tokio::test]
async fn profiles_need_a_flag_and_the_client_port() {
    for (port, flag, status) in [
        (Port::Client, "--enable-pprof", 200),
        (Port::Client, "--log-level=debug", 200),
        (Port::Client, "--log-level=info", 404),
        (Port::Metrics, "--enable-pprof", 404),
    ] {
        let context = context(port, &[flag], Member::default());
        let (answered, _, text) = ask("GET", "/debug/pprof/goroutine", &context).await;
        assert_eq!((answered, text.contains("CPU seconds")), (status, status == 200), "{flag}: {text}");
    }
}

/// `go tool pprof` shows the text of an error only if the response has this header.
#[tokio::test]
async fn refused_profiles_have_an_explanation() {
    let context = context(Port::Client, &["--enable-pprof"], Member::default());
    for (target, expected, explanation) in [
        ("/debug/pprof/mutex", 404, "unknown profile: /debug/pprof/ lists all\n"),
        ("/debug/pprof/heap?seconds=1", 400, "\"seconds\" parameter is not supported"),
    ] {
        let (status, response, text) = ask("GET", target, &context).await;
        assert_eq!(status, expected, "{target}");
        assert!(text.starts_with(explanation), "{text}");
        assert_eq!(response.headers()["x-go-pprof"], "1");
    }
}

/// Regression: the labels of prefix quotas told everybody who reached the port the names of tenants.
#[tokio::test]
async fn only_the_own_host_sees_prefixes_in_the_metrics() {
    for (flags, address, header, is_shown) in [
        (&[][..], "127.0.0.1:1", "accept", true),
        (&[], "127.0.0.1:1", "x-forwarded-for", false),
        (&[], "192.0.2.1:1", "accept", false),
        (&["--client-cert-auth"], "127.0.0.1:1", "accept", false),
    ] {
        let before_scrape = || METRICS.own.prefix_keys.with_label_values(&["/jane/"]).set(1);
        let member = Member { before_scrape: Some(Box::new(before_scrape)), ..Member::default() };
        let context = context(Port::Metrics, flags, member);
        let request = Request::builder().uri("/metrics").header(header, "a").body(()).unwrap();
        let visitor = Visitor { address: address.parse().ok(), ..Visitor::default() };
        let body = handle(request, &context, &visitor).await.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(String::from_utf8_lossy(&body).contains("/jane/"), is_shown, "{address} {header}");
    }
}
