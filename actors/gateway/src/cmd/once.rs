//! QUORATE.ONCE: tags a command with a client-chosen id, so that it is safe to retry.

use quorate_kvserver::{Op, client_id};

use super::{
    Action,
    action::ParseResult,
    error,
    spec::{Call, Spec},
    users::{self, Rejection},
};

pub(super) const COMMANDS: &[Spec] = &[Spec::new("quorate.once", -4, "transactions", once)
    .flags("write noscript")
    .since("0.2.0")
    .says(
        "session serial command [arg...]",
        "Executes a command once per session and serial, even if it is retried at another node",
    )];

/// The flags of commands that operate on keys and not on connection state.
const FLAGS: [&str; 3] = ["write", "readonly", "movablekeys"];

fn once(call: &mut Call<'_>) -> ParseResult {
    let Some(serial) = u64::try_from(call.integer(2)?).ok().filter(|serial| *serial > 0) else {
        return Err(error::fixed("ERR the serial must be a positive integer"));
    };
    let args = call.args.split_off(3);
    let spec = call.table.find(&args)?;
    if !spec.takes(args.len()) {
        return Err(error::wrong_arity(spec.name));
    }
    let not_alone = || error::fixed("ERR only a command on keys can be sent with a session");
    if spec.name == call.spec.name || !FLAGS.iter().any(|flag| spec.has_flag(flag)) {
        return Err(not_alone());
    }
    match users::check(spec, &args, call.session, call.node) {
        Ok(()) => {}
        Err(Rejection::Answer(error)) => return Err(error),
        Err(Rejection::End) => return Ok(Action::Close),
    }
    let client_id = client_id(&call.session.identity.name(), call.arg(1));
    match call.table.run(spec, args, call.session, call.node) {
        Action::Operate { op, shape } if !op.is_read() => {
            Ok(Action::Operate { op: Op::once(client_id, serial, op), shape })
        }
        // Reads are safe to retry without an id.
        action @ (Action::Operate { .. } | Action::Answer(_)) => Ok(action),
        _ => Err(not_alone()),
    }
}
