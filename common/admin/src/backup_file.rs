//! The file format of a metadata backup. A file consists of `{magic 8}{version u32}`, the header, the pages, an empty
//! page, and the BLAKE3 hash of everything before the hash. The header and each page are stored as `{length
//! u32}{bytes}`. Numbers are little-endian.

use std::io::{self, Read, Write};

use blake3::Hasher;
use bytes::Bytes;

use cairn_proto::codec;
use cairn_proto::limits::MAX_HEADER_BYTES;
use cairn_proto::protocol::backups::BackupHead;

const MAGIC: &[u8; 8] = b"CAIRNBAK";
const VERSION: u32 = 1;

/// A key and its value.
pub type Record = (Bytes, Bytes);

/// Writes a backup file. The file is not valid until [`Self::finish`] has been called.
pub struct BackupWriter<W> {
    output: W,
    hash: Hasher,
}

impl<W: Write> BackupWriter<W> {
    /// Starts a backup file by writing its header.
    pub fn new(output: W, head: &BackupHead) -> io::Result<Self> {
        let mut writer = Self { output, hash: Hasher::new() };
        writer.write(MAGIC)?;
        writer.write(&VERSION.to_le_bytes())?;
        writer.piece(&codec::encode(head).map_err(io::Error::other)?)?;
        Ok(writer)
    }

    /// Adds a page of encoded records.
    pub fn page(&mut self, records: &[u8]) -> io::Result<()> {
        if records.is_empty() { Ok(()) } else { self.piece(records) }
    }

    /// Writes the end of the file. The caller must still sync the file to make it durable.
    pub fn finish(mut self) -> io::Result<W> {
        self.piece(&[])?;
        self.output.write_all(self.hash.finalize().as_bytes())?;
        self.output.flush()?;
        Ok(self.output)
    }

    fn piece(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(&(bytes.len() as u32).to_le_bytes())?;
        self.write(bytes)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.output.write_all(bytes)
    }
}

/// Reads a backup file. The caller may trust the records only after [`Self::records`] has returned `None`, because the
/// checksum is verified at the end of the file.
pub struct BackupReader<R> {
    input: R,
    hash: Hasher,
}

impl<R: Read> BackupReader<R> {
    /// Reads the header.
    pub fn new(input: R) -> io::Result<(Self, BackupHead)> {
        let mut reader = Self { input, hash: Hasher::new() };
        let mut begin = [0; MAGIC.len() + 4];
        let is_one = match reader.read(&mut begin) {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            read => read.is_ok() && begin.starts_with(MAGIC),
        };
        if !is_one {
            return Err(damaged("it is not a metadata backup"));
        }
        if begin[MAGIC.len()..] != VERSION.to_le_bytes() {
            return Err(damaged("it was written by a newer release: use the metadata server of that release"));
        }
        let head = codec::decode(&reader.piece()?).map_err(|_| damaged("its header is damaged"))?;
        Ok((reader, head))
    }

    /// Returns the next page of records, or `None` at the end of an intact file.
    pub fn records(&mut self) -> io::Result<Option<Vec<Record>>> {
        let page = self.piece()?;
        if !page.is_empty() {
            return codec::decode(&page).map(Some).map_err(|_| damaged("a part of it is damaged"));
        }
        let (expected, mut hash) = (self.hash.finalize(), [0; blake3::OUT_LEN]);
        self.input.read_exact(&mut hash).map_err(cut_off)?;
        if expected == hash { Ok(None) } else { Err(damaged("its checksum does not match its contents")) }
    }

    fn piece(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.read(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > MAX_HEADER_BYTES {
            return Err(damaged("a part of it is damaged"));
        }
        let mut bytes = vec![0; length];
        self.read(&mut bytes)?;
        Ok(bytes)
    }

    fn read(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(bytes).map_err(cut_off)?;
        self.hash.update(bytes);
        Ok(())
    }
}

fn cut_off(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("it is truncated"),
        _ => error,
    }
}

fn damaged(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::clock::Timestamp;
    use cairn_proto::ids::{BackupId, ClusterId};

    fn read(file: &[u8]) -> io::Result<(BackupHead, Vec<Record>)> {
        let (mut reader, head) = BackupReader::new(file)?;
        let mut all = Vec::new();
        while let Some(records) = reader.records()? {
            all.extend(records);
        }
        Ok((head, all))
    }

    #[test]
    fn a_file_that_cannot_be_read_may_still_be_a_backup() {
        let error = BackupReader::new(std::fs::File::open("/").unwrap()).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
        assert_eq!(read(b"x").unwrap_err().to_string(), "it is not a metadata backup");
    }

    #[test]
    fn only_a_whole_file_is_read_to_its_end() {
        let made = Timestamp { seconds: 5, nanos: 6 };
        let head = BackupHead { cluster: ClusterId(1), backup: BackupId(2), made, position: (3, 4) };
        let record = |byte: u8| (Bytes::from(vec![byte; 3]), Bytes::from(vec![byte; 40]));
        let pages = [vec![record(1), record(2)], vec![record(3)]];
        let mut writer = BackupWriter::new(Vec::new(), &head).unwrap();
        pages.iter().for_each(|page| writer.page(&codec::encode(page).unwrap()).unwrap());
        let file = writer.finish().unwrap();
        assert_eq!(read(&file).unwrap(), (head, pages.concat()));
        for place in 0..file.len() {
            assert!(read(&file[..place]).is_err(), "cut off at {place}");
            let mut other = file.clone();
            other[place] ^= 1;
            assert!(read(&other).is_err(), "another byte at {place}");
        }
    }
}
