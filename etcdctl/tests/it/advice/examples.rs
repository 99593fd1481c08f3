//! The examples for a new user give the results that they promise.

use std::fs;

use crate::advice::guide::{Guide, root};
use crate::advice::printed::one_member;

#[test]
fn the_transcript_of_the_readme_is_real_output() {
    let hosts = one_member();
    let readme = fs::read_to_string(root().join("README.md")).expect("the README exists");
    let blocks = readme.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let printed: String = blocks.collect();
    assert!(printed.contains("--apply"), "{printed}");

    let mut real = String::new();
    for command in printed.lines().filter_map(|line| line.strip_prefix("$ ")) {
        real += &format!("$ {command}\n{}", hosts.run(1, &format!("{command} 2>&1")));
    }
    assert_eq!(real, printed);
}

/// Patroni logs in at the JSON gateway, which refuses a certificate with a common name.
#[test]
fn the_certificate_and_the_user_for_patroni_work_at_the_gateway() {
    let mut hosts = one_member();
    let guide = Guide::read("clients.md");
    hosts.run(1, "etcdctl user add root:PASSWORD; etcdctl auth enable");
    hosts.profile += "export ETCDCTL_USER=root:PASSWORD\n";
    hosts.run(1, &guide.block("connect-patroni", 0));
    // Instead of the prompt, the password follows the name.
    hosts.run(1, &guide.block("connect-patroni", 1).replace("user add patroni", "user add patroni:PASSWORD"));

    hosts.profile += r#"cd ~/etcd-pki/patroni
        post() { curl -sS --noproxy '*' --cacert ca.crt --cert patroni.crt --key patroni.key "https://10.0.0.1:2379/v3/$@"; }
        token=$(post auth/authenticate -d '{"name":"patroni","password":"PASSWORD"}' | grep -oP '"token":"\K[^"]+')
        put() { post kv/put -H "Authorization: $token" -d "{\"key\":\"$(printf $1 | base64)\"}"; }"#;
    let own = hosts.run(1, "put /patroni/leader");
    assert!(own.contains("revision"), "{own}");
    let foreign = hosts.run(1, "put /vault/lock");
    assert!(foreign.contains("permission denied"), "{foreign}");
}
