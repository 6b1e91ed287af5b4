//! Keeps the passwords of URLs out of the list of processes, which every user of the machine can read.
//!
//! The program replaces itself at once with a run whose arguments lack them. They travel in its environment, which is private.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

const HIDDEN: &str = "(hidden)";

fn variable(position: usize) -> String {
    format!("QUORATE_ARGUMENT_{position}")
}

/// Returns the argument without its password, if it has a URL with one.
fn masked(argument: &str) -> Option<String> {
    let (scheme, rest) = argument.split_once("://")?;
    let (login, address) = rest.rsplit_once('@')?;
    let (user, password) = login.split_once(':')?;
    (password != HIDDEN).then(|| format!("{scheme}://{user}:{HIDDEN}@{address}"))
}

/// Returns the arguments as the user has given them. It may start the program anew.
pub(crate) fn whole() -> Vec<OsString> {
    let given = Vec::from_iter(env::args_os());
    let masks = Vec::from_iter(given.iter().map(|argument| argument.to_str().and_then(masked)));
    if masks.iter().any(Option::is_some)
        && let Ok(program) = env::current_exe()
    {
        let mut command = Command::new(program);
        command.arg0(&given[0]);
        for (position, (argument, mask)) in given.iter().zip(masks).enumerate().skip(1) {
            match mask {
                Some(mask) => command.arg(mask).env(variable(position), argument),
                None => command.arg(argument),
            };
        }
        // If this fails, the command still does its work.
        let _ = command.exec();
    }
    // A child process inherits the variables, but has other arguments.
    let restored = |(position, argument): (usize, OsString)| {
        let whole = env::var(variable(position)).ok();
        whole
            .filter(|whole| masked(whole).is_some_and(|mask| argument == *mask))
            .map_or(argument, Into::into)
    };
    given.into_iter().enumerate().map(restored).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_of_a_url_is_masked_and_only_once() {
        let mask = masked("--node=redis://me:a@b:c@host:1/0").unwrap();
        assert_eq!(mask, "--node=redis://me:(hidden)@host:1/0");
        for plain in [&*mask, "redis://host:1", "redis://me@host:1", "me:secret@host"] {
            assert_eq!(masked(plain), None);
        }
    }
}
