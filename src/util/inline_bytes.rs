//! Bytes that need no allocation if they are few.

/// Most requests and replies are shorter.
const INLINE_BYTES: usize = 62;

pub(crate) enum InlineBytes {
    Inline { len: u8, bytes: [u8; INLINE_BYTES] },
    Long(Vec<u8>),
}

impl InlineBytes {
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Long(bytes) => bytes,
        }
    }

    pub(crate) fn into_vec(self) -> Vec<u8> {
        match self {
            Self::Inline { .. } => self.bytes().to_vec(),
            Self::Long(bytes) => bytes,
        }
    }
}

impl From<&[u8]> for InlineBytes {
    #[inline]
    fn from(from: &[u8]) -> Self {
        if from.len() > INLINE_BYTES {
            return Self::Long(from.to_vec());
        }
        let (len, mut bytes) = (from.len() as u8, [0; INLINE_BYTES]);
        bytes[..from.len()].copy_from_slice(from);
        Self::Inline { len, bytes }
    }
}
