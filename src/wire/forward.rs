//! Proposals that a follower forwards to the leader: `token u64 | len u32 | command`, one after the
//! other. The highest bit of the length marks a query, which is answered on the node that asked and
//! changes nothing; the second highest a message, which the leader does not append, and whose token
//! is 0. Both together mark a claim.
//!
//! A damaged or hostile body yields the proposals before the damage. The frame's checksum is
//! verified first; this is a second check.

const HEAD: usize = 12;
/// Bit of the length field; far above `Builder::max_entry_bytes`.
const IS_QUERY: u32 = 1 << 31;
const IS_MESSAGE: u32 = 1 << 30;

/// The kind of request that a follower forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forwarded {
    Command,
    Query,
    Message,
    Claim,
}

pub(crate) fn push(into: &mut Vec<u8>, token: u64, what: Forwarded, command: &[u8]) {
    let flag = match what {
        Forwarded::Command => 0,
        Forwarded::Query => IS_QUERY,
        Forwarded::Message => IS_MESSAGE,
        Forwarded::Claim => IS_QUERY | IS_MESSAGE,
    };
    into.extend_from_slice(&token.to_le_bytes());
    into.extend_from_slice(&(command.len() as u32 | flag).to_le_bytes());
    into.extend_from_slice(command);
}

/// The contents of a body, as `(token, what, bytes)`.
pub(crate) fn commands(mut body: &[u8]) -> impl Iterator<Item = (u64, Forwarded, &[u8])> {
    std::iter::from_fn(move || {
        let (token, rest) = body.split_first_chunk::<8>()?;
        let (len, rest) = rest.split_first_chunk::<4>()?;
        let len = u32::from_le_bytes(*len);
        let (command, rest) = rest.split_at_checked((len & !(IS_QUERY | IS_MESSAGE)) as usize)?;
        body = rest;
        let what = match (len & IS_QUERY != 0, len & IS_MESSAGE != 0) {
            (true, true) => Forwarded::Claim,
            (_, true) => Forwarded::Message,
            (true, _) => Forwarded::Query,
            _ => Forwarded::Command,
        };
        Some((u64::from_le_bytes(*token), what, command))
    })
}

/// Whether a body consists of complete proposals, none longer than `max`.
pub(crate) fn well_formed(body: &[u8], max: usize) -> bool {
    let mut bytes = 0;
    for (_, _, command) in commands(body) {
        if command.len() > max {
            return false;
        }
        bytes += HEAD + command.len();
    }
    bytes == body.len()
}

/// Divides a body into the proposals of up to `max` bytes, and the longer ones.
pub(crate) fn split_by_length(body: &[u8], max: usize) -> (Vec<u8>, Vec<u8>) {
    let (mut short, mut long) = (Vec::new(), Vec::new());
    for (token, what, command) in commands(body) {
        if command.len() <= max {
            push(&mut short, token, what, command);
        } else {
            push(&mut long, token, what, command);
        }
    }
    (short, long)
}

/// The tokens of a body, without those of messages, which have no caller.
pub(crate) fn tokens_of(body: &[u8]) -> impl Iterator<Item = u64> {
    let proposals = commands(body).filter(|(_, what, _)| *what != Forwarded::Message);
    proposals.map(|(token, ..)| token)
}

/// The messages of a body.
pub(crate) fn messages(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let messages = commands(body).filter(|(_, what, _)| *what == Forwarded::Message);
    messages.map(|(.., bytes)| bytes)
}

/// Appends the tokens of all proposals in a body: the body of their refusal.
pub(crate) fn push_tokens(into: &mut Vec<u8>, body: &[u8]) {
    for token in tokens_of(body) {
        into.extend_from_slice(&token.to_le_bytes());
    }
}

/// The tokens in the body of a refusal.
pub(crate) fn tokens(body: &[u8]) -> impl Iterator<Item = u64> {
    body.as_chunks().0.iter().copied().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposals_are_decoded_in_order() {
        let mut body = Vec::new();
        push(&mut body, 7, Forwarded::Command, b"seven");
        push(&mut body, 0, Forwarded::Message, b"news");
        push(&mut body, 8, Forwarded::Query, b"");
        assert_eq!(
            commands(&body).collect::<Vec<_>>(),
            [
                (7, Forwarded::Command, &b"seven"[..]),
                (0, Forwarded::Message, b"news"),
                (8, Forwarded::Query, b"")
            ]
        );
        let mut refusal = Vec::new();
        push_tokens(&mut refusal, &body);
        assert_eq!(tokens(&refusal).collect::<Vec<_>>(), [7, 8]);
        assert!(well_formed(&body, 5));
        assert!(!well_formed(&body, 4), "longer than the limit");
    }

    #[test]
    fn a_truncated_body_is_not_well_formed() {
        let mut body = Vec::new();
        push(&mut body, 7, Forwarded::Command, b"seven");
        push(&mut body, 8, Forwarded::Query, b"eight");
        let whole = HEAD + 5;
        for cut in 0..body.len() {
            assert_eq!(
                well_formed(&body[..cut], 100),
                cut == 0 || cut == whole,
                "cut at {cut}"
            );
        }
    }
}
