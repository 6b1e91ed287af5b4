//! Whether Redis or Valkey can load a function library. While a library loads, they offer it much less than Quorate does.

use std::rc::Rc;

use bytes::Bytes;
use quorate_lua::{Args, Failure, Host, Libraries, Machine, Stop, Values};

use super::{SCRIPT_LIMITS, ScriptNames, functions::compiled};
use crate::Server;

/// A function library that a server cannot load. It would abort at the start of a file with it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("function library {library} fails while it loads: {reason}")]
#[non_exhaustive]
pub struct Unloadable {
    /// The library's name.
    pub library: String,
    /// The error of its code.
    pub reason: String,
}

/// Quorate has already checked the registered functions.
struct Ignoring;

impl Host for Ignoring {
    fn call(&mut self, _: &mut Machine<'_>, _: &str, _: Args) -> Result<Values, Stop> {
        Ok(vec![])
    }
}

/// Runs a stored library with only the names that `server` offers.
///
/// # Errors
/// If the library needs any other name.
pub fn try_loading(text: &Bytes, server: Server) -> Result<(), Unloadable> {
    let unloadable = |library, reason| Unloadable { library, reason };
    let (library, program) =
        compiled(text).map_err(|error| unloadable("?".into(), format!("{error:?}")))?;
    let names = if server.is_valkey() { &["redis", "server"][..] } else { &["redis"] };
    let numbers = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].map(|name| (name, 0.0));
    let numbers = [&numbers[..], &[("REDIS_VERSION_NUM", f64::from(0x08_08_00))]].concat();
    let mut libraries = Libraries::new();
    for name in names {
        libraries.add_host(
            name,
            &["log", "register_function"],
            &numbers,
            &[("REDIS_VERSION", "8.8.0")],
        );
    }
    libraries.keep_only(names);
    let (libraries, mut host) = (Rc::new(libraries), Ignoring);
    let mut machine = Machine::new(&libraries, SCRIPT_LIMITS, &mut host);
    match machine.run(&program.program) {
        Ok(_) => Ok(()),
        Err(Failure::Thrown(thrown)) => {
            Err(unloadable(library, ScriptNames::text(&mut machine, &thrown)))
        }
        Err(_) => Err(unloadable(library, "it exceeds the limits of a script".into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_loads_only_with_the_names_that_its_server_offers() {
        for (start, on_redis, on_valkey) in [
            ("redis.log(redis.LOG_DEBUG, ('a'):rep(2))", true, true),
            ("server.log(server.LOG_DEBUG, 'a')", false, true),
            ("local format = string.format", false, false),
            ("local call = redis.call", false, false),
        ] {
            let text = format!(
                "#!lua name=l\n{start}\nredis.register_function('f', function() return type(1) end)"
            );
            let loads = [Server::Redis88, Server::Valkey91]
                .map(|server| try_loading(&text.clone().into(), server).is_ok());
            assert_eq!(loads, [on_redis, on_valkey], "{start}");
        }
    }
}
