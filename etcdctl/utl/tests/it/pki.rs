//! Tests of `etcdutl pki`. OpenSSL judges the certificates.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::offline::{printed, refused};

const CREATE: &str = "pki create pki n1=10.0.0.1 n2=n2.example n3=fd00::3";

/// The CAs, a host and an application, as the guide of release 1.0.0-rc.2 has made them.
const BY_OPENSSL: &str = "mkdir -p pki/n1 && cd pki
    new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $1.key -out $1.crt \"${@:2}\"; }
    for ca in ca peer-ca; do new $ca -days 3650 -subj /CN=etcd-$ca && cp $ca.crt n1; done
    for cert in server:ca client:ca peer:peer-ca; do
        new n1/${cert%:*} -CA ${cert#*:}.crt -CAkey ${cert#*:}.key -subj /CN=n1 -addext basicConstraints=critical,CA:false \
            -addext subjectAltName=IP:10.0.0.1,IP:127.0.0.1,DNS:localhost
    done
    new patroni -CA ca.crt -CAkey ca.key -subj /O=patroni -addext basicConstraints=critical,CA:false
    printf '%s\\n' ETCD_NAME=n1 ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_ADVERTISE_PEER_URLS=https://10.0.0.1:2380 > n1/etcd.env";

fn created() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    printed(dir.path(), CREATE);
    dir
}

/// The output of a script, if it succeeds.
fn shell(dir: &Path, script: &str) -> Option<String> {
    let output = Command::new("bash").args(["-ec", script]).current_dir(dir).output().expect("bash runs");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn trusts(dir: &Path, ca: &str, certificate: &str) -> bool {
    shell(dir, &format!("openssl verify -purpose sslclient -CAfile {ca}.crt {certificate}.crt")).is_some()
}

fn names(dir: &Path, certificate: &str) -> String {
    shell(dir, &format!("openssl x509 -noout -subject -ext subjectAltName -in {certificate}.crt"))
        .expect("a certificate")
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("an entry").path()) {
        match path.is_dir() {
            true => all.extend(files(&path)),
            false => all.extend([(path.clone(), fs::read(path).expect("a file"))]),
        }
    }
    all
}

fn append(path: &Path, text: &str) {
    fs::write(path, fs::read_to_string(path).unwrap_or_default() + text).expect("written");
}

#[test]
fn clients_and_peers_have_separate_cas_and_private_keys() {
    let dir = created();
    let pki = dir.path().join("pki");
    for (host, check) in
        [("n1", "-verify_ip 10.0.0.1"), ("n2", "-verify_hostname n2.example"), ("n3", "-verify_ip fd00::3")]
    {
        for (ca, certificate) in [("ca", "server"), ("peer-ca", "peer")] {
            let verify = format!(
                "openssl verify -x509_strict -purpose sslserver {check} -CAfile {ca}.crt {certificate}.crt"
            );
            assert!(shell(&pki.join(host), &verify).is_some(), "{host}: {verify}");
        }
    }
    assert!(trusts(&pki, "ca", "n1/client") && !trusts(&pki, "peer-ca", "n1/client"));
    for (path, mode) in [
        ("", 0o700),
        ("n1", 0o700),
        ("ca.key", 0o600),
        ("n1/client.key", 0o600),
        ("n1/peer.key", 0o640),
        ("n1/etcd.env", 0o600),
    ] {
        assert_eq!(
            pki.join(path).metadata().expect("it exists").permissions().mode() & 0o777,
            mode,
            "{path}"
        );
    }
    assert!(!pki.join("n1/ca.key").exists());

    printed(dir.path(), "pki add-client pki patroni");
    printed(dir.path(), "pki add-client pki shop --common-name=alice");
    assert!(!names(&pki, "patroni/patroni").contains("CN") && names(&pki, "shop/shop").contains("alice"));
    assert!(trusts(&pki, "shop/ca", "shop/shop"));
}

#[test]
fn a_slip_or_a_second_run_changes_nothing() {
    let dir = created();
    let dir = dir.path();
    let done_twice = [CREATE, "pki add-host pki n1=10.0.0.1", "pki add-client pki shop"];
    printed(dir, done_twice[2]);
    let before = files(dir);
    for line in done_twice {
        assert!(printed(dir, line).contains("Nothing was changed"), "{line}");
    }
    for (line, cause) in [
        ("create pki n1=10.0.0.1", "hosts of another list"),
        ("create n1=10.0.0.1 n2=10.0.0.2", "the first argument must be the folder"),
        ("create new n1=10.0.0.1 n2=10.0.0.1", "two hosts have"),
        ("create new n1=https://10.0.0.1:2380", "without a scheme or a port"),
        ("create new n1=10.0.0.256", "is no address"),
        ("create new ../n1=10.0.0.1", "cannot be a name"),
        ("add-host pki n1=10.0.0.4", "this host has the address 10.0.0.1"),
        ("add-host pki n4=10.0.0.1", "this host has the address 10.0.0.1"),
        ("add-host pki/n1 n4=10.0.0.4", "it has no host"),
        ("add-host typo n4=10.0.0.4", "it has no ca.crt"),
        ("add-client pki ca", "taken by the CAs"),
        ("add-client pki n1", "a host has the name"),
        ("add-client pki shop --common-name=root", "another --common-name"),
        ("renew pki n9", "but only n1, n2, n3, shop"),
        ("replace-ca pki --stage=2", "To begin a new one, give --stage=1"),
        ("replace-ca pki", "To begin a new one, give --stage=1"),
    ] {
        let (_, error) = refused(dir, &format!("pki {line}"));
        assert!(error.contains(cause), "{line}: {error}");
    }
    assert!(files(dir) == before);
}

