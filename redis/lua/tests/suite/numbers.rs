//! Number parsing and formatting match reference Lua.

#[expect(dead_code, reason = "the machine needs more of it")]
#[path = "../../src/number.rs"]
mod number;

use number::{general, parse, parse_whole, show};

#[test]
fn numbers_are_formatted_as_in_reference_lua() {
    for (number, text) in [
        (0.0, "0"),
        (-0.0, "-0"),
        (3.0, "3"),
        (-17.0, "-17"),
        (0.1, "0.1"),
        (1.0 / 3.0, "0.33333333333333"),
        (1e14, "1e+14"),
        (99_999_999_999_999.0, "99999999999999"),
        (123_456_789_012_345.0, "1.2345678901234e+14"),
        (1e15, "1e+15"),
        (0.0001, "0.0001"),
        (0.00001, "1e-05"),
        (1e100, "1e+100"),
        (f64::INFINITY, "inf"),
        (f64::NAN, "-nan"),
    ] {
        assert_eq!(show(number), text);
    }
    assert_eq!(general(0.0, 6, true), "0.00000");
    assert_eq!(general(100_000.0, 6, false), "100000");
    assert_eq!(general(999_999.5, 6, false), "1e+06");
    assert_eq!(general(1_000_000.0, 6, false), "1e+06");
    assert_eq!(general(-0.0, 17, false), "-0");
}

#[test]
fn numbers_are_parsed_as_in_c() {
    for (text, number) in [
        ("10", Some(10.0)),
        (" \t5\n ", Some(5.0)),
        ("-.5", Some(-0.5)),
        ("5.", Some(5.0)),
        ("+1e2", Some(100.0)),
        ("0x10", Some(16.0)),
        ("-0xfF", Some(-255.0)),
        ("0x1.8p1", Some(3.0)),
        ("inf", Some(f64::INFINITY)),
        ("", None),
        (" ", None),
        ("+-1", None),
        ("1e", None),
        ("5x", None),
        ("0x", None),
        ("1 2", None),
    ] {
        assert_eq!(parse(text.as_bytes()), number, "{text:?}");
    }
    assert_eq!(parse_whole(b" zz ", 36), Some(1295.0));
    assert_eq!(parse_whole(b"12", 2), None);
    assert_eq!(parse_whole(b"0x1f", 16), Some(31.0));
}
