//! Each test makes a state, does what the doctor advises, and sees it healed. `copies`, `full_disks`, `rotation` and `setup` do so for their cures.

use std::{
    fs::{self, Permissions},
    os::unix::{
        fs::{MetadataExt, PermissionsExt, chown, symlink},
        process::CommandExt,
    },
    path::Path,
    process::Command,
    time::Duration,
};

use quorate_node::config::TlsMode::{Prefer, Require};
use quorate_test_support::tools::skip;
use quorate_tools::doctor::cures;
use serde_json::{Value as Json, json};

use crate::{
    common::{
        Cluster, ask, clients::faketime, joiner::Joiner, quorate, run, small_disk::SmallDisk,
        wait_until,
    },
    encryption::{certify, tls},
    growth::await_level,
    setup::Store,
};

/// Runs a doctor, and returns all its advice.
pub(crate) fn advice_of(doctor: &mut Command) -> Vec<String> {
    let (_, out, err) = run(doctor.arg("--json"));
    let answer: Json = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{out}{err}"));
    let findings = answer["findings"].as_array().unwrap_or_else(|| panic!("{out}"));
    findings.iter().filter_map(|it| it["advice"].as_str().map(String::from)).collect()
}

fn doctor(cluster: &Cluster, i: usize) -> Command {
    let mut doctor = quorate();
    doctor.args(["doctor", "--config"]).arg(cluster.config_file(i));
    doctor
}

fn has(mut doctor: Command, cure: &str) -> bool {
    advice_of(&mut doctor).iter().any(|advice| advice == cure)
}

pub(crate) fn advises(cluster: &Cluster, i: usize, cure: &str) {
    wait_until(&format!("the advice: {cure}"), || has(doctor(cluster, i), cure).then_some(()));
}

pub(crate) fn is_healed(cluster: &Cluster, i: usize, cure: &str) {
    wait_until(&format!("no more advice: {cure}"), || {
        (!has(doctor(cluster, i), cure)).then_some(())
    });
}

/// Follows the advice of node `i`, and checks that it then takes a write.
fn follow(cluster: &mut Cluster, i: usize, cure: &str, follow: impl FnOnce(&mut Cluster)) {
    advises(cluster, i, cure);
    follow(cluster);
    is_healed(cluster, i, cure);
    let set = || {
        redis::cmd("SET")
            .arg("key")
            .arg("value")
            .exec(&mut crate::common::connect(cluster.resp(i)).ok()?)
            .ok()
    };
    wait_until("a write", set);
}