#[test]
fn an_interrupted_creation_goes_on_with_its_keys() {
    let dir = created();
    let pki = dir.path().join("pki");
    let key = fs::read(pki.join("ca.key")).expect("a key");
    for lost in ["n3/peer.crt", "n? ca.crt peer-ca.*"] {
        shell(&pki, &format!("rm -r {lost}")).expect("removed");
        printed(dir.path(), CREATE);
        assert!(trusts(&pki, "n1/peer-ca", "n3/peer") && trusts(&pki, "ca", "n3/server"), "{lost}");
        assert_eq!(fs::read(pki.join("ca.key")).expect("a key"), key);
    }
}

#[test]
fn a_new_host_gets_the_operators_settings_and_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    printed(dir.path(), "pki create pki n1=10.0.0.1 n2=10.0.0.2");
    let pki = dir.path().join("pki");
    for host in 1..=2 {
        let own =
            format!("ETCD_ARCHIVE = 's3://a b/$c'\r\nETCD_LISTEN_METRICS_URLS=http://10.0.0.{host}:2381\r\n");
        append(&pki.join(format!("n{host}/etcd.env")), &own);
        append(&pki.join(format!("n{host}/archive.keys")), "key");
    }
    append(&pki.join("n2/etcd.env"), "ETCD_LEADERSHIP=never\n");
    assert!(
        refused(dir.path(), "pki add-host pki n3=10.0.0.3").1.contains("n1 and n2 differ in ETCD_LEADERSHIP")
    );
    printed(dir.path(), "pki add-host pki n3=10.0.0.3 --like=n1");
    let values = ". ./etcd.env; echo $ETCD_NAME $ETCD_ARCHIVE $ETCD_LISTEN_METRICS_URLS $ETCD_INITIAL_CLUSTER_STATE $(cat archive.keys)";
    assert_eq!(
        shell(&pki.join("n3"), values).as_deref(),
        Some("n3 s3://a b/$c http://10.0.0.3:2381 existing key\n")
    );
    assert!(pki.join("n1/cluster-state.env").exists() && !pki.join("n3/cluster-state.env").exists());
}

#[test]
fn the_cas_of_openssl_renew_certificates_and_add_hosts() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    shell(dir.path(), BY_OPENSSL).expect("OpenSSL 3 makes the files");
    let pki = dir.path().join("pki");
    let before = files(&pki);
    let old_names = names(&pki, "n1/peer");
    printed(dir.path(), "pki renew pki");
    printed(dir.path(), "pki add-host pki n2=10.0.0.2");
    let after = files(&pki);
    for (file, is_new) in
        [("ca.key", false), ("peer-ca.crt", false), ("n1/etcd.env", false), ("n1/peer.key", true)]
    {
        assert_eq!(before[&pki.join(file)] != after[&pki.join(file)], is_new, "{file}");
    }
    for (ca, certificate) in
        [("ca", "n1/server"), ("peer-ca", "n1/peer"), ("peer-ca", "n2/peer"), ("ca", "patroni/patroni")]
    {
        assert!(trusts(&pki, ca, certificate), "{certificate}");
    }
    assert_eq!(names(&pki, "n1/peer"), old_names);
    assert_eq!(names(&pki, "patroni/patroni"), names(&pki, "patroni"));
    printed(dir.path(), "pki renew pki n1 --add-address=10.0.0.5");
    assert!(names(&pki, "n1/peer").contains("10.0.0.5"));
}

/// While the files are copied, one host is a stage ahead of another.
#[test]
fn each_stage_of_new_cas_works_with_the_stage_before() {
    let dir = created();
    let dir = dir.path();
    printed(dir, "pki add-client pki shop");
    shell(dir, "cp -r pki 0; rm pki/peer-ca.key").expect("copied");
    for stage in 1..=3 {
        printed(dir, &format!("pki replace-ca pki --stage={stage}"));
        shell(dir, &format!("cp -r pki {stage}")).expect("copied");
        for (one, other) in [(stage - 1, stage), (stage, stage - 1)] {
            for (ca, certificate) in
                [("n1/peer-ca", "n2/peer"), ("n1/ca", "shop/shop"), ("shop/ca", "n1/server")]
            {
                assert!(
                    trusts(dir, &format!("{one}/{ca}"), &format!("{other}/{certificate}")),
                    "{one} {other} {certificate}"
                );
            }
        }
        if stage < 3 {
            printed(dir, &format!("pki replace-ca pki --stage={stage}"));
            assert_eq!(shell(dir, &format!("diff -r pki {stage}")).as_deref(), Some(""));
        }
    }
    assert!(!trusts(dir, "3/n1/ca", "0/shop/shop") && !trusts(dir, "3/n1/peer-ca", "0/n2/peer"));
    assert!(shell(dir, "cmp 0/ca.key pki/retired/*/ca.key").is_some());

    // The last stage was killed between the two files of a CA.
    shell(dir, "cd 2; echo 3 > .stage; mv ca.key old.key; mv ca.new.key ca.key").expect("moved");
    printed(dir, "pki replace-ca 2 --stage=3");
    printed(dir, "pki renew 2");
    assert!(trusts(dir, "3/n1/ca", "2/shop/shop") && !trusts(dir, "2/n1/ca", "0/shop/shop"));
}
