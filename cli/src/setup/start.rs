//! `quorate start`: runs a node that `init` or `join` has set up.

use std::path::Path;

use clap::Args as ClapArgs;

use super::home::{CONFIG, DEFAULT, FOUNDING, Home};
use super::service::Service;
use super::{Place, join};
use crate::exit::{Done, Failure};
use crate::node;

/// `quorate start`.
#[derive(Debug, ClapArgs)]
#[command(mut_arg("dir", |dir| dir.help("The node's directory [default: quorate-node, or the package's service]")))]
#[command(mut_arg("certs", |certs| certs.hide(true)))]
pub(crate) struct Args {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    pub(crate) running: node::Running,
}

/// Runs `quorate start`.
pub(crate) fn run(Args { place, running }: &Args) -> Done {
    resume(place, running)
}

pub(super) fn resume(place: &Place, running: &node::Running) -> Done {
    if let Some(service) = Service::of(place)? {
        return service.start(place, running.json);
    }
    let dir = place.dir.as_deref().unwrap_or(Path::new(DEFAULT));
    let missing = || {
        Failure::refused(format!(
            "{} has no node. Mount its disk, or name it with --dir. If it is lost, run `quorate join` with a line of \
             `quorate token create`",
            dir.display()
        ))
    };
    // Nothing may be created where a disk is not mounted.
    dir.join(CONFIG).exists().then_some(()).ok_or_else(missing)?;
    let home = Home::take(place)?;
    let file = home.read()?.ok_or_else(missing)?;
    home.forget(FOUNDING);
    node::serve(join::resume(home, place, None, file)?, running)
}
