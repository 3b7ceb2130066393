//! Glob-style patterns in the dialect of SCAN and KEYS. LOCK.BUSY has no MATCH option, so its keys are filtered here.

/// Whether the whole key matches the pattern. `*` matches any bytes, `?` one byte, `[a-z]` one byte of a class, and
/// `[^a-z]` one byte outside of it. A backslash escapes the next byte.
pub(crate) fn matches(mut pattern: &[u8], mut key: &[u8]) -> bool {
    // The pattern after the last star, and the part of the key that this star has not consumed. After a mismatch, the
    // star consumes one more byte, and matching resumes there. Earlier stars never need to be tried again.
    let mut backtrack: Option<(&[u8], &[u8])> = None;

    loop {
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            backtrack = Some((rest, key));
        } else if key.is_empty() {
            return pattern.is_empty();
        } else if let Some(rest) = match_byte(pattern, key[0]) {
            (pattern, key) = (rest, &key[1..]);
        } else if let Some((rest, [_, later @ ..])) = backtrack {
            (pattern, key) = (rest, later);
            backtrack = Some((rest, later));
        } else {
            return false;
        }
    }
}

/// Matches one byte against the pattern's first element. Returns the rest of the pattern, or `None` for a mismatch.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_match, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', rest @ ..] => match_class(rest, byte),
        [b'\\', escaped, rest @ ..] => (*escaped == byte, rest),
        [literal, rest @ ..] => (*literal == byte, rest),
    };

    is_match.then_some(rest)
}

/// Returns whether a class contains the byte, and the pattern after the class. `pattern` begins after the `[`. As in
/// Redis, a class without a `]` extends to the end of the pattern.
fn match_class(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    let is_negated = pattern.first() == Some(&b'^');
    let mut rest = &pattern[usize::from(is_negated)..];
    let mut found = false;

    loop {
        rest = match rest {
            [] => return (found != is_negated, rest),
            [b']', rest @ ..] => return (found != is_negated, rest),
            [b'\\', escaped, rest @ ..] => {
                found |= *escaped == byte;
                rest
            }
            [from, b'-', to, rest @ ..] => {
                found |= (*from.min(to)..=*from.max(to)).contains(&byte);
                rest
            }
            [literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn patterns_choose_as_the_server_does() {
        for (pattern, matching, others) in [
            ("*", &["", "a", "a/b"][..], &[][..]),
            ("orders:*", &["orders:", "orders:1:2"], &["order:1", "xorders:1"]),
            (
                "*a*a*a*a*a*a*a*a*a*a*b",
                &["aaaaaaaaaaaab"],
                &["aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"],
            ),
            ("*:1*2", &["a:12", "a:1:1:2"], &["a:1", "a:21"]),
            ("h?llo", &["hello", "h?llo"], &["hllo", "heello"]),
            ("h[ae]llo", &["hello", "hallo"], &["hillo"]),
            ("h[^e]llo", &["hallo"], &["hello"]),
            ("[a-c]1", &["a1", "c1"], &["d1", "-1"]),
            ("[c-a]1", &["b1"], &["d1"]),
            (r"a\*b", &["a*b"], &["axb"]),
            (r"[\]]", &["]"], &["\\"]),
            ("{a,b}", &["{a,b}"], &["a"]),
        ] {
            for key in matching {
                assert!(matches(pattern.as_bytes(), key.as_bytes()), "{pattern} {key}");
            }
            for key in others {
                assert!(!matches(pattern.as_bytes(), key.as_bytes()), "{pattern} {key}");
            }
        }
    }
}
