//! Runs arbitrary scripts on a state machine, for the fuzz target and the tests.

use ringraft::StateMachine;
use ringraft::machine::TestLog;
use ringraft::session::Request;

use crate::answer::{Answer, DONE, write_answer};
use crate::encoding::SCRIPTS;
use crate::resp::number;
use crate::script::call;
use crate::script::job::{Job, Runner};
use crate::script::overlay::Wanted;

/// Runs `EVAL` with each list of arguments, the first two of which after the script are keys.
/// Returns the replies; an empty one for a conflict.
///
/// # Panics
/// If a reply is not well-formed, or the state machine cannot decode an entry.
pub fn check_scripts(
    machine: &mut impl StateMachine,
    scripts: &[Vec<&[u8]>],
    resp3: bool,
) -> Vec<Vec<u8>> {
    let mut log = TestLog::default();
    // Queries use the present time.
    log.advance_time(std::time::UNIX_EPOCH.elapsed().expect("after 1970"));
    machine.upgrade(SCRIPTS, 0).expect("it cannot fail");
    let run = |args: &Vec<&[u8]>| {
        let key_count = (args.len() - 1).min(2).to_string();
        let args = [&args[..1], &[key_count.as_bytes()], &args[1..]].concat();
        let mut request = Vec::new();
        call::encode("eval", &args, &mut request).expect("a valid call");
        let mut jobs = vec![Job::new(1, 0, 0, &request, resp3, 0)];
        let ran = loop {
            let (mut wanted, mut query, mut fetched) = (Wanted::default(), Vec::new(), Vec::new());
            jobs[0].add_wanted(&mut wanted);
            wanted.encode(&mut query);
            machine.query(&query, &mut fetched);
            let ran = Runner::new(jobs[0].is_slow).run(jobs, &query, &fetched);
            if ran.deferred.is_empty() {
                break ran;
            }
            jobs = ran.deferred;
        };
        let (_, entry) = Request::decode(&ran.entry).expect("a request");
        let decisions = log.apply(machine, [entry]).expect("applied").remove(0);
        // The clock of the queries goes on, and a guess may be wrong: both are conflicts.
        let Answer::Replies(mut decisions) = Answer::decode(&decisions) else {
            panic!("the entry is refused: {decisions:?}");
        };
        let is_applied = decisions.next().expect("a verdict") == [DONE];
        let mut reply = Vec::new();
        let answer = ran.answers().next().expect("a job has run");
        write_answer(Answer::decode(answer), &mut reply, resp3);
        assert_eq!(skip_reply(&reply, resp3), Some(&[][..]), "{reply:?}");
        if is_applied { reply } else { Vec::new() }
    };
    scripts.iter().map(run).collect()
}

/// Returns the bytes after the first reply; `None` if that is malformed.
fn skip_reply(bytes: &[u8], resp3: bool) -> Option<&[u8]> {
    let end = bytes.iter().position(|it| matches!(it, b'\r' | b'\n'))?;
    let (line, rest) = (bytes.get(1..end)?, bytes[end..].strip_prefix(b"\r\n")?);
    let count = || usize::try_from(number(line)?).ok();
    let skip = |count: usize| (0..count).try_fold(rest, |rest, _| skip_reply(rest, resp3));
    match (bytes[0], resp3) {
        (b'+' | b'-', _) | (b'_' | b',' | b'(' | b'#', true) => Some(rest),
        (b':', _) => number(line).map(|_| rest),
        (b'$', false) if line == b"-1" => Some(rest),
        (b'$', _) | (b'=', true) => rest.get(count()?..)?.strip_prefix(b"\r\n"),
        (b'*', _) | (b'~', true) => skip(count()?),
        (b'%', true) => skip(2 * count()?),
        _ => None,
    }
}
