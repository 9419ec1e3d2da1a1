//! The commands `EVAL`, `EVALSHA` and `SCRIPT`: their syntax, and the form in which they wait on
//! their server. That form never reaches the log.

use sha1::{Digest, Sha1};

use crate::encoding::{CALL, Input, Keys, encode_key};
use crate::resp::number;
use crate::script::library::Sha;
use crate::table::{NOT_A_NUMBER, unknown_subcommand, wrong_arity};

pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

const EVAL: u8 = 0;
const LOAD: u8 = 1;
const EXISTS: u8 = 2;
const FLUSH: u8 = 3;

#[derive(Clone, Copy, Debug)]
pub enum Call<'a> {
    Eval(Eval<'a>),
    Load {
        sha: Sha,
        source: &'a [u8],
    },
    /// The names are in hexadecimal digits, as the client has sent them.
    Exists {
        names: Keys<'a>,
    },
    Flush,
}

#[derive(Clone, Copy, Debug)]
pub struct Eval<'a> {
    pub sha: Sha,
    /// `None` for `EVALSHA`.
    pub source: Option<&'a [u8]>,
    pub is_read_only: bool,
    pub key_count: usize,
    /// The keys, and then the other arguments.
    pub args: Keys<'a>,
}

pub fn is_call(name: &str) -> bool {
    matches!(
        name,
        "eval" | "evalsha" | "eval_ro" | "evalsha_ro" | "script"
    )
}

/// Appends the encoded call. `args` follow the name, and fit its arity. The error is the reply.
pub fn encode(name: &str, args: &[&[u8]], out: &mut Vec<u8>) -> Result<(), String> {
    let rest = if name == "script" {
        encode_subcommand(args, out)?;
        &args[1..]
    } else {
        let has_source = !name.starts_with("evalsha");
        let sha = if has_source {
            sha_of(args[0])
        } else {
            parse_sha(args[0]).ok_or(NO_SCRIPT)?
        };
        let key_count = number(args[1]).ok_or(NOT_A_NUMBER)?;
        if key_count > args.len() as i64 - 2 {
            return Err("ERR Number of keys can't be greater than number of args".into());
        }
        let key_count =
            u32::try_from(key_count).map_err(|_| "ERR Number of keys can't be negative")?;
        out.extend([CALL, EVAL]);
        out.extend_from_slice(&sha);
        out.push(has_source.into());
        encode_key(out, if has_source { args[0] } else { &[] });
        out.push(name.ends_with("_ro").into());
        out.extend_from_slice(&key_count.to_le_bytes());
        &args[2..]
    };
    rest.iter().for_each(|arg| encode_key(out, arg));
    Ok(())
}

fn encode_subcommand(args: &[&[u8]], out: &mut Vec<u8>) -> Result<(), String> {
    let is_mode = |it: &[u8]| it.eq_ignore_ascii_case(b"sync") || it.eq_ignore_ascii_case(b"async");
    let lower = String::from_utf8_lossy(args[0]).to_ascii_lowercase();
    match (lower.as_str(), &args[1..]) {
        ("load", [source]) => {
            out.extend([CALL, LOAD]);
            out.extend_from_slice(&sha_of(source));
        }
        ("exists", [_, ..]) => out.extend([CALL, EXISTS]),
        ("flush", []) => out.extend([CALL, FLUSH]),
        ("flush", [mode]) if is_mode(mode) => out.extend([CALL, FLUSH]),
        ("flush", _) => return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
        ("load" | "exists", _) => return Err(wrong_arity(&format!("script|{lower}"))),
        _ => return Err(unknown_subcommand(args[0], "SCRIPT")),
    }
    Ok(())
}

impl<'a> Call<'a> {
    /// `None` if [`encode`] has not written the bytes.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut from = Input(bytes.strip_prefix(&[CALL])?);
        // The fields are read in the order in which they are written here.
        Some(match from.byte()? {
            EVAL => Self::Eval(Eval {
                sha: from.array()?,
                source: from.flag()?.then_some(from.key()?),
                is_read_only: from.flag()?,
                key_count: u32::from_le_bytes(from.array()?) as usize,
                args: from.keys()?,
            }),
            LOAD => Self::Load {
                sha: from.array()?,
                source: from.key()?,
            },
            EXISTS => Self::Exists {
                names: from.keys()?,
            },
            FLUSH => Self::Flush,
            _ => return None,
        })
    }
}

pub fn sha_of(bytes: &[u8]) -> Sha {
    Sha1::digest(bytes).into()
}

pub fn parse_sha(text: &[u8]) -> Option<Sha> {
    let (mut sha, text) = (Sha::default(), <&[u8; 40]>::try_from(text).ok()?);
    for (byte, digits) in sha.iter_mut().zip(text.as_chunks::<2>().0) {
        let [high, low] = digits.map(|digit| char::from(digit).to_digit(16));
        *byte = (high? * 16 + low?) as u8;
    }
    Some(sha)
}

pub fn hex(sha: &Sha) -> String {
    sha.iter().map(|byte| format!("{byte:02x}")).collect()
}
