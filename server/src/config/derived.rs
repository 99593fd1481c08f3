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

/// The prefixes of keys in `--prefix-quotas`, each with its limit in bytes.
///
/// # Errors
/// When a part is not `prefix=bytes`, or if no character follows a `*`.
pub fn prefix_quotas(text: &str) -> Result<Vec<(String, i64)>, String> {
    let parse = |part: &str| {
        let (prefix, bytes) = part.rsplit_once('=')?;
        let bytes = gotext::parse_size(bytes.strip_prefix('+').unwrap_or(bytes)).ok()?.try_into().ok()?;
        (!prefix.is_empty()).then(|| (prefix.to_owned(), bytes))
    };
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(|part| {
        let parsed = parse(part).ok_or_else(|| {
            format!("--prefix-quotas: {part:?} is not prefix=bytes: write, for example, /a/=500MB,/b/=1.5GiB")
        })?;
        match parsed.0.ends_with('*') || parsed.0.contains("**") {
            true => Err(format!("--prefix-quotas: {part:?} needs another character after a *")),
            false => Ok(parsed),
        }
    });
    parts.collect()
}

/// Warnings about limits that are allowed, but probably mistyped.
pub fn doubtful_limits(flags: &Flags, prefix_quotas: &[(String, i64)]) -> Vec<Note> {
    let sizes = [
        ("--request-memory", flags.request_memory.0),
        ("--memory-budget", flags.memory_budget.0 as i64),
        ("--long-write-rate", flags.long_write_rate.0 as i64),
    ];
    let tiny = sizes.into_iter().filter(|(_, bytes)| (1..1 << 20).contains(bytes)).map(|(flag, bytes)| {
        Note::warning(
            "a size without a unit is in bytes: write, for example, 512MiB",
            format!("{flag}={bytes}"),
        )
    });
    let joined = prefix_quotas.iter().filter(|(prefix, _)| prefix.contains('=')).map(|(prefix, _)| {
        Note::warning("a prefix in --prefix-quotas contains '=': a comma separates two limits", prefix)
    });
    tiny.chain(joined).collect()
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

    /// Regression: a semicolon joined two limits into one prefix that no key has.
    #[test]
    fn mistyped_limits_get_a_warning() {
        let warnings = |line: &str| {
            let flags = flags(line);
            doubtful_limits(&flags, &prefix_quotas(&flags.prefix_quotas).expect(line)).len()
        };
        assert_eq!(warnings("--prefix-quotas=/a/=1kB,/b/=1kB --request-memory=512MiB"), 0);
        assert_eq!(warnings("--prefix-quotas=/a/=1kB;/b/=1kB"), 1);
        assert_eq!(warnings("--request-memory=512 --memory-budget=512 --long-write-rate=32"), 3);
    }
}
