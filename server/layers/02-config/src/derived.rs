//! Settings that depend on several flags.

use std::net::IpAddr;

use super::flags::Flags;
use super::gates::Gate;
use super::parse::Note;

/// The local address of connections to peers, if the feature gate is enabled: the first advertised address that other
/// members can reach.
pub fn peer_local_address(flags: &Flags, notes: &mut Vec<Note>) -> Option<IpAddr> {
    if !flags.feature_gates.enabled(Gate::SetMemberLocalAddr) {
        return None;
    }
    let advertised = &flags.initial_advertise_peer_urls;
    let addresses = advertised.0.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
    let found = addresses.into_iter().find(|address| !address.is_loopback() && !address.is_unspecified());
    notes.push(match found {
        Some(address) => Note::info("setting member local address", address.to_string()),
        None => Note::warning(
            "unable to set a member local address due to lack of suitable local addresses",
            advertised.to_string(),
        ),
    });
    found
}

/// User name and password for the cluster that provides the discovery service.
/// As in etcd, one without the other is no login.
pub fn discovery_login(flags: &Flags, notes: &mut Vec<Note>) -> Option<(String, String)> {
    let (user, password) = match (flags.discovery_user.as_str(), flags.discovery_password.as_str()) {
        ("", "") => return None,
        (user, "") => user.split_once(':').unwrap_or((user, "")),
        login => login,
    };
    if user.is_empty() || password.is_empty() {
        notes.push(Note::warning(
            "a login needs --discovery-user and --discovery-password; connecting without one",
            "",
        ));
        return None;
    }
    Some((user.to_owned(), password.to_owned()))
}

/// The prefixes of keys in `--prefix-quotas`, each with its limit in bytes. A comma or a line break separates two limits.
///
/// # Errors
/// When a part is not one `prefix=bytes`, if no character follows a `*`, or if a prefix has two limits.
pub fn prefix_quotas(text: &str) -> Result<Vec<(String, i64)>, String> {
    let mut limits: Vec<(String, i64)> = Vec::new();
    for part in text.split([',', '\n']).map(str::trim).filter(|part| !part.is_empty()) {
        let refusal = |reason: &str| format!("--prefix-quotas: {part:?} {reason}");
        let (prefix, bytes) = prefix_quota(part)
            .ok_or_else(|| refusal("is not prefix=bytes: write, for example, /a/=500MB,/b/=1.5GiB"))?;
        if has_a_limit_inside(prefix) {
            return Err(refusal("has several limits: separate them with commas"));
        }
        if prefix.starts_with(['"', '\'']) {
            return Err(refusal("has quotes, which would be a part of the prefix: remove them"));
        }
        if prefix.ends_with('*') || prefix.contains("**") {
            return Err(refusal("needs another character after a *"));
        }
        if limits.iter().any(|(known, _)| known == prefix) {
            return Err(refusal("is the second limit of its prefix"));
        }
        limits.push((prefix.to_owned(), bytes));
    }
    Ok(limits)
}

fn prefix_quota(part: &str) -> Option<(&str, i64)> {
    let (prefix, bytes) = part.rsplit_once('=')?;
    let bytes = gotext::parse_size(bytes.strip_prefix('+').unwrap_or(bytes)).ok()?.try_into().ok()?;
    Some((prefix.trim_end(), bytes)).filter(|(prefix, _)| !prefix.is_empty() && !prefix.ends_with('='))
}

