//! Fuzzes the counter server's scripts: the conversions between Lua and Redis's protocol, and the
//! matching of patterns.
//!
//! Checked: nothing panics, each script ends, its reply is well-formed, and the state machine
//! decodes its entry.

use counter::fuzzing::check_scripts;

use super::input::Input;

/// Scripts that pass their arguments through the code in Rust. Without one, the first argument is
/// the script.
const SCRIPTS: [&[u8]; 5] = [
    b"return {redis.pcall(KEYS[1], KEYS[2], unpack(ARGV)), redis.call('pttl', KEYS[2])}",
    b"return {KEYS[1]:find(KEYS[2], tonumber(ARGV[1])), KEYS[1]:gsub(KEYS[2], ARGV[2] or '')}",
    b"return {{[KEYS[1]] = KEYS[2]}, {[KEYS[1]] = {format = ARGV[1], string = ARGV[2]}}}",
    b"local n = tonumber(KEYS[1]) return {n, {double = n}, redis.pcall('incrby', KEYS[2], n)}",
    b"error(redis.error_reply(KEYS[1]))",
];

pub(super) fn check(data: &[u8]) {
    let mut input = Input::new(data);
    let resp3 = input.flag();
    let script = SCRIPTS.get(input.below(SCRIPTS.len() + 1)).copied();
    let rest = input.rest();
    let rest = &rest[..rest.len().min(u16::MAX.into())];
    let args = Vec::from_iter(script.into_iter().chain(rest.split(|byte| *byte == b'|')));
    // The second run finds the keys of the first.
    check_scripts(&[args.clone(), args], resp3);
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 8] = [
        b"\x00\x00set|a|5|px|100000",
        b"\x01\x00scan|0|match|*",
        b"\x00\x01a(b)c 12|(%b())%f[%w].-(%d+)|-9|%2%0",
        b"\x01\x02verbatim_string|a\r\nb|md|text",
        b"\x00\x02err|MINE a\r\nb",
        b"\x01\x031e17|a",
        b"\x00\x04-MINE \r\ntext",
        b"\x01\x05redis.setresp(3) return {{map={[{true}]={set={1}}}},{big_number='1'},KEYS}|a|b",
    ];
    seeds.map(Vec::from).into()
}
