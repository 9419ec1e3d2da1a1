//! The state machine of the golden directories. Its commands and its files are part of them, so
//! their form never changes.
//!
//! | command | effect | reply |
//! |---|---|---|
//! | `timer KEY DELAY_US` | sets a timer, which later adds the memo `fired KEY` | when it is due |
//! | `cancel KEY` | cancels it | 1 if it was pending |
//! | `time` | none | the log time |
//! | `poison` | `apply` fails, as it does when the timer [`POISON_TIMER`] fires | |
//! | any other | is a memo | the length of all memos |
//!
//! An upgrade of the commands adds the memo `version N`.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState, SessionEnd};
use ringraft::{Batch, CapturedState, Index, StateMachine};
use serde::{Deserialize, Serialize};

pub(super) const FIRED: &str = "fired ";
pub(super) const VERSION: &str = "version ";
pub(super) const POISON: &str = "poison";
pub(super) const POISON_TIMER: u64 = 1_000;

#[derive(Clone, Default)]
pub(super) struct Memos {
    /// A line for each memo.
    pub(super) text: Vec<u8>,
    /// Each becomes a memo when it takes effect.
    pub(super) settings: Vec<String>,
    /// For a state on disk: the file with the last checkpoint and its text, in JSON.
    pub(super) file: Option<PathBuf>,
    /// Whether a second file gets a [`SavedBatch`] for each batch since the checkpoint.
    pub(super) saves_changes: bool,
    /// The length of the text in both files.
    pub(super) saved_bytes: usize,
    /// Whether each entry has the output `reply NUMBER`, and each end of a session `end of ID`.
    pub(super) emits: bool,
    pub(super) newest_version: u16,
}

/// A line of JSON in the file of the changes.
#[derive(Deserialize, Serialize)]
pub(super) struct SavedBatch {
    pub(super) changes: Vec<u8>,
    added_text: String,
}

/// Reads the batches that follow the checkpoint in `file`.
pub(super) fn saved_batches(file: &Path) -> io::Result<Vec<SavedBatch>> {
    let file = changes_file(file);
    if !file.exists() {
        return Ok(Vec::new());
    }
    let parse = |line: &str| Ok(serde_json::from_str(line)?);
    fs::read_to_string(file)?.lines().map(parse).collect()
}

fn changes_file(file: &Path) -> PathBuf {
    file.with_extension("changes")
}

impl Memos {
    fn file(&self) -> &Path {
        self.file.as_ref().expect("a state on disk")
    }

    fn add(&mut self, memo: &str) -> u64 {
        self.text.extend_from_slice(memo.as_bytes());
        self.text.push(b'\n');
        self.text.len() as u64
    }
}

impl StateMachine for Memos {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let number = |word: &str| word.parse::<u64>().map_err(io::Error::other);
        while let Some((entry, _)) = batch.next() {
            let now_us = entry.time_us;
            let command = match entry.timer {
                Some(POISON_TIMER) => POISON.into(),
                Some(key) => format!("{FIRED}{key}"),
                None => String::from_utf8_lossy(entry.command).into(),
            };
            let reply = match command.split(' ').collect::<Vec<_>>()[..] {
                ["timer", key, delay_us] => {
                    let due_us = now_us + number(delay_us)?;
                    let set = batch.set_timer(number(key)?, due_us);
                    set.map(|()| due_us).map_err(io::Error::other)?
                }
                ["cancel", key] => batch.cancel_timer(number(key)?).into(),
                ["time"] => now_us,
                [POISON] => return Err(io::Error::other("this command has to be skipped")),
                _ => self.add(&command),
            };
            batch.reply().extend_from_slice(&reply.to_le_bytes());
            if self.emits {
                batch.emit(format!("reply {reply}").as_bytes());
            }
        }
        Ok(())
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        if self.emits {
            end.emit(format!("end of {}", end.session).as_bytes());
        }
    }

    fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.text);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let text = self.text.clone();
        Ok(Box::new(move |to| to.write_all(&text)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.text.clear();
        from.read_to_end(&mut self.text).map(drop)
    }

    fn settings(&self) -> Vec<Vec<u8>> {
        self.settings.iter().cloned().map(Vec::from).collect()
    }

    fn newest_version(&self) -> u16 {
        self.newest_version
    }

    fn version_in_force(&self) -> u16 {
        let text = String::from_utf8_lossy(&self.text);
        text.lines().filter(|it| it.starts_with(VERSION)).count() as u16
    }

    fn upgrade(&mut self, to: u16, _at: u64) -> io::Result<()> {
        self.add(&format!("{VERSION}{to}"));
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        self.file.is_some().then_some(self)
    }
}

/// The process is killed only between two saves, so the files need no flush.
impl DurableState for Memos {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let saved = serde_json::to_vec(&(checkpoint.to_bytes(), &self.text))?;
        fs::write(self.file(), saved)?;
        if self.saves_changes {
            fs::write(changes_file(self.file()), "")?;
        }
        self.saved_bytes = self.text.len();
        Ok(None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let mut checkpoint = None;
        if self.file().exists() {
            let (bytes, text): (Vec<u8>, _) = serde_json::from_slice(&fs::read(self.file())?)?;
            self.text = text;
            checkpoint = Some(Checkpoint::from_bytes(&bytes)?);
        }
        for batch in saved_batches(self.file())? {
            self.text.extend_from_slice(batch.added_text.as_bytes());
        }
        self.saved_bytes = self.text.len();
        Ok(checkpoint)
    }

    fn save_changes(&mut self, _index: Index, changes: &[u8]) -> io::Result<()> {
        let line = serde_json::to_string(&SavedBatch {
            changes: changes.into(),
            added_text: String::from_utf8_lossy(&self.text[self.saved_bytes..]).into(),
        })? + "\n";
        self.saved_bytes = self.text.len();
        let path = changes_file(self.file());
        let mut file = fs::File::options().create(true).append(true).open(path)?;
        file.write_all(line.as_bytes())
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        let batches = saved_batches(self.file())?.into_iter();
        let changes = batches.map(|batch| batch.changes).collect();
        Ok(self.saves_changes.then_some(changes))
    }
}
