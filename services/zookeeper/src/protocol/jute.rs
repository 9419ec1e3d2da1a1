//! The encoding of ZooKeeper's records: big-endian numbers, and lengths before buffers, strings and
//! lists.

use xxhash_rust::xxh3::Xxh3;

/// A record that ends early, or has an impossible length or text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Reads a record field by field.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Malformed> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn bool(&mut self) -> Result<bool, Malformed> {
        self.byte().map(|byte| byte != 0)
    }

    pub(crate) fn int(&mut self) -> Result<i32, Malformed> {
        self.array().map(i32::from_be_bytes)
    }

    pub(crate) fn long(&mut self) -> Result<i64, Malformed> {
        self.array().map(i64::from_be_bytes)
    }

    /// `None` is another value than an empty buffer.
    pub(crate) fn buffer(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        match self.int()? {
            -1 => Ok(None),
            len => {
                let len = usize::try_from(len).map_err(|_| Malformed)?;
                self.take(len).map(Some)
            }
        }
    }

    pub(crate) fn string(&mut self) -> Result<&'a str, Malformed> {
        let bytes = self.buffer()?.unwrap_or_default();
        std::str::from_utf8(bytes).map_err(|_| Malformed)
    }

    pub(crate) fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        (0..self.count()?).map(|_| read(self)).collect()
    }

    /// Reads the number of items of a list.
    pub(crate) fn count(&mut self) -> Result<usize, Malformed> {
        let count = match self.int()? {
            -1 => 0,
            count => usize::try_from(count).map_err(|_| Malformed)?,
        };
        // Each item has a byte at least, so a wrong count allocates nothing.
        if count > self.0.len() {
            return Err(Malformed);
        }
        Ok(count)
    }
}

/// Writes a record field by field.
pub(crate) trait Output {
    fn byte(&mut self, value: u8);
    fn bytes(&mut self, value: &[u8]);

    fn bool(&mut self, value: bool) {
        self.byte(value.into());
    }

    fn int(&mut self, value: i32) {
        self.bytes(&value.to_be_bytes());
    }

    fn long(&mut self, value: i64) {
        self.bytes(&value.to_be_bytes());
    }

    fn buffer(&mut self, value: Option<&[u8]>) {
        match value {
            None => self.int(-1),
            Some(value) => {
                self.int(value.len() as i32);
                self.bytes(value);
            }
        }
    }

    fn string(&mut self, value: &str) {
        self.buffer(Some(value.as_bytes()));
    }

    fn list<T>(&mut self, items: impl ExactSizeIterator<Item = T>, write: impl Fn(&mut Self, T)) {
        self.int(items.len() as i32);
        items.for_each(|item| write(self, item));
    }
}

impl Output for Vec<u8> {
    fn byte(&mut self, value: u8) {
        self.push(value);
    }

    fn bytes(&mut self, value: &[u8]) {
        self.extend_from_slice(value);
    }
}

/// A hash of the record.
impl Output for Xxh3 {
    fn byte(&mut self, value: u8) {
        self.update(&[value]);
    }

    fn bytes(&mut self, value: &[u8]) {
        self.update(value);
    }
}

/// Appends a frame: a length, and what `write` appends.
pub(crate) fn frame(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.int(0);
    write(out);
    let len = (out.len() - at - 4) as i32;
    out[at..at + 4].copy_from_slice(&len.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_as_they_were_written() {
        let mut out = Vec::new();
        out.int(-7);
        out.long(1 << 40);
        out.bool(true);
        out.buffer(None);
        out.buffer(Some(b""));
        out.string("/a");
        out.list(["x", "y"].into_iter(), |out, text| out.string(text));
        let mut input = Input(&out);
        assert_eq!(input.int(), Ok(-7));
        assert_eq!(input.long(), Ok(1 << 40));
        assert_eq!(input.bool(), Ok(true));
        assert_eq!(input.buffer(), Ok(None));
        assert_eq!(input.buffer(), Ok(Some(&b""[..])));
        assert_eq!(input.string(), Ok("/a"));
        assert_eq!(input.list(|input| input.string()), Ok(vec!["x", "y"]));
        assert!(input.0.is_empty());
    }

    #[test]
    fn impossible_lengths_are_refused() {
        for bytes in [&[0, 0, 0, 9, 1][..], &[0xff, 0xff, 0xff, 0xfe], &[0, 0]] {
            assert_eq!(Input(bytes).buffer(), Err(Malformed));
            assert_eq!(Input(bytes).list(|input| input.byte()), Err(Malformed));
        }
    }
}
