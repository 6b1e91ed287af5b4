//! The pods of `packaging/kubernetes.yaml` form a cluster. They run as processes here, on loopback.

use std::process::Command;

use quorate_node::config::NodeConfig;
use yaml_rust2::{Yaml, YamlLoader};

use crate::common::{Cluster, ask, http_get, quorate, run, wait_until};

#[test]
#[ignore = "long"]
fn the_pods_start_together_and_become_ready() {
    let all = YamlLoader::load_from_str(include_str!("../../packaging/kubernetes.yaml")).unwrap();
    let object = |kind: &str, name: &str| {
        let is_it = |it: &&Yaml| {
            it["kind"].as_str() == Some(kind) && it["metadata"]["name"].as_str() == Some(name)
        };
        all.iter().find(is_it).unwrap()
    };
    let set = &object("StatefulSet", "quorate")["spec"];
    let names = &object("Service", set["serviceName"].as_str().unwrap())["spec"];
    // A pod cannot become ready alone, so all pods must start and get DNS names first.
    assert_eq!(set["podManagementPolicy"].as_str(), Some("Parallel"));
    assert_eq!(names["publishNotReadyAddresses"].as_bool(), Some(true));

    let container = &set["template"]["spec"]["containers"][0];
    let mut cluster =
        Cluster::new(set["replicas"].as_i64().unwrap() as u32).fixed("the pods of a manifest");
    let home = cluster.dir.path().display().to_string();
    let made =
        run(quorate().args(["certs", "1=quorate", "2=quorate", "3=quorate"]).current_dir(&home));
    assert_eq!(made.0, Some(0), "{made:?}");
    let script = container["command"][2].as_str().unwrap().replace("exec quorate", "true");
    let script = script.replace("/run/quorate", &home).replace("/etc/quorate", &home);
    let bootstrap = object("ConfigMap", "quorate")["data"]["bootstrap"].as_str().unwrap();
    for (i, own) in cluster.configs.iter_mut().enumerate() {
        let pod = format!("quorate-{i}");
        let env = [
            ("POD", &*pod),
            ("NAMESPACE", "shop"),
            ("BOOTSTRAP", bootstrap),
            ("TOKEN", &"t".repeat(32)),
        ];
        assert_eq!(run(Command::new("sh").args(["-ec", &script]).envs(env)).0, Some(0));
        let written = NodeConfig::read(format!("{home}/node.toml").as_ref()).unwrap();
        let written = NodeConfig { dir: own.dir.clone(), ..written };
        assert_eq!(written.nodes[i].peer, format!("{pod}.quorate-nodes.shop.svc:7201"));
        assert_eq!(quorate_node::Exposure::of(&written), quorate_node::Exposure::default());
        let NodeConfig { listen_peer, listen_resp, listen_debug, nodes, .. } = own.clone();
        *own = NodeConfig { listen_peer, listen_resp, listen_debug, nodes, ..written };
    }
    let probe = |cluster: &Cluster, i, name: &str| {
        let path = container[name]["httpGet"]["path"].as_str().unwrap();
        wait_until(name, || http_get(cluster.debug(i), path));
    };
    for i in 0..3 {
        cluster.start(i);
        probe(&cluster, i, "livenessProbe");
    }
    (0..3).for_each(|i| probe(&cluster, i, "readinessProbe"));
    ask::<()>(&cluster, 0, &["SET", "k", "v"]);
    assert_eq!(ask::<String>(&cluster, 2, &["GET", "k"]), "v");
}
