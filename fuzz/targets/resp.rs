//! Fuzzes the parsing of requests to the counter server, and its state machine.
//!
//! Checked: how a request is split changes nothing; its arguments lie within it, in order; encoded
//! commands decode to themselves; a number is parsed as Rust parses it, or refused. Each argument
//! is also applied as an entry, on two nodes that have to agree.

use counter::fuzzing::{MAX_ARGS, Parser, ProtocolError, check_entries, number};

use super::input::Input;

type Request = Vec<Vec<u8>>;

pub(super) fn check(data: &[u8]) {
    let mut input = Input::new(data);
    let pieces = input.bytes(3).to_vec();
    let bytes = if input.flag() {
        input.rest().to_vec()
    } else {
        written(&mut input)
    };
    let whole = read(&bytes, &[]);
    assert_eq!(read(&bytes, &pieces), whole, "split into {pieces:?}");
    for argument in whole.0.iter().flatten() {
        let text = std::str::from_utf8(argument).unwrap_or("none");
        // Unlike Rust, Redis refuses a plus sign, leading zeros and negative zero.
        let plain = text.parse().ok().filter(|n: &i64| n.to_string() == text);
        assert_eq!(number(argument), plain, "{text:?}");
    }
    // The state machines cost more than all the rest, so few inputs get them.
    if let [_, pause_ms, 0] = pieces[..] {
        let entries = whole.0.into_iter().flatten().map(|entry| (pause_ms, entry));
        check_entries(&Vec::from_iter(entries));
    }
}

/// All requests, and the error after them, if any.
fn read(bytes: &[u8], pieces: &[u8]) -> (Vec<Request>, Result<(), ProtocolError>) {
    let (mut parser, mut requests, mut buffer) = (Parser::default(), Vec::new(), Vec::new());
    let (mut rest, mut sizes) = (bytes, pieces.iter().cycle());
    while !rest.is_empty() {
        let size = sizes.next().map_or(rest.len(), |&n| 1 + usize::from(n));
        let (piece, later) = rest.split_at(size.min(rest.len()));
        buffer.extend_from_slice(piece);
        rest = later;
        while !buffer.is_empty() {
            let used = match parser.parse(&buffer) {
                Ok(Some(used)) => used,
                Ok(None) => break,
                Err(error) => return (requests, Err(error)),
            };
            assert!(0 < used && used <= buffer.len());
            let ranges = parser.args();
            assert!(ranges.len() <= MAX_ARGS);
            assert!(
                ranges
                    .iter()
                    .all(|range| range.start <= range.end && range.end <= used)
            );
            assert!(ranges.windows(2).all(|pair| pair[0].end <= pair[1].start));
            requests.push(ranges.iter().map(|r| buffer[r.clone()].to_vec()).collect());
            parser.next();
            buffer.drain(..used);
        }
    }
    (requests, Ok(()))
}

/// Commands as a client encodes them; they must decode unchanged.
fn written(input: &mut Input<'_>) -> Vec<u8> {
    let (mut requests, mut bytes) = (Vec::<Request>::new(), Vec::new());
    while !input.is_empty() && requests.len() < 32 {
        let count = input.below(5);
        let request: Request = (0..count)
            .map(|_| {
                let len = input.below(40);
                input.bytes(len).to_vec()
            })
            .collect();
        bytes.extend_from_slice(format!("*{count}\r\n").as_bytes());
        for argument in &request {
            bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            bytes.extend_from_slice(argument);
            bytes.extend_from_slice(b"\r\n");
        }
        requests.push(request);
    }
    assert_eq!(read(&bytes, &[]), (requests, Ok(())));
    bytes
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let streams: [&[u8]; 7] = [
        b"*3\r\n$6\r\nINCRBY\r\n$1\r\na\r\n$2\r\n-7\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n",
        b"PING\r\nset \"a b\" 'c'\r\n\r\n*0\r\n*1\r\n$4\r\nPING\r\n",
        b"*2\r\n$4\r\nECHO\r\n$20\r\n-9223372036854775808\r\n",
        b"*-1\r\n*1\r\n$-1\r\n",
        b"*1\r\n+PING\r\n",
        b"*65537\r\n",
        b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n*1\r\n$524289\r\n",
    ];
    let raw = streams.map(|stream| [&[2, 0, 9, 1][..], stream].concat());
    let made = b"\x02\x05\x01\x00\x02\x04INCR\x03abc\x01\x04PING\x03\x03SET\x01k\x02-1".to_vec();
    // `SET k 1 PX 5` and `INCR k` as entries, 9 ms apart.
    let entries = b"\x02\x09\x00\x00\x02\x17\x0d\x01\0\0\0\0\0\0\0\x01\0k\0\0\x02\x05\0\0\0\0\0\0\0\x0c\x02\x01\0\0\0\0\0\0\0\x01\0k";
    raw.into_iter().chain([made, entries.to_vec()]).collect()
}
