//! Two readers of RESP, the server's protocol. One finds the end of any reply, and one parses the usual replies.
//!
//! They exist for speed: see `socket.rs`. Any other reply is left to the redis crate's general parser.

use redis::Value;

/// The levels of nesting in a reply of `LOCK.INFO`, which is the deepest of the usual replies.
const USUAL_DEPTH: u32 = 4;

const LINE_END: &[u8] = b"\r\n";

/// Returns the length of the first reply in `bytes`, if all of it has come.
pub(super) fn reply_length(bytes: &[u8]) -> Option<usize> {
    let mut length = 0;
    let mut missing_values: usize = 1;

    while missing_values > 0 {
        let line = take_line(&mut bytes.get(length..)?)?;

        length += line.len() + string_length(line);
        missing_values = (missing_values - 1).saturating_add(nested_values(line));
    }

    (length <= bytes.len()).then_some(length)
}

/// Parses a complete reply, if it has only the types that the lock commands use.
pub(super) fn usual_reply(mut reply: &[u8]) -> Option<Value> {
    take_usual_value(&mut reply, USUAL_DEPTH)
}

/// Takes one value from the front of `rest`, if it has at most `depth` levels.
fn take_usual_value(rest: &mut &[u8], depth: u32) -> Option<Value> {
    let depth_below = depth.checked_sub(1)?;
    let line = take_line(rest)?;
    let mut take_nested = || take_usual_value(rest, depth_below);

    match line[0] {
        b':' => Some(Value::Int(number(line)?)),
        b'_' => Some(Value::Nil),
        b'*' => {
            let elements = (0..size(line)?).map(|_| take_nested());
            Some(Value::Array(elements.collect::<Option<_>>()?))
        }
        b'%' => {
            let pairs = (0..size(line)?).map(|_| Some((take_nested()?, take_nested()?)));
            Some(Value::Map(pairs.collect::<Option<_>>()?))
        }
        b'$' => {
            let string = rest.split_off(..size(line)? + LINE_END.len())?;
            Some(Value::BulkString(string.strip_suffix(LINE_END)?.to_vec()))
        }
        // The redis crate has a value of its own for OK.
        b'+' if line != b"+OK\r\n" => Some(Value::SimpleString(text(line)?.to_owned())),
        _ => None,
    }
}

/// Takes a complete line from the front of `rest`, with its type byte and its end.
fn take_line<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = rest.iter().position(|byte| *byte == b'\n')?;

    rest.split_off(..=end)
}

/// How many bytes of a string follow this line.
fn string_length(line: &[u8]) -> usize {
    match line[0] {
        b'$' | b'!' | b'=' => size(line).map_or(0, |size| size + LINE_END.len()),
        _ => 0,
    }
}

/// How many values follow this line as its parts.
fn nested_values(line: &[u8]) -> usize {
    let count = || size(line).unwrap_or(0);

    match line[0] {
        b'*' | b'~' | b'>' => count(),
        b'%' => count() * 2,
        // Attributes, and the reply that they belong to.
        b'|' => count() * 2 + 1,
        _ => 0,
    }
}

/// The size that a line announces. RESP2's Null has the size -1, which gives `None`.
fn size(line: &[u8]) -> Option<usize> {
    usize::try_from(number(line)?).ok()
}

fn number(line: &[u8]) -> Option<i64> {
    text(line)?.parse().ok()
}

/// The content of a line, without its type byte and its end.
fn text(line: &[u8]) -> Option<&str> {
    let content = line.get(1..)?.strip_suffix(LINE_END)?;

    str::from_utf8(content).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_replies_are_read_as_the_redis_crate_reads_them() {
        let read = |reply: &str| usual_reply(reply.as_bytes());
        let info = "%1\r\n+holders\r\n*1\r\n%2\r\n+owner\r\n$2\r\n\r\n\r\n$0\r\n\r\n:7\r\n";

        for reply in [":-12\r\n", "_\r\n", "*0\r\n", "+PENDING\r\n", info] {
            assert_eq!(read(reply), Some(redis::parse_redis_value(reply.as_bytes()).unwrap()));
        }
        for reply in ["+OK\r\n", "$-1\r\n", "*-1\r\n", "*1\r\n-ERR no\r\n", &format!("*1\r\n{info}")] {
            assert_eq!(read(reply), None, "{reply:?}");
        }
    }

    #[test]
    fn a_reply_is_complete_with_its_last_byte_and_not_before() {
        let simple =
            [":-12\r\n", "_\r\n", "$-1\r\n", "*-1\r\n", "*0\r\n", "-ERR no\r\n", ",1.5\r\n", "#t\r\n"];
        let texts = ["$0\r\n\r\n", "$6\r\n\r\n*9\r\n\r\n", "=5\r\ntxt:a\r\n", "!5\r\nERR a\r\n"];
        let nested = ["*2\r\n%1\r\n+a\r\n~1\r\n:1\r\n$1\r\nx\r\n", "|1\r\n+a\r\n:1\r\n:2\r\n"];
        for reply in simple.iter().chain(&texts).chain(&nested) {
            assert!(redis::parse_redis_value(reply.as_bytes()).is_ok(), "{reply:?}");
            let two = reply.repeat(2);
            for cut in 0..=two.len() {
                let expected = (cut >= reply.len()).then_some(reply.len());
                assert_eq!(reply_length(&two.as_bytes()[..cut]), expected, "{reply:?} cut at {cut}");
            }
        }
    }
}