/// Writes a CA like those of earlier versions, which expires in this many days.
pub(crate) fn old_authority(dir: &Path, days: i64) {
    let (key, mut params) =
        (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    params.distinguished_name.push(rcgen::DnType::CommonName, "An old authority");
    let until = jiff::Timestamp::now().as_second() + days * 86_400;
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(until as u64);
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(dir.join("ca.key"), key.serialize_pem()).unwrap();
    fs::set_permissions(dir.join("ca.key"), Permissions::from_mode(0o600)).unwrap();
}

fn nodes(count: u32) -> Cluster {
    Cluster::new(count).fixed("the doctor's advice")
}

fn reload(cluster: &Cluster, i: usize) {
    assert!(
        Command::new("kill")
            .args(["-HUP", &cluster.pid(i).to_string()])
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn advice_about_nodes_brings_them_back() {
    let mut cluster = nodes(3).ready();
    cluster.kill(2);
    follow(&mut cluster, 0, cures::EXAMINE_THERE, |cluster| {
        follow(cluster, 2, cures::START, |it| it.start(2))
    });
    (1..3).for_each(|i| cluster.kill(i));
    follow(&mut cluster, 0, cures::START_OTHERS, |cluster| (1..3).for_each(|i| cluster.start(i)));
    cluster.freeze(1, true);
    follow(&mut cluster, 1, cures::RESTART, |cluster| {
        cluster.kill(1);
        cluster.start(1);
    });
    cluster.wipe(1);
    follow(&mut cluster, 1, cures::MOUNT_OR_START, |cluster| cluster.start(1));
}

#[test]
fn member_that_does_not_vote_does_so_once_it_runs() {
    let mut cluster = nodes(1).ready();
    await_level(cluster.debug(0));
    let mut joiner = Joiner::new(&cluster, "new");
    let join =
        ["MEMBERS", "JOIN", "0000000000000007", &joiner.peer.to_string(), &joiner.resp.to_string()];
    ask::<()>(&cluster, 0, &join);
    fs::create_dir(&joiner.dir).unwrap();
    let joining = json!({ "ticket": 7, "listen_resp": joiner.resp, "listen_peer": joiner.peer, "listen_debug": joiner.debug });
    fs::write(joiner.dir.join("joining.json"), joining.to_string()).unwrap();
    follow(&mut cluster, 0, cures::AWAIT_VOTE, |cluster| joiner.start(cluster.resp(0)));
}

#[test]
fn advice_about_zones_lets_the_store_survive_each() {
    let mut store = Store::found(&["--zone", "a"]);
    let is_advised = |store: &Store, cure: &str, is_wanted| {
        let doctor = || advice_of(quorate().env("QUORATE_URL", &store.url).arg("doctor"));
        wait_until(cure, || (doctor().contains(&cure.into()) == is_wanted).then_some(()));
    };
    store.join(&["--zone", "A"]);
    is_advised(&store, cures::SET_ZONE, true);
    let token = store.token.clone();
    store.machines[1].process = None;
    store.machines[1].start(&["join", &token, "--zone", "b"]);
    is_advised(&store, cures::ADD_ZONES, true);
    is_advised(&store, cures::SET_ZONE, false);
    store.join(&["--zone", "c"]);
    is_advised(&store, cures::ADD_ZONES, false);
    store.machines[2].process = None;
    is_advised(&store, cures::MEND_OTHERS, true);
    store.machines[2].start(&["join", &token]);
    wait_until("all is well", || {
        store.with(&store.url, "doctor").1.contains("without any one of a, b, c").then_some(())
    });
}

#[test]
fn advice_about_the_directory_lets_the_node_start() {
    let mut cluster = nodes(3).ready();
    (0..2).for_each(|i| cluster.kill(i));
    let own = cluster.configs[0].dir.clone();
    for wrong in [cluster.configs[1].dir.clone(), cluster.config_file(1)] {
        cluster.kill(0);
        cluster.configs[0].dir = wrong;
        follow(&mut cluster, 0, cures::NAME_DIRECTORY, |cluster| {
            cluster.configs[0].dir.clone_from(&own);
            cluster.start(0);
        });
    }
}

#[test]
fn advice_about_mounts_lets_the_node_start() {
    let Some(mut disk) = SmallDisk::new(400) else { return };
    let mut cluster = nodes(1);
    cluster.configs[0].dir = disk.path.join("data");
    cluster.start_all();
    cluster.kill(0);
    assert!(disk.remount("ro"));
    follow(&mut cluster, 0, cures::REMOUNT, |cluster| {
        assert!(disk.remount("rw"));
        cluster.start(0);
    });

    // A link to another file system stands for a mount.
    let mut cluster = nodes(1);
    let is_other = |dir: &&str| {
        fs::metadata(dir).unwrap().dev() != fs::metadata(cluster.dir.path()).unwrap().dev()
    };
    let other =
        tempfile::tempdir_in(["/dev/shm", "/var/tmp"].into_iter().find(is_other).unwrap()).unwrap();
    let mount_point = cluster.dir.path().join("disk");
    symlink(other.path(), &mount_point).unwrap();
    cluster.configs[0].dir = mount_point.join("data");
    cluster.start_all();
    cluster.kill(0);
    fs::remove_file(&mount_point).unwrap();
    follow(&mut cluster, 0, cures::MOUNT, |cluster| {
        symlink(other.path(), &mount_point).unwrap();
        cluster.start(0);
    });
}

#[test]
fn advice_about_owners_gives_the_node_its_directory() {
    const NOBODY: u32 = 65534;
    let mut cluster = nodes(1).ready();
    let dir = cluster.configs[0].dir.clone();
    if chown(dir.join("lock"), Some(NOBODY), None).is_err() {
        return skip("only root gives files away");
    }
    let give = |user: u32| {
        assert!(
            Command::new("chown")
                .args(["-R", &user.to_string()])
                .arg(&dir)
                .status()
                .unwrap()
                .success()
        )
    };
    follow(&mut cluster, 0, cures::CHOWN, |_| give(0));
    // That user may not reach the binary where it is.
    let program = cluster.dir.path().join("quorate");
    fs::copy(quorate().get_program(), &program).unwrap();
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o755)).unwrap();
    let as_nobody = || {
        let mut doctor = Command::new(&program);
        doctor.args(["doctor", "--config"]).arg(cluster.config_file(0)).uid(NOBODY);
        doctor
    };
    assert!(has(as_nobody(), cures::AS_ROOT) && !has(doctor(&cluster, 0), cures::AS_ROOT));
    give(NOBODY);
    assert!(!has(as_nobody(), cures::AS_ROOT));
}

/// A clock that runs fast makes the syncs slow.
#[test]
fn advice_about_slow_syncs_ends_their_findings() {
    let Some(faketime) = faketime() else { return };
    let mut cluster = nodes(1).ready();
    cluster.kill(0);
    let busy = |cluster: &Cluster, times: u64| {
        let mut doctor = doctor(cluster, 0);
        doctor.env("LD_PRELOAD", &faketime).env("FAKETIME", format!("+0 x{times}"));
        doctor
    };
    let times = (2..12)
        .map(|power| 4u64.pow(power))
        .find(|it| has(busy(&cluster, *it), cures::RAISE_DEADLINE))
        .unwrap();
    cluster.configs[0].request_deadline_ms = 86_400_000;
    assert!(
        !has(busy(&cluster, times), cures::RAISE_DEADLINE)
            && has(busy(&cluster, times), cures::QUIET_DISK)
    );
    is_healed(&cluster, 0, cures::QUIET_DISK);
}

#[test]
fn advice_about_certificates_ends_their_findings() {
    let mut cluster = nodes(1);
    let dir = cluster.dir.path().join("certs");
    let certs = |words: &str| {
        assert_eq!(run(quorate().args(words.split(' ')).arg("--dir").arg(&dir)).0, Some(0))
    };
    cluster.configs[0].tls = tls(&dir, 1, Prefer, Require);
    old_authority(&dir, 10);
    follow(&mut cluster, 0, cures::MEND_TLS, |cluster| {
        certs("certs 1 --days 5");
        cluster.start(0);
    });
    follow(&mut cluster, 0, cures::RENEW, |_| certs("certs 1"));
    follow(&mut cluster, 0, cures::NAME_HOST, |cluster| {
        certs(&format!("certs 1={}", cluster.resp(0).ip()))
    });
    fs::set_permissions(dir.join("n1.key"), Permissions::from_mode(0o644)).unwrap();
    follow(&mut cluster, 0, cures::CHMOD, |_| {
        assert!(
            Command::new("chmod").arg("o-r").arg(dir.join("n1.key")).status().unwrap().success()
        );
    });
    let new = cluster.dir.path().join("new");
    follow(&mut cluster, 0, cures::REPLACE_CA, |cluster| {
        certify(cluster, &new);
        let both = [&dir, &new].map(|dir| fs::read(dir.join("ca.crt")).unwrap());
        fs::write(dir.join("ca.crt"), both.concat()).unwrap();
        ["n1.crt", "n1.key"]
            .iter()
            .for_each(|name| _ = fs::copy(new.join(name), dir.join(name)).unwrap());
        reload(cluster, 0);
    });
    let put = || {
        run(quorate()
            .args(["put", "k", "v", "--node", &cluster.resp(0).to_string(), "--ca"])
            .arg(new.join("ca.crt")))
    };
    wait_until("a client with the new CA", || (put().0 == Some(0)).then_some(()));
}

#[test]
fn advice_about_links_names_what_to_change() {
    let mut cluster = nodes(3);
    let dir = cluster.dir.path().join("certs");
    certify(&cluster, &dir);
    (cluster.configs[0].tls, cluster.configs[1].tls) =
        (tls(&dir, 1, Prefer, Prefer), tls(&dir, 2, Prefer, Require));
    (0..3).for_each(|i| cluster.start(i));
    follow(&mut cluster, 0, cures::READ_LOGS, |cluster| {
        wait_until("the reason", || {
            cluster.log(2).contains("give it a [tls] section").then_some(())
        });
        cluster.configs[2].tls = tls(&dir, 3, Prefer, Prefer);
        cluster.kill(2);
        cluster.start(2);
    });
}

#[test]
fn advice_about_the_archive_makes_it_whole() {
    let Some(mut disk) = SmallDisk::new(400) else { return };
    let mut cluster = nodes(1).ready();
    await_level(cluster.debug(0));
    let via = cluster.resp(0).to_string();
    let start = |place: &Path| run(quorate().args(["archive", "start", "--node", &via]).arg(place));
    assert!(run(&mut doctor(&cluster, 0)).1.contains(cures::START_ARCHIVE));
    assert_eq!(start(&disk.path.join("archive")).0, Some(0));
    assert!(!run(&mut doctor(&cluster, 0)).1.contains(cures::START_ARCHIVE));
    is_healed(&cluster, 0, cures::AWAIT_ARCHIVE);
    for moves in [false, true] {
        wait_until("a read-only disk", || disk.remount("ro").then_some(()));
        ask::<()>(&cluster, 0, &["INCR", "count"]);
        follow(&mut cluster, 0, cures::MEND_ARCHIVE, |cluster| match moves {
            true => _ = start(&cluster.dir.path().join("archive")),
            false => assert!(disk.remount("rw")),
        });
        is_healed(&cluster, 0, cures::AWAIT_ARCHIVE);
        assert_eq!(run(quorate().args(["archive", "status", "--node", &via])).0, Some(0));
    }
}

#[test]
fn every_cure_is_followed_by_a_test() {
    let tests = [
        include_str!("advice.rs"),
        include_str!("copies.rs"),
        include_str!("full_disks.rs"),
        include_str!("rotation.rs"),
        include_str!("setup.rs"),
        // This one needs other machines.
        include_str!("../../packaging/secrets.sh"),
    ]
    .concat();
    let names = include_str!("../../tools/src/doctor/cures.rs").split("pub const ").skip(1);
    for name in names.map(|rest| rest.split_once(':').unwrap().0) {
        assert!(
            [',', ')', '.'].iter().any(|end| tests.contains(&format!("cures::{name}{end}"))),
            "{name}"
        );
    }
}
