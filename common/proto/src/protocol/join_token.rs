//! The token that lets a machine join a cluster. A token is one line of text. It contains the addresses of the metadata
//! servers, a secret, and a hash of the CA's certificate. The machine uses the hash to authenticate the servers. The
//! metadata servers store a hash of the secret, but not the secret itself.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::ids::{ClusterId, TokenId};

/// The prefix of every token. A different token format would get a different number.
const PREFIX: &str = "cairn1-";
/// The length of a token's checksum, in bytes. The checksum follows the content and detects typing errors.
const CHECK_BYTES: usize = 4;
/// The maximum length of a text that is searched for a token, in bytes.
const MAX_TEXT_BYTES: usize = 4096;

/// The first half of the BLAKE3 hash of a CA's certificate. A machine that has no certificate yet uses this hash to
/// authenticate the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityPin([u8; 16]);

impl AuthorityPin {
    /// Computes the pin of a CA's certificate.
    pub fn of(authority: &CertificateDer<'_>) -> Self {
        Self(half(authority))
    }

    /// Returns the pins of all readable certificates in a PEM text.
    pub fn all_in(pem: &[u8]) -> Vec<Self> {
        CertificateDer::pem_slice_iter(pem).map_while(Result::ok).map(|authority| Self::of(&authority)).collect()
    }
}

/// The secret of a token.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSecret([u8; 16]);

impl TokenSecret {
    /// Generates a random secret.
    pub fn random() -> Self {
        Self(rand::random())
    }

    /// Returns the ID under which the cluster stores the token. The secret cannot be derived from the ID.
    pub fn id(&self) -> TokenId {
        TokenId(u128::from_be_bytes(half(&self.0)))
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenSecret({})", self.id())
    }
}

fn half(bytes: &[u8]) -> [u8; 16] {
    let hash = blake3::hash(bytes);
    std::array::from_fn(|place| hash.as_bytes()[place])
}

/// A join token. `Display` prints the form that administrators pass on, including the secret. `Debug` hides the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The cluster.
    pub cluster: ClusterId,
    /// The pin of the cluster's CA.
    pub authority: AuthorityPin,
    /// The secret that authorizes joining.
    pub secret: TokenSecret,
    /// Addresses of metadata servers.
    pub metadata: Vec<SocketAddr>,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = codec::encode(self).map_err(|_| fmt::Error)?;
        let check = half(&bytes);
        bytes.extend_from_slice(&check[..CHECK_BYTES]);
        write!(f, "{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes))
    }
}

/// Why a text is not a token. No variant contains any part of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is blank.
    #[error("it is empty: give the line that `cairnctl token create` prints")]
    Empty,
    /// The text does not contain the prefix.
    #[error("a token begins with {PREFIX}: copy the whole line again, or create one with `cairnctl token create`")]
    NoPrefix,
    /// The checksum does not match.
    #[error("it is truncated, or has a typing error or letters in the wrong case: copy the whole line again")]
    Damaged,
    /// The text contains more than one distinct token.
    #[error("the text contains several tokens: give only the one for this machine")]
    Several,
    /// The text is too long to be searched.
    #[error("the text is longer than {MAX_TEXT_BYTES} bytes: give only the line with the token")]
    TooLong,
    /// The checksum matches, but the content has an unknown format.
    #[error("it was created by a newer version: update this program")]
    Newer,
}

impl JoinToken {
    /// Returns whether tokens can contain this character.
    pub fn has_character(character: char) -> bool {
        character.is_ascii_alphanumeric() || matches!(character, '-' | '_')
    }

    /// Returns whether a text contains the prefix of tokens, ignoring letter case.
    pub fn has_prefix(text: &str) -> bool {
        text.to_ascii_lowercase().contains(PREFIX)
    }

    /// Decodes what follows the prefix. Returns `None` if the checksum does not match.
    fn decode(text: &str) -> Option<Result<Self, TokenError>> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
        let (content, check) = bytes.split_last_chunk::<CHECK_BYTES>()?;
        (half(content)[..CHECK_BYTES] == check[..]).then(|| codec::decode(content).map_err(|_| TokenError::Newer))
    }
}

