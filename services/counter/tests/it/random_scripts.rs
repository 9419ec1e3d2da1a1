//! Makes up Lua scripts for the comparison with Redis. They store only integers, and show no time
//! and no address.

use test_support::rng::Rng;

/// A word in capitals stands for a random form of that name. From the second element on, the forms
/// of a name may nest.
const GRAMMAR: &[(&str, &[&str])] = &[
    (
        "SCRIPT",
        &[
            "return VALUE",
            "STATEMENT\nreturn VALUE",
            "STATEMENT STATEMENT\nSTATEMENT\nreturn {VALUE, VALUE}",
            "return {SEARCH}",
            "return {pcall(function() return SEARCH end)}",
            "SHEBANG\nSTATEMENT return VALUE",
        ],
    ),
    (
        "SHEBANG",
        &[
            "#!lua",
            "#!lua flags=no-writes",
            "#!lua flags=allow-oom,no-cluster",
            "#!lua flags=x",
            "#!lua name=x",
            "#!js",
        ],
    ),
    (
        "STATEMENT",
        &[
            "redis.call(COMMAND)",
            "redis.call(COMMAND)",
            "redis.pcall(COMMAND)",
            "redis.pcall(WRONG)",
            "if redis.call('exists', KEY) == 1 then STATEMENT else STATEMENT end",
            "for i = 1, 3 do STATEMENT end",
            "redis.setresp(3)",
            "if redis.call('exists', KEY) == 0 then FAILURE end",
        ],
    ),
    (
        "FAILURE",
        &[
            "redis.call(WRONG)",
            "error('failed')",
            "error('failed', 0)",
            "error({err = 'MINE failed'})",
            "error(redis.error_reply('failed'))",
            "error()",
            "local x = nothing",
            "x = 1",
            "local x = {} + 1",
            "local x = string.rep()",
            "local x = string.find(true)",
            "redis.setresp(4)",
            "redis.log(9, 'x')",
            "redis.sha1hex()",
            "math.random(0)",
        ],
    ),
    (
        "COMMAND",
        &[
            "'incr', KEY",
            "'INCRBY', KEY, INTEGER",
            "'decrby', KEY, ARGV[1]",
            "'get', KEY",
            "'mget', KEY, KEY",
            "'set', KEY, INTEGER",
            "'set', KEY, INTEGER, 'nx', 'ex', 500000",
            "'set', KEY, INTEGER, 'xx', 'get', 'keepttl'",
            "'del', KEY, KEY",
            "'unlink', KEY",
            "'getdel', KEY",
            "'getex', KEY, 'persist'",
            "'getex', KEY, 'exat', 8000000001",
            "'mset', KEY, INTEGER, KEY, 2",
            "'msetnx', KEY, INTEGER, KEY, 2",
            "'rename', KEY, KEY",
            "'expire', KEY, 700000, 'nx'",
            "'pexpireat', KEY, 8000000002000, 'gt'",
            "'expire', KEY, 0",
            "'persist', KEY",
            "'type', KEY",
            "'dbsize'",
            "'ping'",
            "'echo', NUMBER",
        ],
    ),
    (
        "WRONG",
        &[
            "'nonsense'",
            "'get'",
            "",
            "'get', {}",
            "'get', nil",
            "'incrby', KEY, 1.5",
            "'incrby', KEY, 1e17",
            "'expire', KEY, 'x'",
            "'set', KEY, 1, 'ex', 0",
            "'mset', KEY, 1, KEY",
            "'multi'",
            "'eval', 'return 1', 0",
        ],
    ),
    ("KEY", &["KEYS[1]", "KEYS[2]", "'a'", "'ab'"]),
    ("INTEGER", &["1", "-3", "'7'", "2^53", "1e15"]),
    (
        "NUMBER",
        &[
            "0", "-0.0", "3.99", "-3.99", "0.1", "1e17", "1e-5", "2^63", "-2^63", "2^62", "1/0",
            "1/3",
        ],
    ),
    (
        "VALUE",
        &[
            "NUMBER",
            "TEXT",
            "true",
            "false",
            "nil",
            "redis.call(COMMAND)",
            "redis.call(COMMAND)",
            "redis.pcall(WRONG)",
            "type(redis.call(COMMAND))",
            "math.min(redis.call('ttl', KEY), 1)",
            "#redis.call('keys', 'a*')",
            "#redis.call('scan', 0, 'count', 999, 'match', '*b')[2]",
            "{pcall(function() FAILURE end)}",
            "{xpcall(function() FAILURE end, type)}",
            "{VALUE, VALUE, VALUE}",
            "{1, x = 2, VALUE}",
            "{ok = TEXT}",
            "{err = 'MINE ' .. TEXT}",
            "{ok = 1, VALUE}",
            "{double = NUMBER}",
            "{big_number = '12'}",
            "{verbatim_string = {format = 'md', string = TEXT}}",
            "{map = {key = VALUE}}",
            "{set = {member = true}}",
            "redis.error_reply(TEXT)",
            "redis.status_reply(VALUE)",
            "redis.sha1hex(TEXT)",
            "setmetatable({}, {__index = function() return 1 end})",
            "{KEYS, ARGV, unpack(ARGV, 2)}",
            "{math.randomseed(7) or math.random(1000), math.random(-5, 5)}",
            "coroutine.wrap(function() coroutine.yield(VALUE) end)()",
            "(function(t) table.insert(t, 1, 9) table.sort(t) table.foreachi(t, rawequal) return {table.remove(t), t} end){4, 2}",
            "tostring(NUMBER)",
            "type",
        ],
    ),
    (
        "TEXT",
        &[
            "''",
            "'ab ab'",
            "'a(b(c))d'",
            "'-one two'",
            "'a\\r\\nb'",
            "'aab1.5]'",
            "'a\\0b'",
        ],
    ),
    (
        "SEARCH",
        &[
            "string.find(TEXT, 'PATTERN')",
            "string.find(TEXT, 'PATTERN', START)",
            "string.find(TEXT, 'PIECE', START, true)",
            "(TEXT):match('PATTERN', START)",
            "string.gsub(TEXT, 'PATTERN', REPLACEMENT)",
            "string.gsub(TEXT, 'PATTERN', REPLACEMENT, START)",
            "(function(t) for a, b in (TEXT):gmatch('PATTERN') do t[#t + 1] = {a, b} end return t end){}",
        ],
    ),
    ("START", &["1", "2", "0", "-2", "99"]),
    (
        "REPLACEMENT",
        &[
            "'x'",
            "'<%0%1>'",
            "'%2%%'",
            "7",
            "{a = 1, b = false}",
            "type",
        ],
    ),
    (
        "PATTERN",
        &["PIECE", "PIECEPIECE", "(PATTERN)PIECE", "PIECEPATTERN"],
    ),
    (
        "PIECE",
        &[
            "a", "b", ".", ".-", ".*", "a*", "a?", "b+", "%a+", "%d", "%S*", "%p", "%z", "[a-c]",
            "[^%s]+", "[]a]", "[a-]", "^", "$", "()", "%1", "%b()", "%f[%w]", "%.", "(", ")", "[",
            "-",
        ],
    ),
];
const MAX_DEPTH: usize = 5;

pub(crate) fn script(rng: &mut Rng) -> String {
    expand("SCRIPT", 0, rng)
}

fn expand(mut form: &str, depth: usize, rng: &mut Rng) -> String {
    let mut text = String::new();
    while !form.is_empty() {
        let named = GRAMMAR.iter().find(|(name, _)| form.starts_with(name));
        let Some((name, forms)) = named.filter(|_| !form.starts_with("KEYS")) else {
            text.push_str(form.get(..1).expect("ASCII"));
            form = &form[1..];
            continue;
        };
        let at = if depth < MAX_DEPTH {
            rng.below(forms.len())
        } else {
            0
        };
        text.push_str(&expand(forms[at], depth + 1, rng));
        form = &form[name.len()..];
    }
    text
}
