//! A list of commands as bytes, such as the settings in entry 1: `length: u32 │ command` for each.

pub(crate) fn encode<'a>(commands: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for command in commands {
        out.extend_from_slice(&(command.len() as u32).to_le_bytes());
        out.extend_from_slice(command);
    }
    out
}

/// The first command of a list, and the rest.
pub(crate) fn split_first(list: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = list.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

pub(crate) fn commands(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let all = std::iter::successors(split_first(list), |(_, rest)| split_first(rest));
    all.map(|(command, _)| command)
}
