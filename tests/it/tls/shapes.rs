//! Many kinds of certificates, valid and invalid. Our programs must accept and refuse the same ones as etcd.
//!
//! Clients present each certificate to a server, servers present it to a client, and members present some of them to
//! each other. The result of etcd's server with etcd's `etcdctl`, in the same run, is the expected one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use tests::{Authority, KeyPair, Member, Options, Program, eventually, skipped};
use tokio::process::Command;

/// Shell functions and variables for the scripts below.
const WORDS: &str = r#"
curve() { case $1 in P-*) echo "-algorithm EC -pkeyopt ec_paramgen_curve:$1" ;; *) echo "-algorithm $1" ;; esac; }
key() { openssl genpkey $(curve "$2") -out "$1.key"; } # NAME KIND
authority() { # NAME KIND [ARGUMENT...]: signed by itself, for every purpose, valid for this machine
    name=$1 kind=$2; shift 2
    key "$name" "$kind"
    openssl req -x509 -key "$name.key" -days 30 -subj "/CN=$name" -addext "$here" -out "$name.crt" "$@"
}
sign() { # NAME AUTHORITY EXTENSIONS [ARGUMENT...]
    name=$1 authority=$2; printf "$3" >extensions; shift 3
    [ -e "$name.key" ] || key "$name" P-256
    openssl req -new -key "$name.key" -subj "/CN=$name" -out request
    openssl x509 -req -in request -CA "$authority.crt" -CAkey "$authority.key" -CAcreateserial -days 30 \
        -extfile extensions -out "$name.crt" "$@"
}
edited() { authority ca P-256; key leaf "$1"; sign leaf ca "$both"; eval "$3" <"$2" >new; mv new "$2"; } # KIND FILE COMMAND
here=subjectAltName=IP:127.0.0.1,DNS:localhost
both="basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth,clientAuth\n$here\n"
"#;

