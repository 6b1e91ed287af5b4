//! `math`. It avoids the platform's C library, whose results can differ in the last digit.

use super::results::{Constant, number};
use crate::{
    Value,
    machine::{Args, Machine, Native, Stop, Values, raised},
    random::Random,
};

/// A function of one number.
macro_rules! of_one {
    ($name:literal, $run:expr) => {
        ($name, |_, args| {
            let run: fn(f64) -> f64 = $run;
            number(run(args.number(1)?))
        })
    };
}

/// A function of two numbers.
macro_rules! of_two {
    ($name:literal, $run:expr) => {
        ($name, |_, args| {
            let run: fn(f64, f64) -> f64 = $run;
            number(run(args.number(1)?, args.number(2)?))
        })
    };
}

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    of_one!("abs", f64::abs),
    of_one!("acos", libm::acos),
    of_one!("asin", libm::asin),
    of_one!("atan", libm::atan),
    of_two!("atan2", libm::atan2),
    of_one!("ceil", f64::ceil),
    of_one!("cos", libm::cos),
    of_one!("cosh", libm::cosh),
    of_one!("deg", |radians| radians / (std::f64::consts::PI / 180.0)),
    of_one!("exp", libm::exp),
    of_one!("floor", f64::floor),
    of_two!("fmod", libm::fmod),
    ("frexp", |_, args| {
        let (part, power) = libm::frexp(args.number(1)?);
        Ok(vec![Value::Number(part), Value::Number(power.into())])
    }),
    ("ldexp", |_, args| {
        let power = args.integer(2)?.clamp(i32::MIN.into(), i32::MAX.into());
        number(libm::ldexp(args.number(1)?, power as i32))
    }),
    of_one!("log", libm::log),
    of_one!("log10", libm::log10),
    ("max", |_, args| extreme(&args, |one, other| other > one)),
    ("min", |_, args| extreme(&args, |one, other| other < one)),
    of_two!("mod", libm::fmod),
    ("modf", |_, args| {
        let number = args.number(1)?;
        let part = if number.is_infinite() { 0.0 } else { number.fract() };
        Ok(vec![Value::Number(number.trunc()), Value::Number(part)])
    }),
    of_two!("pow", libm::pow),
    of_one!("rad", |degrees| degrees * (std::f64::consts::PI / 180.0)),
    ("random", random),
    ("randomseed", |machine, args| {
        machine.random = Random::new(args.integer(1)? as u32);
        Ok(vec![])
    }),
    of_one!("sin", libm::sin),
    of_one!("sinh", libm::sinh),
    of_one!("sqrt", f64::sqrt),
    of_one!("tan", libm::tan),
    of_one!("tanh", libm::tanh),
];

pub(super) fn constants() -> Vec<(&'static str, Constant)> {
    let constants = [("huge", f64::INFINITY), ("pi", std::f64::consts::PI)];
    constants.map(|(name, number)| (name, Constant::Number(number))).into()
}

fn extreme(args: &Args, replaces: fn(f64, f64) -> bool) -> Result<Values, Stop> {
    let first = args.number(1)?;
    let found = (2..=args.len()).try_fold(first, |found, at| {
        let next = args.number(at)?;
        Ok::<f64, Stop>(if replaces(found, next) { next } else { found })
    });
    number(found?)
}

fn random(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let most = i32::MAX as u32;
    let chance = f64::from(machine.random.next() % most) / f64::from(most);
    let empty = |argument| Stop::Argument(argument, "interval is empty".into());
    let (from, to, argument) = match args.len() {
        0 => return number(chance),
        1 => (1, args.integer(1)?, 1),
        2 => (args.integer(1)?, args.integer(2)?, 2),
        _ => return Err(raised("wrong number of arguments")),
    };
    if from > to {
        return Err(empty(argument));
    }
    number((chance * (to as f64 - from as f64 + 1.0)).floor() + from as f64)
}
