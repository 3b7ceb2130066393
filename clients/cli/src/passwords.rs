//! Keeps the password of a URL out of messages.
//!
//! A URL can end up anywhere on the command line, as in `redislock doctor redis://:password@host`, and errors quote their
//! arguments. A password may contain any character, so only the argument itself shows where the URL ends.

use redislock_client::without_password;

use crate::escapes::escaped;

/// Masks each URL of the command line wherever the message quotes it.
pub(crate) fn without_passwords(message: &str) -> String {
    let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());

    arguments.fold(message.to_owned(), |message, argument| mask(message, &argument))
}

fn mask(message: String, argument: &str) -> String {
    let Some((_, rest)) = argument.split_once("://") else { return message };

    let has_login_or_query = rest.contains(['@', '=']);
    if !has_login_or_query {
        return message;
    }

    // A message may quote only the value of `--option=URL`, so this leaves out all up to the scheme's end.
    // The library needs a scheme, and any will do.
    let url = format!("://{rest}");
    let masked = without_password(&format!("redis{url}"));
    let masked = masked.trim_start_matches("redis");

    let spellings = [escaped(url.as_bytes()), format!("{url:?}").trim_matches('"').to_owned(), url];
    spellings.iter().fold(message, |message, spelling| message.replace(spelling, &escaped(masked.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_masked_however_the_url_is_quoted() {
        for password in ["secret", "a secret", "it's secret", "a@secret", "a/\"secret\"", "a\\secret\x1b"] {
            for url in [format!("redis://u:{password}@host"), format!("rediss://host?password={password}")] {
                for quoted in [url.clone(), format!("{url:?}"), escaped(url.as_bytes())] {
                    let message = mask(format!("{quoted} is wrong"), &format!("--option={url}"));

                    assert!(!message.contains("secret") && message.ends_with("is wrong"), "{message}");
                }
            }
        }
    }

    #[test]
    fn other_text_stays() {
        let message = "redis://[::1]:6379 refused, held by anna@web";

        assert_eq!(mask(message.to_owned(), "redis://[::1]"), message);
        assert_eq!(mask(message.to_owned(), "anna@web"), message);
    }
}
