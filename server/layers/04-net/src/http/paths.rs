//! Redirects, as Go's HTTP server makes them. A URL that ends with a slash, joined with `/health`, gives `//health`.

use bytes::Bytes;
use http::header::{HeaderValue, LOCATION};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;

use super::respond;

/// The path without empty parts, `.` and `..`.
pub fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{end}", parts.join("/"))
}

/// A redirect to the [`clean`] path of a request. `None`: the path is clean.
pub fn to_clean<B>(request: &Request<B>) -> Option<Response<Full<Bytes>>> {
    let path = request.uri().path();
    let clean = clean(path);
    (path.starts_with('/') && clean != path).then(|| redirect(request, &clean))
}

/// A redirect to another path on this server. The method, the body and the query stay.
pub fn redirect<B>(request: &Request<B>, path: &str) -> Response<Full<Bytes>> {
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    // Browsers read `/\host` as the name of another server.
    let target = path.replace('\\', "%5C") + &query;
    let mut response = match *request.method() == Method::GET {
        true => {
            let body = format!("<a href=\"{}\">Temporary Redirect</a>.\n\n", escaped(&target));
            respond(StatusCode::OK, "text/html; charset=utf-8", body)
        }
        false => Response::default(),
    };
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().extend(HeaderValue::try_from(target).map(|target| (LOCATION, target)));
    response
}

/// A text for an attribute in HTML.
fn escaped(text: &str) -> String {
    let escapes = [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&#34;"), ("'", "&#39;")];
    escapes.iter().fold(text.to_owned(), |text, (plain, escape)| text.replace(plain, escape))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unclean_paths_lead_to_a_clean_one_on_this_server() {
        for (path, target) in [
            ("/health", None),
            ("/", None),
            ("/v3/kv/range/", None),
            ("//health?serializable=true", Some("/health?serializable=true")),
            ("/v3//kv/./x/../range", Some("/v3/kv/range")),
            ("/../readyz//", Some("/readyz/")),
            ("//example.com/", Some("/example.com/")),
            ("//\\example.com", Some("/%5Cexample.com")),
        ] {
            let response = to_clean(&Request::get(path).body(()).unwrap());
            assert_eq!(
                response.as_ref().map(|response| response.headers()[LOCATION].to_str().unwrap()),
                target
            );
        }
        assert_eq!(escaped("/\"<a>&'"), "/&#34;&lt;a&gt;&amp;&#39;");
    }
}