/// Returns true for a text such as `/a/=1kB;/b/`: a size follows an equals sign, and ends with no slash. A prefix such as
/// `/zone=1/` is a prefix.
fn has_a_limit_inside(prefix: &str) -> bool {
    prefix.split('=').skip(1).any(|rest| {
        let rest = rest.trim_start();
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '.').unwrap_or(rest.len());
        let (size, after) = rest.split_at(end);
        let has_unit = size.ends_with(['B', 'b']);
        let is_separated = after.starts_with(|c: char| c.is_whitespace() || ";:&|+".contains(c));
        gotext::parse_size(size).is_ok() && (has_unit || is_separated)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::parse;
    use super::*;

    fn flags(line: &str) -> Flags {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse::read(&args, &BTreeMap::new()).expect(line).flags
    }

    #[test]
    fn the_local_address_is_the_first_that_others_can_reach() {
        let address = |line: &str| {
            let mut notes = Vec::new();
            let address = peer_local_address(&flags(line), &mut notes);
            (address.map(|address| address.to_string()), notes.len())
        };
        let urls = "--initial-advertise-peer-urls=http://localhost:1,http://127.0.0.1:1,http://0.0.0.0:1";
        let gate = "--feature-gates=SetMemberLocalAddr=true";
        assert_eq!(address(&format!("{urls},http://10.1.2.3:1")), (None, 0));
        assert_eq!(
            address(&format!("{gate} {urls},http://10.1.2.3:1,http://10.1.2.4:1")),
            (Some("10.1.2.3".to_owned()), 1)
        );
        assert_eq!(address(&format!("{gate} {urls},http://[fd00::1]:1")), (Some("fd00::1".to_owned()), 1));
        assert_eq!(address(&format!("{gate} {urls}")), (None, 1));
    }

    #[test]
    fn prefixes_have_limits_in_bytes() {
        let limits = [("/events/".to_owned(), 500), ("a=b".to_owned(), 0)];
        assert_eq!(prefix_quotas("/events/=500,a=b=0"), Ok(limits.to_vec()));
        assert_eq!(
            prefix_quotas("/events/=500, a=b=0\n"),
            Ok(limits.to_vec()),
            "a space is no part of a prefix"
        );
        assert_eq!(prefix_quotas(""), Ok(Vec::new()));
        let limits = vec![("a".to_owned(), 1_000_000_000), ("b".to_owned(), 1536)];
        assert_eq!(prefix_quotas("a=1GB,b=1.5 KiB"), Ok(limits));
        for wrong in ["/events/", "=5", "a=-1", "a=1XB", "a=1,5GB", "a="] {
            assert!(prefix_quotas(wrong).unwrap_err().contains("is not prefix=bytes"), "{wrong}");
        }
        assert!(prefix_quotas("/registry/*/=0").is_ok());
        for wrong in ["/registry/*=0", "/**/=0"] {
            assert!(prefix_quotas(wrong).unwrap_err().contains("needs another character"), "{wrong}");
        }
    }

    #[test]
    fn a_login_needs_a_user_and_a_password() {
        let login = |line: &str| {
            let mut notes = Vec::new();
            (discovery_login(&flags(line), &mut notes), notes.len())
        };
        let whole = (Some(("a".to_owned(), "b:c".to_owned())), 0);
        assert_eq!(login(""), (None, 0));
        assert_eq!(login("--discovery-user=a:b:c"), whole);
        assert_eq!(login("--discovery-user=a --discovery-password=b:c"), whole);
        assert_eq!([login("--discovery-user=a"), login("--discovery-password=a")], [(None, 1), (None, 1)]);
    }

    /// Regression: these texts gave one prefix that no key has, so nothing was limited.
    #[test]
    fn limits_mean_what_they_seem_to_or_are_refused() {
        let both = vec![("/a/".to_owned(), 1000), ("/b/".to_owned(), 1000)];
        for text in ["/a/ = 1KB, /b/ = 1KB", "/a/=1KB\n/b/=1KB\n", "/a/=1 KB,\r\n  /b/=1000\r\n"] {
            assert_eq!(prefix_quotas(text), Ok(both.clone()), "{text:?}");
        }
        for text in ["/a/=1KB /b/=1KB", "/a/=1000;/b/=1KB", "/a/ = 1 KB /b/ = 1 KB", "/a/=1KB/b/=1KB"] {
            assert!(prefix_quotas(text).unwrap_err().contains("several limits"), "{text}");
        }
        assert!(prefix_quotas("/a/==1KB").is_err());
        assert!(prefix_quotas("'/a/'=1KB").unwrap_err().contains("quotes"));
        assert!(prefix_quotas("/a/=1KB,/a/=2KB").unwrap_err().contains("second limit"));
        assert_eq!(prefix_quotas("/zone=1/my keys/=5"), Ok(vec![("/zone=1/my keys/".to_owned(), 5)]));
    }
}
