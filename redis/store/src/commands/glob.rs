//! Patterns as in KEYS: `*`, `?`, `[a-c]`, `[^a]`, and a backslash before any of them.

/// Whether `text` matches `pattern`, ignoring case if `any_case` is set. The worst-case time is
/// proportional to the product of the two lengths.
pub fn fits(pattern: &[u8], text: &[u8], any_case: bool) -> bool {
    match any_case {
        true => matches(&pattern.to_ascii_lowercase(), &text.to_ascii_lowercase()),
        false => matches(pattern, text),
    }
}

fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut p, mut t) = (0, 0);
    // Backtracking point: the pattern and text positions after the last star.
    let mut star: Option<(usize, usize)> = None;
    loop {
        if pattern.get(p) == Some(&b'*') {
            p += 1;
            star = Some((p, t));
            continue;
        }
        if p == pattern.len() && t == text.len() {
            return true;
        }
        match text.get(t).and_then(|&byte| one(&pattern[p..], byte)) {
            Some(used) => (p, t) = (p + used, t + 1),
            None => match star {
                Some((after, reached)) if reached < text.len() => {
                    star = Some((after, reached + 1));
                    (p, t) = (after, reached + 1);
                }
                _ => return false,
            },
        }
    }
}

/// Matches one byte against the first pattern element. Returns the element's length on success.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    let (fits, used) = match pattern {
        [] => return None,
        [b'?', ..] => (true, 1),
        [b'[', class @ ..] => {
            let (fits, used) = in_class(class, byte);
            (fits, used + 1)
        }
        [b'\\', escaped, ..] => (*escaped == byte, 2),
        [plain, ..] => (*plain == byte, 1),
    };
    fits.then_some(used)
}

/// Matches a byte against a class, given without its opening bracket. Also returns the class
/// length, including the closing bracket. An unclosed class ends with the pattern.
fn in_class(class: &[u8], byte: u8) -> (bool, usize) {
    let inverted = class.first() == Some(&b'^');
    let (mut at, mut found) = (usize::from(inverted), false);
    loop {
        match &class[at..] {
            [] => return (found != inverted, at),
            [b']', ..] => return (found != inverted, at + 1),
            [b'\\', escaped, ..] => {
                found |= *escaped == byte;
                at += 2;
            }
            [low, b'-', high, ..] => {
                found |= (*low.min(high)..=*low.max(high)).contains(&byte);
                at += 3;
            }
            [plain, ..] => {
                found |= *plain == byte;
                at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::fits;

    #[test]
    fn glob_matches_wildcards_classes_and_escapes() {
        for (pattern, text, expected) in [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("max*", "maxmemory", true),
            ("MAX*y", "maxmemory", true),
            ("*mem*", "maxmemory", true),
            ("*x", "maxmemory", false),
            ("a?c", "abc", true),
            ("a?c", "ac", false),
            ("[a-c]x", "Bx", true),
            ("[c-a]x", "bx", true),
            ("[^a-c]x", "bx", false),
            ("[^a-c]x", "dx", true),
            ("[abc", "b", true),
            ("[]x", "x", false),
            (r"a\*c", "a*c", true),
            (r"a\*c", "abc", false),
            (r"[\]]", "]", true),
            ("a**c", "abc", true),
            ("*a*b", "ab ab a", false),
            ("\\", "\\", true),
        ] {
            assert_eq!(
                fits(pattern.as_bytes(), text.as_bytes(), true),
                expected,
                "{pattern} {text}"
            );
        }
    }

    #[test]
    fn pathological_glob_patterns_finish_quickly() {
        let pattern = "a*".repeat(2000) + "b";
        assert!(!fits(pattern.as_bytes(), "a".repeat(20_000).as_bytes(), true));
        assert!(!fits(b"A", b"a", false));
    }
}