/// Finds the token in pasted text. White space may interrupt it, and any text may surround it. The checksum determines
/// the word with which it ends.
impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(TokenError::TooLong);
        }
        let token_in = |rest: &str| {
            let run = rest.split(|c: char| !Self::has_character(c) && !c.is_whitespace()).next()?;
            let mut joined = String::new();
            run.split_whitespace().find_map(|word| {
                joined.push_str(word);
                Self::decode(&joined)
            })
        };
        let candidates = text.match_indices(PREFIX).map(|(at, _)| &text[at + PREFIX.len()..]);
        let mut tokens = candidates.filter_map(token_in).collect::<Result<Vec<_>, _>>()?;
        tokens.dedup();
        match tokens.pop() {
            Some(token) if tokens.is_empty() => Ok(token),
            Some(_) => Err(TokenError::Several),
            None if text.trim().is_empty() => Err(TokenError::Empty),
            None if !Self::has_prefix(text) => Err(TokenError::NoPrefix),
            None => Err(TokenError::Damaged),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn token(rng: &mut StdRng) -> JoinToken {
        let metadata = ["192.0.2.1:7001", "[2001:db8::1]:7001"].map(|address| address.parse().unwrap());
        JoinToken {
            cluster: ClusterId(rng.random()),
            authority: AuthorityPin(rng.random()),
            secret: TokenSecret(rng.random()),
            metadata: metadata.into(),
        }
    }

    #[test]
    fn a_token_is_one_word_that_is_read_back_whole_or_not_at_all() {
        let token = token(&mut StdRng::seed_from_u64(1));
        let text = token.to_string();
        assert!(text.len() < 160 && text.chars().all(JoinToken::has_character));
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
        for place in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[place] = if bytes[place].eq_ignore_ascii_case(&b'A') { b'B' } else { b'A' };
            assert!(String::from_utf8(bytes).unwrap().parse::<JoinToken>().is_err());
            assert!(text[..place].parse::<JoinToken>().is_err());
        }
        let debug = format!("{token:?}");
        assert!(!debug.contains(&format!("{:?}", token.secret.0)) && !debug.contains(PREFIX), "logs do not show it");
    }

    #[test]
    fn a_token_is_found_as_people_paste_it() {
        let rng = &mut StdRng::seed_from_u64(2);
        let (own, other) = (token(rng), token(rng));
        let text = own.to_string();
        let (head, tail) = text.split_at(72);
        for pasted in [
            format!("\u{feff}{text}\r\n"),
            format!("\t{text}\u{a0}\u{200b}"),
            format!("\"{text}\""),
            format!("“{text}”"),
            format!("```\n{text}\n```"),
            format!("Use {text}. Thanks"),
            format!("{head}\r\n{tail}"),
            format!("{head}\n  {tail} and more"),
            format!("CAIRN_TOKEN='{text}'"),
            format!("root@cairn1-a:~# cairnctl join {text} --name b"),
            format!("{text}\n{text}"),
            format!("{text:MAX_TEXT_BYTES$}"),
        ] {
            assert_eq!(pasted.parse().as_ref(), Ok(&own), "{pasted:?}");
        }
        let newer = [&b"x"[..], &half(b"x")[..CHECK_BYTES]].concat();
        for (pasted, error) in [
            (" \n".to_owned(), TokenError::Empty),
            (text[1..].to_owned(), TokenError::NoPrefix),
            (text.to_uppercase(), TokenError::Damaged),
            (format!("{head}\u{200b}{tail}"), TokenError::Damaged),
            (text.chars().flat_map(|c| [c, '\0']).collect(), TokenError::NoPrefix),
            (format!("{text}x"), TokenError::Damaged),
            (format!("{text}\n{other}"), TokenError::Several),
            (format!("{text:MAX_TEXT_BYTES$} "), TokenError::TooLong),
            (format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&newer)), TokenError::Newer),
        ] {
            assert_eq!(pasted.parse::<JoinToken>(), Err(error), "{pasted:?}");
        }
    }

    #[test]
    fn random_edits_yield_the_same_token_or_an_error() {
        const NOISE: [char; 5] = [' ', '\n', '\r', '\t', '\u{a0}'];
        let rng = &mut StdRng::seed_from_u64(3);
        for _ in 0..2000 {
            let token = token(rng);
            let mut text: Vec<char> = token.to_string().chars().collect();
            for _ in 0..rng.random_range(0..6) {
                text.insert(rng.random_range(PREFIX.len()..=text.len()), *NOISE.choose(rng).unwrap());
            }
            assert_eq!(String::from_iter(&text).parse().as_ref(), Ok(&token), "{text:?}");
            for _ in 0..rng.random_range(1..4) {
                let [from, to] = [(); 2].map(|()| rng.random_range(0..text.len()));
                match rng.random_range(0..4) {
                    0 => text[from] = rng.random(),
                    1 => text.insert(from, char::from(rng.random::<u8>())),
                    2 => text.swap(from, to),
                    _ => text.extend_from_within(from.min(to)..to),
                }
            }
            assert!(String::from_iter(&text).parse::<JoinToken>().ok().is_none_or(|read| read == token), "{text:?}");
            // Give the token a matching checksum, so that arbitrary content reaches the decoder.
            let mut bytes = codec::encode(&token).unwrap();
            let place = rng.random_range(0..bytes.len());
            bytes[place] ^= rng.random_range(1..=u8::MAX);
            let check = half(&bytes);
            bytes.extend_from_slice(&check[..CHECK_BYTES]);
            assert_ne!(format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes)).parse(), Ok(token));
        }
    }
}
