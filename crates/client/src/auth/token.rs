//! The bearer token of a client. No message and no `Debug` output shows it.

use hyper::header::HeaderValue;

/// A token from `quorate token create`. It is sent only over TLS, or to this machine.
#[derive(Clone, Debug)]
pub struct Token(HeaderValue);

impl Token {
    /// Reads a token.
    ///
    /// # Errors
    /// If `text` is empty or has characters other than visible ASCII. The message does not quote the text.
    pub fn parse(text: &str) -> Result<Token, String> {
        let text = text.trim();
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("a token has only ASCII letters, digits and punctuation; copy the whole output of `quorate token create`".to_owned());
        }
        let mut value = HeaderValue::try_from(format!("Bearer {text}")).map_err(|error| error.to_string())?;
        // Hide the token: `Debug` prints "Sensitive" instead of the header value.
        value.set_sensitive(true);
        Ok(Token(value))
    }

    /// The token in the variable `QUORATE_TOKEN`, if it is set and not empty.
    ///
    /// # Errors
    /// As [`Token::parse`].
    pub fn from_env() -> Result<Option<Token>, String> {
        match std::env::var_os("QUORATE_TOKEN").filter(|text| !text.is_empty()) {
            None => Ok(None),
            Some(text) => {
                let token = Token::parse(&text.to_string_lossy());
                token.map(Some).map_err(|reason| format!("invalid QUORATE_TOKEN: {reason}"))
            }
        }
    }

    /// The value of the header `Authorization`.
    pub(crate) fn header(&self) -> HeaderValue {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::Token;

    #[test]
    fn a_token_is_never_in_a_message() {
        let token = Token::parse("a-secret\n").expect("it is a token");
        assert!(token.header().as_bytes() == b"Bearer a-secret" && !format!("{token:?}").contains("secret"));
        assert!(!Token::parse("a secret").expect_err("it has a blank").contains("secret"));
    }
}
