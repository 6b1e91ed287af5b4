//! The description of a command, the input of its handler, and the lookup by name.

use bytes::Bytes;
use quorate_kvserver::{
    commands::{ByName, Keys},
    users::CommandTraits,
};

use super::{Action, action::ParseResult, error};
use crate::{NodeInfo, Session, resp::Value};

/// A handler's input: the command, its arguments including the name, the session and the node.
pub(super) struct Call<'a> {
    pub(super) spec: &'static Spec,
    pub(super) args: Vec<Bytes>,
    pub(super) session: &'a mut Session,
    pub(super) node: &'a NodeInfo,
    /// All commands, for handlers that look up or run other commands.
    pub(super) table: &'static Table,
}

/// A command, or a subcommand.
pub(super) struct Spec {
    /// In lower case; a subcommand as `client|id`.
    pub(super) name: &'static str,
    /// The number of arguments, including the name. A negative arity is a minimum.
    pub(super) arity: i32,
    /// Redis' command flags, separated by spaces.
    pub(super) flags: &'static str,
    /// The positions of its keys.
    pub(super) keys: Option<Keys>,
    /// Its command group.
    pub(super) group: &'static str,
    /// The Redis version that introduced it, or the Quorate version for Quorate's own commands.
    pub(super) since: &'static str,
    /// A one-line description.
    pub(super) summary: &'static str,
    /// Its arguments, optional ones in brackets, with `...` after one that may be repeated.
    pub(super) syntax: &'static str,
    /// Its subcommands.
    pub(super) subcommands: &'static [Spec],
    /// The handler.
    pub(super) run: fn(&mut Call<'_>) -> ParseResult,
}

impl Spec {
    /// Creates a command with the defaults: no keys, no syntax, and the first Redis version.
    pub(super) const fn new(
        name: &'static str,
        arity: i32,
        group: &'static str,
        run: fn(&mut Call<'_>) -> ParseResult,
    ) -> Spec {
        let (flags, since, summary, syntax) = ("", "1.0.0", "", "");
        Spec {
            name,
            arity,
            flags,
            keys: None,
            group,
            since,
            summary,
            syntax,
            subcommands: &[],
            run,
        }
    }

    /// Creates a command that only groups subcommands.
    pub(super) const fn container(
        name: &'static str,
        group: &'static str,
        subcommands: &'static [Spec],
    ) -> Spec {
        Spec { subcommands, ..Spec::new(name, -2, group, without_subcommand) }
    }

    /// Creates the HELP subcommand.
    pub(super) const fn help(name: &'static str, group: &'static str) -> Spec {
        Spec::new(name, 2, group, help).flags("loading stale").says("", "Prints this help")
    }

    pub(super) const fn flags(self, flags: &'static str) -> Spec {
        Spec { flags, ..self }
    }

    /// Sets the key positions, as in `first last step` of COMMAND.
    pub(super) const fn keys(self, first: usize, last: i64, step: usize) -> Spec {
        Spec { keys: Some(Keys::new(first, last, step)), ..self }
    }

    /// Narrows how the command accesses its keys; see [`Keys::uses`].
    pub(super) const fn uses(self, uses: &'static [&'static str]) -> Spec {
        match self.keys {
            Some(keys) => Spec { keys: Some(Keys { uses, ..keys }), ..self },
            None => self,
        }
    }

    pub(super) const fn since(self, since: &'static str) -> Spec {
        Spec { since, ..self }
    }

    /// Sets the syntax and the summary.
    pub(super) const fn says(self, syntax: &'static str, summary: &'static str) -> Spec {
        Spec { syntax, summary, ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [Spec]) -> Spec {
        Spec { subcommands, ..self }
    }

    /// Whether the command accepts this many arguments, including its name.
    pub(super) fn takes(&self, args: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        // A subcommand's arity counts the name of its command, too.
        if self.arity < 0 { args >= wanted } else { args == wanted }
    }

    /// The keys among a request's arguments, its name included.
    pub(super) fn keys_of<'a>(
        &self,
        args: &'a [Bytes],
    ) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        self.keys.into_iter().flat_map(|keys| keys.of(args))
    }

