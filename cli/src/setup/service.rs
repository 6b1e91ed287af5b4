//! `init` and `join` on a machine with the Debian package: they set up its service, and then exit.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_node::config::NodeConfig;
use quorate_tools::doctor::INSTALLED;
use quorate_tools::status::{Status, ask_local};
use serde_json::json;

use super::addresses::everywhere;
use super::home::{Home, absolute, disk};
use super::init::Founded;
use super::{Place, join};
use crate::clock;
use crate::exit::{Done, Failure, Kind, print};
use crate::output::say;

/// How long the command waits for the node to become a member.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(100);

/// The package's service.
pub(super) struct Service {
    home: Home,
    file: NodeConfig,
}

fn systemctl(verb: &str) -> Done {
    let status = Command::new("systemctl").args([verb, "quorate"]).status();
    let text = format!("`systemctl {verb} quorate` has failed; see `journalctl -u quorate`");
    status.is_ok_and(|status| status.success()).then_some(()).ok_or(Failure::refused(text))
}

/// Does `work` while the service is stopped. The service starts again, also after a failure.
fn while_stopped<T>(work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    systemctl("stop")?;
    let done = work();
    let started = systemctl("start");
    done.and_then(|done| started.map(|()| done))
}

fn status(config: &NodeConfig) -> Option<Status> {
    ask_local(config.listen_debug, config.debug_token.as_deref()).ok()
}

/// Waits until the node's status is as wanted.
fn await_status(config: &NodeConfig, is_wanted: fn(&Status) -> bool) -> Option<Status> {
    let begun = clock::now();
    loop {
        let now = status(config).filter(is_wanted);
        if now.is_some() || begun.elapsed() > PATIENCE {
            return now;
        }
        clock::pause(LOOK);
    }
}

/// Waits until the node is a member, and says so.
fn report(config: &NodeConfig, json: bool) -> Done {
    let node = config.node;
    await_status(config, |now| now.ready && now.is_member()).ok_or_else(|| {
        let text = format!("node {node} is set up, but is no member yet. It may still copy data; see `sudo quorate doctor`");
        Failure::new(Kind::Unknown, text)
    })?;
    let text = format!("node {node} is a member now, and runs as the service quorate");
    let _ = print(json, &json!({ "event": "member", "node": node }), &text);
    Ok(())
}

impl Service {
    /// Returns the service, if systemd runs the package's and no --dir is given.
    pub(super) fn of(place: &Place) -> Result<Option<Service>, Failure> {
        let installed = Path::new(INSTALLED);
        let has_unit =
            ["/run/systemd/system", "/usr/lib/systemd/system/quorate.service", INSTALLED];
        if place.dir.is_some() || !has_unit.iter().all(|path| Path::new(path).exists()) {
            return Ok(None);
        }
        if !rustix::process::geteuid().is_root() {
            return Err(Failure::usage(
                "run this with sudo to set up the package's service, or name a --dir",
            ));
        }
        let file = NodeConfig::read(installed).map_err(Failure::usage)?;
        let (dir, data) = (installed.with_file_name(""), file.dir.clone());
        let owner = fs::metadata(&data).map_err(|error| disk(&data, &error))?;
        let certs = absolute(place.certs.as_ref().unwrap_or(&dir))?;
        let home = Home { dir, certs, data, owner: Some((owner.uid(), owner.gid())), lock: None };
        Ok(Some(Service { home, file }))
    }

    /// Whether the node is still the lone one that the installation has started.
    fn is_as_installed(&self) -> bool {
        let NodeConfig { tls, nodes, listen_peer, .. } = &self.file;
        tls.is_none() && nodes.len() == 1 && listen_peer.ip().is_loopback()
    }

    /// Makes the service's store the first node of a cluster.
    pub(super) fn init(
        self,
        json: bool,
        found: impl FnOnce(&Home, NodeConfig) -> Result<Founded, Failure>,
    ) -> Done {
        if !self.is_as_installed() {
            return Err(Failure::refused(format!(
                "{INSTALLED} is set up already: `quorate token create` lets further machines join"
            )));
        }
        let (config, text) = while_stopped(|| {
            let founded = found(&self.home, self.file)?;
            let text = founded.instructions(&self.home, json, true);
            Ok((founded.file, text))
        })?;
        let _ = say(&text);
        report(&config, json)
    }

    /// Starts the service, or restarts it if `place` changes its configuration.
    pub(super) fn start(self, place: &Place, json: bool) -> Done {
        let before = self.file.clone();
        let config = join::resume(self.home, place, None, self.file)?.file;
        systemctl(if config == before { "start" } else { "restart" })?;
        report(&config, json)
    }

    /// Makes the service a node of another cluster, unless its own store has keys.
    pub(super) fn join(self, place: &Place, via: &str, json: bool) -> Done {
        let is_new = self.is_as_installed();
        let Service { home, file } = self;
        if is_new {
            systemctl("start")?;
            let own = await_status(&file, |now| now.ready);
            if !own.is_some_and(|own| own.groups.iter().all(|group| group.status.size.0 == 0)) {
                return Err(Failure::refused(format!(
                    "the store in {} may have keys, which joining would delete. Save them with `quorate backup`, and run FLUSHALL",
                    home.data.display()
                )));
            }
        }
        let config = while_stopped(|| {
            if !is_new {
                return Ok(join::resume(home, place, Some(via), file)?.file);
            }
            let (file, ports) = join::enroll(&home, place, via, everywhere)?;
            home.delete_data()?;
            Ok(join::finish(home, file, ports)?.file)
        })?;
        report(&config, json)
    }
}
