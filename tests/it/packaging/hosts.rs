//! The packages on hosts that have a distribution's etcd. The real package managers run, and `hosts.sh` has the steps.

use std::fs;

use anyhow::{Result, ensure};

use super::{can_install, link_programs, make_package, on_a_copy};

const HOSTS: &str = include_str!("hosts.sh");

/// Makes a package twice, and runs each of these functions of `hosts.sh` with it.
fn check(kind: &str, tools: &str, functions: &[&str]) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    if !can_install(dir, &format!("the {kind} package beside etcd"), tools)? {
        return Ok(());
    }
    // No member runs here, so small programs do.
    let small = dir.join("small");
    fs::create_dir(&small)?;
    for program in ["etcd", "etcdctl", "etcdutl"] {
        fs::copy("/bin/true", small.join(program))?;
    }
    let native = link_programs(dir)?;
    let first = fs::read(make_package(dir, kind, &small, &native)?)?;
    let second = fs::read(make_package(dir, kind, &small, &native)?)?;
    ensure!(first == second, "two packages of the same programs differ");

    for function in functions {
        let output = on_a_copy(dir, &format!("{HOSTS}\n{function}"))?.output()?;
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{function} failed:\n{printed}");
    }
    Ok(())
}

#[test]
fn the_debian_package_touches_only_its_own_files() -> Result<()> {
    let functions = [
        "deb_keeps_the_operators_files",
        "deb_refuses_an_old_etcd",
        "unit_starts_no_empty_member_beside_data",
    ];
    check("deb", "apt-get dpkg", &functions)
}

#[test]
fn the_rpm_package_touches_only_its_own_files() -> Result<()> {
    let functions = [
        "rpm_keeps_the_operators_files",
        "rpm_refuses_an_old_etcd",
        "rpm_notices_the_settings_of_an_erased_etcd",
    ];
    check("rpm", "rpm rpmbuild", &functions)
}