/// The kinds of certificates: a name, and the script that creates `leaf.crt`, `leaf.key` and the trusted `ca.crt`.
const SHAPES: &[(&str, &str)] = &[
    ("signed by an authority", r#"authority ca P-256; sign leaf ca "$both""#),
    ("server, client and authority at once", r#"authority leaf P-256; cp leaf.crt ca.crt"#),
    (
        "version 1",
        r#"authority ca P-256; key leaf P-256; openssl req -new -key leaf.key -subj /CN=leaf -out request
           openssl x509 -req -in request -CA ca.crt -CAkey ca.key -CAcreateserial -days 30 -out leaf.crt"#,
    ),
    ("a key on P-521", r#"authority ca P-256; key leaf P-521; sign leaf ca "$both""#),
    ("an authority on P-521", r#"authority ca P-521; sign leaf ca "$both""#),
    ("an authority on P-521 that signs with SHA-512", r#"authority ca P-521; sign leaf ca "$both" -sha512"#),
    (
        "as etcd makes them with --auto-tls",
        r#"authority leaf P-521 -addext keyUsage=digitalSignature,cRLSign -addext extendedKeyUsage=serverAuth
           cp leaf.crt ca.crt"#,
    ),
    ("P-256 with SHA-512", r#"authority ca P-256; sign leaf ca "$both" -sha512"#),
    ("P-384 with SHA-512", r#"authority ca P-384; sign leaf ca "$both" -sha512"#),
    ("Ed25519", r#"authority ca ED25519; key leaf ED25519; sign leaf ca "$both""#),
    ("RSA", r#"authority ca RSA; key leaf RSA; sign leaf ca "$both""#),
    ("SHA-1", r#"authority ca P-256; sign leaf ca "$both" -sha1"#),
    (
        "an authority as server and client",
        r#"authority ca P-256; sign leaf ca "basicConstraints=CA:TRUE\n$here\n""#,
    ),
    (
        "trusted itself, while its authority is not",
        r#"authority other P-256; sign leaf other "$both"; cp leaf.crt ca.crt"#,
    ),
    ("of another authority", r#"authority ca P-256; authority other P-256; sign leaf other "$both""#),
    (
        "of another authority with the same name",
        r#"authority ca P-256; mv ca.key other.key; mv ca.crt other.crt; authority ca P-256; sign leaf other "$both""#,
    ),
    (
        "through an intermediate authority",
        r#"authority ca P-256; sign middle ca "basicConstraints=CA:TRUE\n"; sign leaf middle "$both"
           cat middle.crt >>leaf.crt"#,
    ),
    (
        "through a certificate that is no authority",
        r#"authority ca P-256; sign middle ca "$both"; sign leaf middle "$both"; cat middle.crt >>leaf.crt"#,
    ),
    (
        "through more authorities than allowed",
        r#"authority ca P-256; sign first ca "basicConstraints=CA:TRUE,pathlen:0\n"
           sign second first "basicConstraints=CA:TRUE\n"; sign leaf second "$both"; cat second.crt first.crt >>leaf.crt"#,
    ),
    ("for servers alone", r#"authority ca P-256; sign leaf ca "extendedKeyUsage=serverAuth\n$here\n""#),
    ("for clients alone", r#"authority ca P-256; sign leaf ca "extendedKeyUsage=clientAuth\n$here\n""#),
    ("for another address", r#"authority ca P-256; sign leaf ca "subjectAltName=IP:10.0.0.1\n""#),
    ("without alternative names", r#"authority ca P-256; sign leaf ca "basicConstraints=CA:FALSE\n""#),
    (
        "with a critical extension that nobody knows",
        r#"authority ca P-256; sign leaf ca "1.2.3.4=critical,ASN1:UTF8String:x\n$both""#,
    ),
    (
        "of an authority for this address",
        r#"authority ca P-256 -addext "nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0"; sign leaf ca "$both""#,
    ),
    (
        "of an authority for other addresses",
        r#"authority ca P-256 -addext "nameConstraints=critical,permitted;IP:10.0.0.0/255.0.0.0"; sign leaf ca "$both""#,
    ),
    (
        "a key without its public part",
        "edited P-256 leaf.key 'openssl ec -no_public | openssl pkcs8 -topk8 -nocrypt'",
    ),
    ("the same on P-384, as SEC1", "edited P-384 leaf.key 'openssl ec -no_public'"),
    ("a key with a compressed public part", "edited P-256 leaf.key 'openssl ec -conv_form compressed'"),
    ("PKCS#8 with the label of SEC1", r#"edited P-521 leaf.key 'sed "s/PRIVATE/EC PRIVATE/"'"#),
    ("SEC1 with a label of its own", r#"edited P-256 leaf.key 'openssl ec | sed "s/EC PRIV/ECDSA PRIV/"'"#),
    (
        "PKCS#1 with the label of PKCS#8",
        r#"edited RSA leaf.key 'openssl rsa -traditional | sed "s/RSA PRIV/PRIV/"'"#,
    ),
    ("indented, with a header", r#"edited P-256 leaf.crt 'sed -e "/^-/!s/^/  /" -e "1a Comment: a"'"#),
    (
        "after a damaged block",
        r#"edited P-256 leaf.crt 'head -n 3 ca.crt; echo ?; tail -n 1 ca.crt; cat leaf.crt'"#,
    ),
    ("of an authority with another label", r#"edited P-256 ca.crt 'sed "s/CERTIFICATE/X509 CERTIFICATE/"'"#),
    ("expired", r#"authority ca P-256; sign leaf ca "$both" -days -1"#),
    (
        "of an expired authority",
        r#"authority ca P-256; sign leaf ca "$both"; openssl x509 -in ca.crt -signkey ca.key -days -1 -out old; mv old ca.crt"#,
    ),
];

/// The certificates that members present to each other. These are only a few, because a cluster takes long to start.
const AMONG_MEMBERS: &[&str] = &[
    "server, client and authority at once",
    "version 1",
    "a key on P-521",
    "for servers alone",
    "for another address",
];

/// Creates a certificate in a directory of its own.
async fn make(dir: &Path, (name, script): (&str, &str)) -> Result<KeyPair> {
    let dir = dir.join(name.replace(' ', "-"));
    fs::create_dir_all(&dir)?;
    let made =
        Command::new("bash").args(["-euc", &format!("{WORDS}{script}")]).current_dir(&dir).output().await?;
    ensure!(made.status.success(), "{name}: {}", String::from_utf8_lossy(&made.stderr));
    Ok(KeyPair { cert: dir.join("leaf.crt"), key: dir.join("leaf.key"), ca: dir.join("ca.crt") })
}

/// etcd's server and `etcdctl`, if they and `openssl` are available.
fn official_programs() -> Option<(Program, PathBuf)> {
    let official = Program::etcd().zip(std::env::var_os("OFFICIAL_ETCDCTL_BIN"));
    let has_openssl = std::process::Command::new("openssl").arg("version").output().is_ok();
    match official {
        Some((etcd, etcdctl)) if has_openssl => Some((etcd, etcdctl.into())),
        _ => {
            skipped("shapes of certificates", "REAL_ETCD_BIN, OFFICIAL_ETCDCTL_BIN or openssl is missing");
            None
        }
    }
}

/// Whether a client that presents this certificate and trusts this authority can write.
async fn writes(etcdctl: &Path, member: &Member, shown: &KeyPair, trusted: &Path) -> Result<bool> {
    let mut command = Command::new(etcdctl);
    command.args(["--endpoints", &member.client_url(), "--command-timeout=3s", "--dial-timeout=2s"]);
    command.arg("--cert").arg(&shown.cert).arg("--key").arg(&shown.key).arg("--cacert").arg(trusted);
    command.args(["put", "k", "v"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(command.status().await.with_context(|| etcdctl.display().to_string())?.success())
}

/// Starts a server that presents the certificate in `dir`, and that trusts all authorities of the tested certificates.
async fn server(program: Program, dir: PathBuf, good: &KeyPair, trusted: &Path) -> Result<Member> {
    fs::create_dir(&dir)?;
    let tls = KeyPair { cert: dir.join("server.crt"), key: dir.join("server.key"), ca: trusted.to_owned() };
    show(&tls, good)?;
    let mut options = Options::new(program);
    options.tls = Some(tls);
    Member::start_with(options).await
}

/// Replaces the certificate that a server presents.
fn show(shown: &KeyPair, other: &KeyPair) -> Result<()> {
    for (to, from) in [(&shown.cert, &other.cert), (&shown.key, &other.key)] {
        let new = to.with_extension("new");
        fs::copy(from, &new)?;
        fs::rename(new, to)?;
    }
    Ok(())
}

/// Regression test: our server, which uses rustls, refused certificates that etcd accepts: self-signed ones, those of
/// version 1, keys on P-521.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_and_clients_take_the_certificates_that_etcd_takes() -> Result<()> {
    let Some((etcd, etcdctl)) = official_programs() else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let shapes = try_join_all(SHAPES.iter().map(|shape| make(dir.path(), *shape))).await?;
    let good = Authority::new(&dir.path().join("good"))?.issue("good")?;
    let mut trusted = fs::read(&good.ca)?;
    for shape in &shapes {
        trusted.extend(fs::read(&shape.ca)?);
    }
    let trusted_by_servers = dir.path().join("trusted.crt");
    fs::write(&trusted_by_servers, trusted)?;
    let members = [
        server(etcd, dir.path().join("etcd"), &good, &trusted_by_servers).await?,
        server(Program::ours(), dir.path().join("ours"), &good, &trusted_by_servers).await?,
    ];
    let tools = [etcdctl, Program::etcdctl()];
    let equal = |verdicts: &[bool]| verdicts.iter().all(|verdict| *verdict == verdicts[0]);
    // The results in this order: etcd with its etcdctl, etcd with ours, our server with etcd's, ours with ours.
    let verdicts = async |shown: &KeyPair, trusted: &Path| -> Result<Vec<bool>> {
        let mut verdicts = Vec::new();
        // On a busy machine a client may time out, so only a difference that occurs three times counts.
        for _ in 0..3 {
            let ways = members.iter().flat_map(|member| tools.iter().map(move |tool| (member, tool)));
            verdicts = try_join_all(ways.map(|(member, tool)| writes(tool, member, shown, trusted))).await?;
            if equal(&verdicts) {
                break;
            }
        }
        Ok(verdicts)
    };
    let as_clients = SHAPES.iter().zip(&shapes).map(|((name, _), shape)| {
        let verdicts = verdicts(shape, &good.ca);
        async move { Ok::<_, anyhow::Error>((name, "client", verdicts.await?)) }
    });
    // Several at a time, because clients that are refused mostly wait for their timeout.
    let mut all: Vec<_> = stream::iter(as_clients).buffered(4).try_collect().await?;
    for ((name, _), shape) in SHAPES.iter().zip(&shapes) {
        for member in &members {
            show(member.options().tls.as_ref().context("a server with TLS")?, shape)?;
        }
        all.push((name, "server", verdicts(&good, &shape.ca).await?));
    }
    let wrong: Vec<_> = all.iter().filter(|(_, _, verdicts)| !equal(verdicts)).collect();
    ensure!(wrong.is_empty(), "{wrong:#?}");
    ensure!(
        all.iter().any(|(_, _, verdicts)| verdicts[0]) && all.iter().any(|(_, _, verdicts)| !verdicts[0])
    );
    Ok(())
}

/// Returns true if two members that both use this certificate form a cluster.
///
/// If `should` is true, the function ignores rejected connections, and waits for the cluster. On a busy machine, a handshake
/// can time out, and the member logs that as a rejection too.
async fn forms_cluster(program: &Program, shape: &KeyPair, should: bool) -> Result<bool> {
    let mut members = Vec::new();
    for name in ["a", "b"] {
        let mut options = Options::new(program.clone());
        options.name = name.to_owned();
        options.peer_tls = Some(shape.clone());
        members.push(Member::prepare(options)?);
    }
    Member::spawn_cluster(&mut members)?;
    let says = |text: &str| members.iter().any(|member| member.log().contains(text));
    eventually("a verdict", || async {
        ensure!(
            says("ready to serve client requests") || !should && says("rejected connection on peer endpoint")
        );
        Ok(())
    })
    .await?;
    Ok(says("ready to serve client requests"))
}

/// Regression test: three members with the same self-signed certificate never formed a cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_take_the_certificates_that_etcds_members_take() -> Result<()> {
    let Some((etcd, _)) = official_programs() else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    for shape in SHAPES.iter().filter(|(name, _)| AMONG_MEMBERS.contains(name)) {
        let files = make(dir.path(), *shape).await?;
        let theirs = forms_cluster(&etcd, &files, false).await?;
        let ours = forms_cluster(&Program::ours(), &files, theirs).await.context(shape.0)?;
        ensure!(theirs == ours, "{}: etcd's members form a cluster: {theirs}, ours: {ours}", shape.0);
    }
    Ok(())
}