    /// The last part of the name.
    pub(super) fn short_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }

    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.flags.split(' ').any(|word| word == flag)
    }

    /// The properties that ACL rules match.
    pub(super) fn traits(&self) -> CommandTraits<'static> {
        let Spec { name, flags, group, .. } = *self;
        CommandTraits { name, flags, group, is_container: !self.subcommands.is_empty() }
    }

    /// The subcommand of this name.
    pub(super) fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        let start = self.name.len() + 1;
        self.subcommands.iter().find(|sub| name.eq_ignore_ascii_case(&sub.name.as_bytes()[start..]))
    }
}

/// Commands by name.
pub(super) struct Table(ByName<Spec>);

impl Table {
    pub(super) fn new(rows: impl Iterator<Item = &'static Spec>) -> Table {
        Table(ByName::new(rows.map(|spec| (spec.name, spec))))
    }

    /// Every command, in the order of their names.
    pub(super) fn all(&'static self) -> impl ExactSizeIterator<Item = &'static Spec> {
        self.0.all()
    }

    /// Finds a command by name, ignoring case.
    pub(super) fn command(&self, name: &[u8]) -> Option<&'static Spec> {
        self.0.find(name)
    }

    /// Finds a request's command or subcommand, or returns the error reply.
    pub(super) fn find(&self, args: &[Bytes]) -> Result<&'static Spec, Value> {
        let name = args.first().map_or(&[][..], |name| name);
        let spec = self.command(name).ok_or_else(|| error::unknown_command(args))?;
        match args.get(1) {
            Some(name) if !spec.subcommands.is_empty() => {
                spec.subcommand(name).ok_or_else(|| error::unknown_subcommand(spec.name, name))
            }
            _ => Ok(spec),
        }
    }

    /// The command or subcommand of a name such as `client|id`.
    pub(super) fn by_full_name(&self, name: &[u8]) -> Option<&'static Spec> {
        let mut parts = name.splitn(2, |&byte| byte == b'|');
        let spec = self.command(parts.next()?)?;
        parts.next().map_or(Some(spec), |sub| spec.subcommand(sub))
    }

    /// Runs the handler of a request that passed the arity check.
    pub(super) fn run(
        &'static self,
        spec: &'static Spec,
        args: Vec<Bytes>,
        session: &mut Session,
        node: &NodeInfo,
    ) -> Action {
        if spec.group == "cluster" && is_of(spec, "cluster") && session.sees_standalone(node) {
            return Action::Answer(error::fixed("ERR This instance has cluster support disabled"));
        }
        let mut call = Call { spec, args, session, node, table: self };
        (spec.run)(&mut call).unwrap_or_else(Action::Answer)
    }
}

/// Whether `spec` is the named command or one of its subcommands.
pub(super) fn is_of(spec: &Spec, name: &str) -> bool {
    spec.name.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

/// A container never runs, because its arity requires a subcommand.
fn without_subcommand(call: &mut Call<'_>) -> ParseResult {
    Err(error::wrong_arity(call.spec.name))
}

fn help(call: &mut Call<'_>) -> ParseResult {
    let name = call.spec.name.split('|').next().unwrap_or_default();
    let subcommands = call.table.command(name.as_bytes()).map_or(&[][..], |spec| spec.subcommands);
    let heading =
        format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", name.to_uppercase());
    let lines = subcommands.iter().flat_map(|sub| {
        let usage = format!("{} {}", sub.short_name().to_uppercase(), sub.syntax);
        [usage.trim_end().to_owned(), format!("    {}.", sub.summary)]
    });
    let lines = std::iter::once(heading).chain(lines);
    Ok(Action::Answer(Value::Array(lines.map(|line| Value::Simple(line.into())).collect())))
}
